package streamaudit

import (
	"slices"
	"sync"
	"time"

	"unibus.internal/bus"
)

// maxRemovals limits the streams that are remembered per account. The nodes announce no more than that in one burst
// anyway.
const maxRemovals = namedBurst

// Removal is the latest request to delete or fully purge a stream in an application account.
type Removal struct {
	At      time.Time      `json:"at"`
	Account bus.AppAccount `json:"account"`
	Stream  string         `json:"stream"`
	NKey    string         `json:"nkey"` // empty if the request didn't come from a client
	IsPurge bool           `json:"purge"`
}

// Summary is the latest Removal in an account, and the number of other streams with a recent Removal.
type Summary struct {
	Removal
	Others int // a lower bound
}

// removals has the latest Removal of each stream. It is safe for concurrent use.
type removals struct {
	mu        sync.Mutex
	byAccount map[bus.AppAccount][]Removal // the newest first
}

// add records a request to delete or purge a stream. It keeps only the latest request for each stream, and the newest
// maxRemovals streams for each account.
func (r *removals) add(removal Removal) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.byAccount == nil {
		r.byAccount = map[bus.AppAccount][]Removal{}
	}

	known := r.byAccount[removal.Account]
	switch i := slices.IndexFunc(known, func(k Removal) bool { return k.Stream == removal.Stream }); {
	case i < 0:
		known = slices.Insert(known, 0, removal)
	case !removal.At.Before(known[i].At):
		known[i] = removal
	}

	slices.SortStableFunc(known, func(a, b Removal) int { return b.At.Compare(a.At) })
	r.byAccount[removal.Account] = known[:min(len(known), maxRemovals)]
}

// summarize returns a Summary for each account with removals after since, newest first.
func (r *removals) summarize(since time.Time) (summaries []Summary) {
	r.mu.Lock()
	defer r.mu.Unlock()

	for _, known := range r.byAccount {
		// Each account's list is sorted newest first, so cut it at the first old removal.
		if firstOld := slices.IndexFunc(known, func(k Removal) bool { return !k.At.After(since) }); firstOld >= 0 {
			known = known[:firstOld]
		}
		if len(known) > 0 {
			summaries = append(summaries, Summary{Removal: known[0], Others: len(known) - 1})
		}
	}

	slices.SortFunc(summaries, func(a, b Summary) int { return b.At.Compare(a.At) })
	return summaries
}
