package appwatch

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

const defaultLimit = 100

// Visibility reports whether a caller may see an account's statistics.
type Visibility func(bus.AppAccount) bool

// only restricts v to one account. If account is empty, the result is equivalent to v.
func (v Visibility) only(account bus.AppAccount) Visibility {
	return func(a bus.AppAccount) bool { return (account == "" || a == account) && v(a) }
}

// visibleAccounts returns the set of accounts that v allows and q selects, calling v at most once for each. If q names
// an account that isn't in that set although all nodes have reported, it returns a bus.NotFound error.
func (m *mergedStats) visibleAccounts(v Visibility, q bus.AppFiguresQuery) (map[bus.AppAccount]bool, error) {
	visible := map[bus.AppAccount]bool{}
	for name := range m.accounts {
		if v.only(q.Account)(name) { // v restricted to q's account, if q names one
			visible[name] = true
		}
	}

	if q.Account != "" && len(visible) == 0 && len(m.missingNodes) == 0 {
		return nil, bus.E(bus.NotFound, "there is no account %s; a new account can "+
			"take ten seconds to appear", q.Account).WithHint("unibusctl account list")
	}
	return visible, nil
}

// coverage describes how fresh and complete the statistics of the visible accounts are: the time of the oldest poll,
// the nodes that haven't reported, and the accounts that were read only in part.
func (m *mergedStats) coverage(v Visibility, visible map[bus.AppAccount]bool) bus.AppCoverage {
	coverage := bus.AppCoverage{Missing: append([]string{}, m.missingNodes...), Incomplete: []bus.AppAccount{}}
	for _, name := range slices.Sorted(maps.Keys(visible)) {
		account := m.accounts[name]
		coverage.Missing = append(coverage.Missing, account.nodesWithoutPoll...)
		if account.isIncomplete {
			coverage.Incomplete = append(coverage.Incomplete, name)
		}
		isOlder := coverage.MeasuredAt.IsZero() || account.measuredAt.Before(coverage.MeasuredAt)
		if isOlder && !account.measuredAt.IsZero() {
			coverage.MeasuredAt = account.measuredAt
		}
	}

	coverage.Revision = m.revision(v)
	slices.Sort(coverage.Missing)
	coverage.Missing = slices.Compact(coverage.Missing)
	return coverage
}

// revision returns an identifier for the version of the statistics of the accounts that v allows. It is built from the
// times of their polls, so it is the same on every node that has those polls, whatever a query selects.
func (m *mergedStats) revision(v Visibility) string {
	sum := uint64(0)
	for name, a := range m.accounts {
		if v(name) {
			sum += a.revision
		}
	}
	return strconv.FormatUint(sum, 36)
}

// matchesQuery reports whether q's filters match the stream or consumer called name, which belongs to stream.
func matchesQuery(q bus.AppFiguresQuery, stream, name string) bool {
	nameMatches := q.Name == "" || strings.Contains(strings.ToLower(name), strings.ToLower(q.Name))
	return nameMatches && (q.Stream == "" || stream == q.Stream)
}

// isOnPage reports whether the result at index falls within q's offset and limit.
func isOnPage(q bus.AppFiguresQuery, index int) bool {
	return index >= q.Offset && index-q.Offset < min(cmp.Or(q.Limit, defaultLimit), protocol.MaxAppFigures)
}

// Streams returns one page of the streams that match q, from the accounts that the caller may see (v). For graphs, it
// includes the last hour's samples of the stream or account that q names.
//
// If q names an account that doesn't exist or isn't visible, the list is empty. If all nodes have reported, it also
// returns a bus.NotFound error.
func (w *Watcher) Streams(q bus.AppFiguresQuery, v Visibility) (bus.AppStreamList, error) {
	stats := w.currentStats()
	visible, err := stats.visibleAccounts(v, q) // on error, visible is empty, so nothing is listed below
	list := bus.AppStreamList{Streams: []bus.AppStreamInfo{}, AppCoverage: stats.coverage(v, visible)}
	if q.Stream == "" && visible[q.Account] { // q names an account, and no stream
		list.History = w.samples.Load().upToNow(q.Account, stats)
	}

	for _, s := range stats.streams {
		// The query can select an exact stream, and search for part of an item's name. Here the item is the stream
		// itself, so both apply to s.Name.
		if !visible[s.Account] || !matchesQuery(q, s.Name, s.Name) {
			continue
		}
		if isOnPage(q, list.Total) {
			info := *s
			if q.Stream != "" {
				info.History = w.samples.Load().streams[streamKey{s.Account, s.Name}]
			}
			list.Streams = append(list.Streams, info)
		}
		list.Total++
	}
	return list, err
}

// Consumers returns one page of the consumers that match q, from the accounts that v allows. If q names a stream, each
// consumer includes the last hour's samples, for graphs.
func (w *Watcher) Consumers(q bus.AppFiguresQuery, v Visibility) (bus.AppConsumerList, error) {
	stats := w.currentStats()
	visible, err := stats.visibleAccounts(v, q)
	list := bus.AppConsumerList{Consumers: []bus.AppConsumerInfo{}, AppCoverage: stats.coverage(v, visible)}

	for _, c := range stats.consumers {
		if !visible[c.Account] || !matchesQuery(q, c.Stream, c.Name) {
			continue
		}
		if isOnPage(q, list.Total) {
			info := c.AppConsumerInfo
			if q.Stream != "" {
				samples := w.samples.Load().consumers[c.key()]
				info.Backlog = samples.backlogs.values()
				info.DeliveryHistory = samples.deliveries.values()
			}
			list.Consumers = append(list.Consumers, info)
		}
		list.Total++
	}
	return list, err
}

// MostConsumers returns each account's highest number of consumers on one stream. It returns nil unless every node has
// read every account in full.
func (w *Watcher) MostConsumers() map[bus.AppAccount]int {
	stats := w.currentStats()
	if len(stats.missingNodes) > 0 {
		return nil
	}

	counts := map[bus.AppAccount]int{}
	for name, a := range stats.accounts {
		if a.isIncomplete || len(a.nodesWithoutPoll) > 0 {
			return nil
		}
		counts[name] = a.usage.Consumers
	}
	return counts
}

// IsDurable reports whether the latest statistics have a durable consumer with that name.
func (w *Watcher) IsDurable(account bus.AppAccount, stream, consumer string) bool {
	record := w.currentStats().consumersByKey[consumerKey{streamKey{account, stream}, consumer}]
	return record != nil && record.Durable
}
