package streamaudit

import (
	"slices"
	"sync"
	"time"

	"unibus.internal/bus"
)

// maxRemovals bounds the streams of one account that are remembered. The nodes announce no more of one burst anyway.
const maxRemovals = namedBurst

// Removal is a user's latest request to delete or wholly purge a stream of an account.
type Removal struct {
	At      time.Time      `json:"at"`
	Account bus.AppAccount `json:"account"`
	Stream  string         `json:"stream"`
	NKey    string         `json:"nkey"` // empty if no client has made it
	IsPurge bool           `json:"purge"`
}

// Summary is the latest Removal in an account, and the number of other streams that were asked to go.
type Summary struct {
	Removal
	Others int // a lower bound
}

// removals has the latest Removal of each stream. It is safe for concurrent use.
type removals struct {
	mu        sync.Mutex
	byAccount map[bus.AppAccount][]Removal // the newest first
}

func (r *removals) add(next Removal) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.byAccount == nil {
		r.byAccount = map[bus.AppAccount][]Removal{}
	}
	known := r.byAccount[next.Account]
	switch i := slices.IndexFunc(known, func(k Removal) bool { return k.Stream == next.Stream }); {
	case i < 0:
		known = slices.Insert(known, 0, next)
	case !next.At.Before(known[i].At):
		known[i] = next
	}
	slices.SortStableFunc(known, func(a, b Removal) int { return b.At.Compare(a.At) })
	r.byAccount[next.Account] = known[:min(len(known), maxRemovals)]
}

func (r *removals) sumUp(since time.Time) (summaries []Summary) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, known := range r.byAccount {
		if old := slices.IndexFunc(known, func(k Removal) bool { return !k.At.After(since) }); old >= 0 {
			known = known[:old]
		}
		if len(known) > 0 {
			summaries = append(summaries, Summary{Removal: known[0], Others: len(known) - 1})
		}
	}
	slices.SortFunc(summaries, func(a, b Summary) int { return b.At.Compare(a.At) })
	return summaries
}
