package streamaudit

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"unibus.internal/bus"
)

const (
	// foldWindow is the time in which the repetitions of a request are only counted. One more entry then gives their number.
	foldWindow = time.Minute
	// The audit log names up to namedBurst streams for each user at once, and then one more stream in each namedInterval.
	// Further requests are folded as if they were all about one stream.
	namedBurst    = 200
	namedInterval = time.Minute
	// maxGroups bounds the memory for groups. Beyond it, new requests are folded without the name of their stream.
	maxGroups = 10_000
)

// groupKey is what the requests of a group have in common.
type groupKey struct {
	account           bus.AppAccount
	nkey, token, node string
	action            string
	isPartial         bool
	stream            string // empty if the user has used up their budget of named streams
}

func keyOf(r request) groupKey {
	return groupKey{r.account, r.nkey, r.token, r.node, r.action, r.isPartial, r.stream}
}

// id names the group in the messages between the nodes.
func (k groupKey) id() string {
	sum := sha256.Sum256(fmt.Appendf(nil, "%q %q %q %q %q %t %q", k.account, k.nkey, k.token, k.node, k.action, k.isPartial, k.stream))
	return hex.EncodeToString(sum[:12])
}

// group is a request and its repetitions within a foldWindow.
type group struct {
	id              string
	first, last     request
	firstAt, lastAt time.Time
	repetitions     int
	waitsFrom       time.Time // when the wait for another node's entry begins
	isDecided       bool      // this node has begun to write the entry, or has heard that another node has
	isOwn           bool      // this node writes its entries
}

// folder decides which entries this node writes. It does no I/O, and is safe for concurrent use.
type folder struct {
	mu       sync.Mutex
	groups   map[groupKey]*group
	budgets  map[groupKey]*rate.Limiter // by the key without stream, token and node
	covered  map[string]time.Time       // by ID: until when another node writes the entries of a group
	finished []*group                   // groups whose window has ended, and that takeDue has not seen yet
}

func newFolder() *folder {
	return &folder{groups: map[groupKey]*group{}, budgets: map[groupKey]*rate.Limiter{}, covered: map[string]time.Time{}}
}

// add counts a request.
func (f *folder) add(r request, now time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	g := f.openGroupLocked(keyOf(r), now)
	if g == nil && !f.mayNameLocked(r, now) {
		r.stream = ""
		g = f.openGroupLocked(keyOf(r), now)
	}
	if g == nil {
		f.groups[keyOf(r)] = &group{id: keyOf(r).id(), first: r, firstAt: now, waitsFrom: now}
		return
	}
	g.last = r
	g.lastAt = now
	g.repetitions++
}

// openGroupLocked returns the group that takes the repetitions of a request now, or nil.
func (f *folder) openGroupLocked(key groupKey, now time.Time) *group {
	g := f.groups[key]
	if g == nil || !g.hasEnded(now) {
		return g
	}
	f.finished = append(f.finished, g)
	delete(f.groups, key)
	return nil
}

// hasEnded reports whether g takes no more repetitions. In an outage a group stays open until its first entry is decided, so
// that groups do not pile up.
func (g *group) hasEnded(now time.Time) bool { return g.isDecided && now.Sub(g.firstAt) >= foldWindow }

// mayNameLocked charges a stream's name to its user. Deletes and each kind of purge have their own budget, because an object store
// purges with a filter all the time, and that must not hide what is deleted.
func (f *folder) mayNameLocked(r request, now time.Time) bool {
	key := groupKey{account: r.account, nkey: r.nkey, action: r.action, isPartial: r.isPartial}
	if f.budgets[key] == nil {
		f.budgets[key] = rate.NewLimiter(rate.Every(namedInterval), namedBurst)
	}
	return len(f.groups) < maxGroups && f.budgets[key].AllowN(now, 1)
}

// noteWritten records that another node has written the first entry of a group, and so counts its repetitions.
func (f *folder) noteWritten(id string, now time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.covered[id] = now.Add(foldWindow)
}

// postpone lets no group become due before until.
func (f *folder) postpone(until time.Time) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, g := range f.groups {
		g.waitsFrom = until
	}
}

// firstEntry is the entry of the first request of a group. The other nodes must hear of it once it is stored.
type firstEntry struct {
	id        string
	entry     bus.AuditEntry
	isPartial bool
}

// takeDue returns what this node must write now. With isStopping, every window ends. delay returns how long to wait for another
// node to write a request that the server of a node has received.
func (f *folder) takeDue(
	now time.Time, isStopping bool, delay func(node string) time.Duration,
) (firsts []firstEntry, summaries []bus.AuditEntry) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for key, g := range f.groups {
		switch {
		case g.isDecided:
		case f.covered[g.id].After(g.firstAt): // decide now: a node without a lease may wait for so long that it forgets that the group is covered
			g.isDecided = true
		case now.Sub(g.waitsFrom) >= delay(g.first.node):
			g.isDecided = true
			g.isOwn = true
			firsts = append(firsts, firstEntry{g.id, g.first.entry(g.firstAt, 0), g.first.isPartial})
		}
		if isStopping || g.hasEnded(now) {
			f.finished = append(f.finished, g)
			delete(f.groups, key)
		}
	}
	for _, g := range f.finished {
		if g.isOwn && g.repetitions > 0 {
			summaries = append(summaries, g.last.entry(g.lastAt, g.repetitions))
		}
	}
	f.finished = nil
	maps.DeleteFunc(f.covered, func(_ string, until time.Time) bool { return now.Sub(until) > foldWindow })
	maps.DeleteFunc(f.budgets, func(_ groupKey, b *rate.Limiter) bool { return b.TokensAt(now) >= namedBurst })
	slices.SortFunc(firsts, func(a, b firstEntry) int { return a.entry.At.Compare(b.entry.At) })
	return firsts, summaries
}
