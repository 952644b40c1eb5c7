package appwatch

import (
	"cmp"
	"maps"
	"slices"
	"strconv"
	"strings"

	"unibus.internal/bus"
)

const defaultLimit = 100

// Visibility reports whether a caller may see the figures of an account.
type Visibility func(bus.AppAccount) bool

// only narrows v to one account. If account is empty, it narrows nothing.
func (v Visibility) only(account bus.AppAccount) Visibility {
	return func(a bus.AppAccount) bool { return (account == "" || a == account) && v(a) }
}

// visibleAccounts returns which accounts are visible, and asks v only once for each. It returns a bus.NotFound
// error if q names an account that no node has.
func (f *figures) visibleAccounts(v Visibility, q bus.AppFiguresQuery) (map[bus.AppAccount]bool, error) {
	visible := map[bus.AppAccount]bool{}
	for name := range f.accounts {
		if v.only(q.Account)(name) {
			visible[name] = true
		}
	}
	if q.Account != "" && len(visible) == 0 && len(f.missing) == 0 {
		return nil, bus.E(bus.NotFound, "there is no account %s; a new account can "+
			"take ten seconds to appear", q.Account).WithHint("unibusctl account list")
	}
	return visible, nil
}

func (f *figures) coverage(v Visibility, visible map[bus.AppAccount]bool) bus.AppCoverage {
	c := bus.AppCoverage{Missing: append([]string{}, f.missing...), Incomplete: []bus.AppAccount{}}
	for _, name := range slices.Sorted(maps.Keys(visible)) {
		a := f.accounts[name]
		c.Missing = append(c.Missing, a.unreadOn...)
		if a.isIncomplete {
			c.Incomplete = append(c.Incomplete, name)
		}
		isOlder := c.MeasuredAt.IsZero() || a.measuredAt.Before(c.MeasuredAt)
		if isOlder && !a.measuredAt.IsZero() {
			c.MeasuredAt = a.measuredAt
		}
	}
	c.Revision = f.revision(v)
	slices.Sort(c.Missing)
	c.Missing = slices.Compact(c.Missing)
	return c
}

// revision names the readings of the accounts that v allows. It is the same on each node that has them, whatever a query selects.
func (f *figures) revision(v Visibility) string {
	sum := uint64(0)
	for name, a := range f.accounts {
		if v(name) {
			sum += a.revision
		}
	}
	return strconv.FormatUint(sum, 36)
}

// selects reports whether q asks for the stream or consumer with this name.
func selects(q bus.AppFiguresQuery, stream, name string) bool {
	isNamed := q.Name == "" || strings.Contains(strings.ToLower(name), strings.ToLower(q.Name))
	return isNamed && (q.Stream == "" || stream == q.Stream)
}

// isOnPage reports whether q asks for the entry with this index.
func isOnPage(q bus.AppFiguresQuery, index int) bool {
	return index >= q.Offset && index-q.Offset < min(cmp.Or(q.Limit, defaultLimit), bus.MaxAppFigures)
}

// Streams returns the streams that q selects, among those that v allows.
func (w *Watcher) Streams(q bus.AppFiguresQuery, v Visibility) (bus.AppStreamList, error) {
	f := w.current()
	visible, err := f.visibleAccounts(v, q)
	list := bus.AppStreamList{Streams: []bus.AppStreamInfo{}, AppCoverage: f.coverage(v, visible)}
	if q.Stream == "" && visible[q.Account] {
		list.History = w.samples.Load().upToNow(q.Account, f)
	}
	for _, s := range f.streams {
		if !visible[s.Account] || !selects(q, s.Name, s.Name) {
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

// Consumers returns the consumers that q selects, among those that v allows.
func (w *Watcher) Consumers(q bus.AppFiguresQuery, v Visibility) (bus.AppConsumerList, error) {
	f := w.current()
	visible, err := f.visibleAccounts(v, q)
	list := bus.AppConsumerList{Consumers: []bus.AppConsumerInfo{}, AppCoverage: f.coverage(v, visible)}
	for _, c := range f.consumers {
		if !visible[c.Account] || !selects(q, c.Stream, c.Name) {
			continue
		}
		if isOnPage(q, list.Total) {
			info := c.AppConsumerInfo
			if q.Stream != "" {
				past := w.samples.Load().consumers[c.key()]
				info.Backlog = past.backlogs.values()
				info.DeliveryHistory = past.deliveries.values()
			}
			list.Consumers = append(list.Consumers, info)
		}
		list.Total++
	}
	return list, err
}

// MostConsumers returns, for each account, the number of consumers of the stream that has the most. It returns nil unless every
// node has read every account in full.
func (w *Watcher) MostConsumers() map[bus.AppAccount]int {
	f := w.current()
	if len(f.missing) > 0 {
		return nil
	}
	counts := map[bus.AppAccount]int{}
	for name, a := range f.accounts {
		if a.isIncomplete || len(a.unreadOn) > 0 {
			return nil
		}
		counts[name] = a.usage.Consumers
	}
	return counts
}
