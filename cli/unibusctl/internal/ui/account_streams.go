package ui

import (
	"context"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/cli/unibusctl/internal/streamclient"
	"unibus.internal/internal/control/natsperm"
)

const (
	consumersPerPage = 25
	overviewStreams  = 8
)

// maySeeStats reports whether the API lets the user see an account's stream statistics. Checking first avoids a
// rejected request, which the audit log would record.
func (rm *roomManager) maySeeStats(account bus.AppAccount) bool {
	grant, hasGrant := rm.grantFor(account)
	return rm.isAdminOrAuditor() || (hasGrant && grant.MayInspectStreams())
}

// grantFor returns the user's own grant for an application account, if they have one.
func (rm *roomManager) grantFor(account bus.AppAccount) (bus.GrantInfo, bool) {
	rm.mu.Lock()
	defer rm.mu.Unlock()
	if rm.me != nil {
		for _, g := range rm.me.Grants {
			if g.Account == account {
				return g, true
			}
		}
	}
	return bus.GrantInfo{}, false
}

// loadStreams returns the statistics of the streams that match q. The list is nil if the node doesn't know
// the account yet.
func (s *server) loadStreams(ctx context.Context, q bus.AppFiguresQuery) (*bus.AppStreamList, error) {
	list, err := s.API.AppStreams(ctx, q)
	switch {
	case err != nil && bus.CodeOf(err) == bus.NotFound:
		return nil, nil
	case err != nil:
		return nil, err
	}
	list.Streams = append([]bus.AppStreamInfo{}, list.Streams...) // encode as [] instead of null
	return &list, nil
}

// accountStats is the part of an account's page that the nodes measure in the background.
type accountStats struct {
	List      *bus.AppStreamList `json:"list"` // nil if the user may not see it, or the node doesn't know the account yet
	Attention []attentionItem    `json:"attention"`
	Readable  []string           `json:"readable"` // the streams that a limited grant allows by name
	HasGrant  bool               `json:"has_grant"`
	Sites     []bus.SiteStatus   `json:"sites,omitempty"`
}

// loadAccountStats returns an application account's streams, the problems that need attention, and its remote sites. A
// user who may not see its statistics learns only whether they have a grant (access to the account), and which streams
// it lets them read.
func (s *server) loadAccountStats(ctx context.Context, account bus.AppAccount) (stats accountStats, err error) {
	grant, hasGrant := s.manager.grantFor(account)
	stats = accountStats{Attention: []attentionItem{}, Readable: readableStreams(grant.AccountRights), HasGrant: hasGrant}
	if !s.manager.maySeeStats(account) {
		return stats, nil
	}

	list, problems, err := s.loadStreamsAndAttention(ctx, bus.AppFiguresQuery{Account: account, Limit: protocol.MaxAppFigures}, nil)
	stats.List = list

	// problems covers all accounts, so keep only this one's.
	if problems != nil {
		stats.Sites = slices.DeleteFunc(slices.Clone(problems.Sites), func(s bus.SiteStatus) bool { return s.Account != account })
		for _, item := range problems.Items {
			if item.Account == account {
				stats.Attention = append(stats.Attention, newAttentionItem(item, s.manager.standingIn(account)))
			}
		}
	}
	return stats, err
}

// readableStreams returns the sorted names of the streams from which permissions explicitly allow getting messages.
// Streams that only a wildcard covers aren't included.
func readableStreams(permissions bus.AccountRights) []string {
	names := []string{}
	for _, pattern := range natsperm.ForCredential(permissions).Publish.Allow {
		for _, apiPrefix := range []string{streamclient.LeaderGetPrefix, streamclient.DirectGetPrefix} {
			rest, isGet := strings.CutPrefix(pattern, apiPrefix)
			if name, _, _ := strings.Cut(rest, "."); isGet && streamclient.IsName(name) {
				names = append(names, name)
			}
		}
	}

	slices.Sort(names)
	return slices.Compact(names)
}

// streamPage is one stream of an account. Its consumers and messages are requested in pages.
type streamPage struct {
	Stream   *bus.AppStreamInfo `json:"stream"` // nil if the statistics are unknown
	Coverage *bus.AppCoverage   `json:"coverage"`
	HasGrant bool               `json:"has_grant"`
}

// loadStreamPage returns the statistics of one stream in an application account, and whether the user has a grant
// (access) for that account. The statistics are left unset if the user may not see them, or the nodes don't have them.
func (s *server) loadStreamPage(ctx context.Context, account bus.AppAccount, name string) (streamPage, error) {
	var page streamPage
	_, page.HasGrant = s.manager.grantFor(account)
	if !s.manager.maySeeStats(account) {
		return page, nil
	}

	list, err := s.loadStreams(ctx, bus.AppFiguresQuery{Account: account, Stream: name})
	if list == nil {
		return page, err
	}

	page.Coverage = &list.AppCoverage // how old and how complete the statistics are
	if len(list.Streams) > 0 {
		page.Stream = &list.Streams[0]
	}
	return page, nil
}

// consumerPage is one page of the consumers of a stream or an account, the worst first.
type consumerPage struct {
	Consumers []bus.AppConsumerInfo `json:"consumers"`
	Chosen    *bus.AppConsumerInfo  `json:"chosen,omitempty"` // the requested one, if it exists but isn't on this page
	Offset    int                   `json:"offset"`
	Total     int                   `json:"total"` // of those that match

	// Beside is a reloaded streamPage or accountStats. It is set if the browser's copy has a different revision than
	// Consumers.
	Beside any `json:"beside,omitempty"`

	revision string
}

// consumerListRequest selects one page of the consumers of a stream, or of a whole account if Stream is empty.
type consumerListRequest struct {
	Account  bus.AppAccount `json:"account"`
	Stream   string         `json:"stream"`
	Text     string         `json:"text"` // part of the name
	Offset   int            `json:"offset"`
	Chosen   string         `json:"chosen"`   // the name of the consumer whose details the page shows
	Order    *sortOrder     `json:"order"`    // nil: the worst first
	Revision string         `json:"revision"` // of the account statistics that the page shows
}

// listConsumers returns one page of the consumers whose names contain in.Text. The browser shows the list beside a
// stream or account, whose statistics it loaded at in.Revision. If they have changed since, the response also includes
// that stream or account, so that the numbers agree.
func listConsumers(ctx context.Context, s *server, in consumerListRequest) (any, error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	for attempt := 1; ; attempt++ {
		page, err := s.loadConsumerPage(ctx, in)
		if err != nil {
			return page, err
		}
		page.Chosen, err = s.loadChosenConsumer(ctx, in, page.Consumers)
		if err != nil || page.revision == in.Revision {
			return page, err
		}

		isConsistent, err := s.reloadParentPage(ctx, in, &page)
		if err != nil || isConsistent || attempt == maxLoadAttempts {
			return page, err
		}
	}
}

// loadConsumerPage returns one page of the consumers that match the request, sorted by in.Order, or else with the most
// serious problems first.
func (s *server) loadConsumerPage(ctx context.Context, in consumerListRequest) (consumerPage, error) {
	q := bus.AppFiguresQuery{Account: in.Account, Stream: in.Stream, Name: in.Text, Offset: max(0, in.Offset), Limit: consumersPerPage}
	if in.Order != nil {
		return s.loadSortedConsumers(ctx, q, *in.Order)
	}

	list, err := s.API.AppConsumers(ctx, q)
	if err == nil && q.Offset > 0 && q.Offset >= list.Total { // the list has shrunk, so show its last page
		q.Offset = clampOffset(q.Offset, list.Total, consumersPerPage)
		list, err = s.API.AppConsumers(ctx, q)
	}

	consumers := append([]bus.AppConsumerInfo{}, list.Consumers...) // encodes as [] instead of null
	return consumerPage{Consumers: consumers, Offset: q.Offset, Total: list.Total, revision: list.Revision}, err
}

// loadChosenConsumer returns the consumer in.Chosen. It returns nil if there is none, or if listed already contains it.
func (s *server) loadChosenConsumer(ctx context.Context, in consumerListRequest, listed []bus.AppConsumerInfo) (*bus.AppConsumerInfo, error) {
	isChosen := func(c bus.AppConsumerInfo) bool { return c.Name == in.Chosen }
	if in.Chosen == "" || slices.ContainsFunc(listed, isChosen) {
		return nil, nil
	}

	similar, _, err := s.loadAllConsumers(ctx, bus.AppFiguresQuery{Account: in.Account, Stream: in.Stream, Name: in.Chosen})
	if i := slices.IndexFunc(similar, isChosen); i >= 0 {
		return &similar[i], nil
	}
	return nil, err
}

// clampOffset returns offset, or the start of the last page if it is beyond that.
func clampOffset(offset, total, pageSize int) int {
	return max(0, min(offset, (total-1)/pageSize*pageSize))
}
