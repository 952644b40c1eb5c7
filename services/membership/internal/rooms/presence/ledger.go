package presence

import (
	"cmp"
	"slices"
	"sync"
	"time"
)

// maxPeriods bounds the list of observed periods, which grows by one with each interruption. Dropping the oldest can
// only shorten an absence.
const maxPeriods = 1000

// period is a span of observed time, during which no user could have connected unnoticed. The times are Unix
// milliseconds.
type period struct {
	From int64 `json:"from"`
	To   int64 `json:"to"`
}

// snapshot is the content of a ledger, or a part of it, in a file or a message.
type snapshot struct {
	Seen     map[string]int64 `json:"seen"` // Unix milliseconds by nkey
	Observed []period         `json:"observed,omitempty"`
}

// sighting is when a user was last seen.
type sighting struct {
	at      int64  // Unix milliseconds
	version uint64 // the ledger's version when at was set, so that a peer can fetch only what has changed
}

// ledger holds when each user was last seen, and the observed periods. Both only grow, so ledgers can be merged in any
// order. Only users who have logged in get an entry, which bounds its size. The zero value is ready to use, and it is safe
// for concurrent use.
type ledger struct {
	mu       sync.Mutex
	seen     map[string]sighting
	version  uint64
	observed []period // sorted and disjoint
}

// markSeen records that the user with this nkey was present at the given time.
func (l *ledger) markSeen(nkey string, at time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.markSeenLocked(nkey, at.UnixMilli())
}

// markSeenLocked records that a user was seen at a time in Unix milliseconds, unless a later time is already known.
func (l *ledger) markSeenLocked(nkey string, at int64) {
	if at <= l.seen[nkey].at {
		return
	}
	if l.seen == nil {
		l.seen = map[string]sighting{}
	}
	l.version++ // lets changesAfter find the entries that are new
	l.seen[nkey] = sighting{at, l.version}
}

// lastSeen returns when a user was last seen, or the zero time.
func (l *ledger) lastSeen(nkey string) time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	if s, ok := l.seen[nkey]; ok {
		return time.UnixMilli(s.at).UTC()
	}
	return time.Time{}
}

// addObservedPeriod records that no user can have been connected unnoticed between from and to.
func (l *ledger) addObservedPeriod(from, to time.Time) {
	l.merge(snapshot{Observed: []period{{from.UnixMilli(), to.UnixMilli()}}})
}

// observedAfter returns how much of the time since start lies within observed periods, in which no user could have
// connected unnoticed.
func (l *ledger) observedAfter(start time.Time) (total time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range l.observed {
		total += time.Duration(max(0, p.To-max(p.From, start.UnixMilli()))) * time.Millisecond
	}
	return total
}

// firstObserved returns when the observation began, or the zero time.
func (l *ledger) firstObserved() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.observed) == 0 {
		return time.Time{}
	}
	return time.UnixMilli(l.observed[0].From).UTC()
}

// changesAfter returns the last-seen times that have changed since the given version of the ledger, along with all
// observed periods and the current version.
func (l *ledger) changesAfter(version uint64) (changes snapshot, current uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	changes = snapshot{Seen: map[string]int64{}, Observed: slices.Clone(l.observed)}
	for nkey, s := range l.seen {
		if s.version > version {
			changes.Seen[nkey] = s.at
		}
	}
	return changes, l.version
}

// merge adds the last-seen times and observed periods of s to the ledger. In an observed period, no user could have
// connected unnoticed. So the caller must not merge such periods before the last-seen times that came with them, or
// users would seem to have been absent.
func (l *ledger) merge(s snapshot) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for nkey, at := range s.Seen {
		l.markSeenLocked(nkey, at)
	}
	l.observed = mergePeriods(slices.Concat(l.observed, s.Observed))
}

// mergePeriods sorts periods and joins those that touch or overlap, so that no time counts twice. It keeps only the
// newest maxPeriods, and reuses the slice.
func mergePeriods(periods []period) []period {
	slices.SortFunc(periods, func(a, b period) int { return cmp.Compare(a.From, b.From) })
	out := periods[:0]
	for _, p := range periods {
		switch last := len(out) - 1; {
		case p.To < p.From: // invalid, so drop it
		case last >= 0 && p.From <= out[last].To:
			out[last].To = max(out[last].To, p.To)
		default:
			out = append(out, p)
		}
	}
	return out[max(0, len(out)-maxPeriods):]
}
