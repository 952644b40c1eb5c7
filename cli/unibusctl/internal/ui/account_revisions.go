package ui

import (
	"context"

	"unibus.internal/bus"
)

// A page is built from several API responses, and the nodes' statistics can change between two of them. The page would
// then show two different numbers for the same backlog.

// maxLoadAttempts is enough to outlast the reports of all nodes, which arrive together every ten seconds.
// The last attempt's result is accepted as it is.
const maxLoadAttempts = 3

// loadStreamsAndAttention returns the streams that match q and the problems that the nodes report, retrying so that
// both come from the same revision of the statistics. cached, which may be nil, saves a request if it has that
// revision.
func (s *server) loadStreamsAndAttention(
	ctx context.Context, q bus.AppFiguresQuery, cached *bus.Attention,
) (*bus.AppStreamList, *bus.Attention, error) {
	problems := cached
	for attempt := 1; ; attempt++ {
		list, err := s.loadStreams(ctx, q)
		if list == nil { // without an error, the node has no statistics for the account
			return nil, problems, err
		}
		if problems != nil && problems.Revision == list.Revision {
			return list, problems, err
		}

		problems, err = s.loadAttention(ctx)
		isConsistent := problems == nil || problems.Revision == list.Revision
		if err != nil || isConsistent || attempt == maxLoadAttempts {
			return list, problems, err
		}
	}
}

// reloadParentPage reloads the stream or account that is shown beside a list of consumers, and stores it in
// page.Beside. It reports whether both come from the same revision of the statistics.
func (s *server) reloadParentPage(ctx context.Context, in consumerListRequest, page *consumerPage) (isConsistent bool, err error) {
	if in.Stream != "" {
		stream, err := s.loadStreamPage(ctx, in.Account, in.Stream)
		page.Beside = stream
		return stream.Coverage == nil || stream.Coverage.Revision == page.revision, err // no statistics, so nothing to compare
	}

	stats, err := s.loadAccountStats(ctx, in.Account)
	page.Beside = stats
	return stats.List == nil || stats.List.Revision == page.revision, err // no statistics, so nothing to compare
}
