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
	// foldWindow is the period in which repeats of a request are only counted. One more audit entry then gives their
	// number.
	foldWindow = time.Minute
	// For each user, the audit log names up to namedBurst streams at once, and then one more every namedInterval.
	// Further requests are combined as if they were all about one stream.
	namedBurst    = 200
	namedInterval = time.Minute
	// maxGroups limits the memory used for groups. Beyond it, new requests are combined without their stream name.
	maxGroups = 10_000
)

// groupKey is what the requests of a group have in common.
type groupKey struct {
	account           bus.AppAccount
	nkey, token, node string
	action            string
	isPartial         bool
	stream            string // empty if the user has used up their budget of named streams
	consumer, changes string
}

func keyOf(r request) groupKey {
	return groupKey{r.account, r.nkey, r.token, r.node, r.action, r.isPartial, r.stream, r.consumer, r.changes}
}

// id names the group in the messages between the nodes.
func (k groupKey) id() string {
	// The consumer and the changes are empty for deletes and purges, so those have the same ID as on a node of rc.8.
	text := fmt.Appendf(nil, "%q %q %q %q %q %t %q", k.account, k.nkey, k.token, k.node, k.action, k.isPartial, k.stream)
	sum := sha256.Sum256(append(text, k.consumer+k.changes...))
	return hex.EncodeToString(sum[:12])
}

// group is a request and its repeats within one foldWindow.
type group struct {
	id              string
	first, last     request
	firstAt, lastAt time.Time
	repetitions     int
	waitingSince    time.Time // start of the wait for another node to write the entry
	isClaimed       bool      // this node has begun to write the entry, or has heard that another node has
	isClaimedByUs   bool      // this node writes the group's entries
}

// requestGrouper combines repeated requests, and decides which audit entries this node writes. It does no I/O, and is
// safe for concurrent use.
type requestGrouper struct {
	mu                 sync.Mutex
	groups             map[groupKey]*group
	nameLimiters       map[groupKey]*rate.Limiter // keyed without stream, token and node
	claimedByPeerUntil map[string]time.Time       // by group ID, for groups that another node writes
	finished           []*group                   // closed groups that takeDue hasn't processed yet
}

func newRequestGrouper() *requestGrouper {
	return &requestGrouper{groups: map[groupKey]*group{}, nameLimiters: map[groupKey]*rate.Limiter{}, claimedByPeerUntil: map[string]time.Time{}}
}

// add records a request, either as the start of a new group or as a repeat within an open one.
func (rg *requestGrouper) add(r request, now time.Time) {
	rg.mu.Lock()
	defer rg.mu.Unlock()

	g := rg.openGroupLocked(keyOf(r), now)
	if g == nil && !rg.allowStreamNameLocked(r, now) {
		// The user has exceeded the rate at which the log names their streams, so group this request with their other
		// ones without a stream name.
		r.stream = ""
		r.consumer, r.changes = "", ""
		g = rg.openGroupLocked(keyOf(r), now)
	}

	if g == nil {
		rg.groups[keyOf(r)] = &group{id: keyOf(r).id(), first: r, firstAt: now, waitingSince: now}
		return
	}

	g.last = r
	g.lastAt = now
	g.repetitions++
}

// openGroupLocked returns the group for key if it still accepts repeats, or nil. A group that has ended is moved to
// rg.finished.
func (rg *requestGrouper) openGroupLocked(key groupKey, now time.Time) *group {
	g := rg.groups[key]
	if g == nil || !g.hasEnded(now) {
		return g
	}
	rg.finished = append(rg.finished, g)
	delete(rg.groups, key)
	return nil
}

// hasEnded reports whether g accepts no more repeats. During an outage, a group stays open until a node takes on its
// first entry, so that groups don't pile up.
func (g *group) hasEnded(now time.Time) bool { return g.isClaimed && now.Sub(g.firstAt) >= foldWindow }

// allowStreamNameLocked reports whether the audit log may name one more stream for r's user, and counts it against the
// user's rate limit. Each action and each kind of purge has its own limit, because an object store constantly purges
// with a filter, and that must not hide deletions.
func (rg *requestGrouper) allowStreamNameLocked(r request, now time.Time) bool {
	key := groupKey{account: r.account, nkey: r.nkey, action: r.action, isPartial: r.isPartial}
	if rg.nameLimiters[key] == nil {
		rg.nameLimiters[key] = rate.NewLimiter(rate.Every(namedInterval), namedBurst)
	}
	return len(rg.groups) < maxGroups && rg.nameLimiters[key].AllowN(now, 1)
}

// markWrittenByPeer records that another node has written a group's first entry, and so also counts its repeats.
func (rg *requestGrouper) markWrittenByPeer(id string, now time.Time) {
	rg.mu.Lock()
	defer rg.mu.Unlock()
	rg.claimedByPeerUntil[id] = now.Add(foldWindow)
}

// postpone keeps all current groups from becoming due before until.
func (rg *requestGrouper) postpone(until time.Time) {
	rg.mu.Lock()
	defer rg.mu.Unlock()
	for _, g := range rg.groups {
		g.waitingSince = until
	}
}

// firstEntry is the audit entry for a group's first request. The other nodes must be told once it is stored.
type firstEntry struct {
	id        string
	entry     bus.AuditEntry
	isPartial bool
}

// takeDue returns the audit entries that this node must write now.
//
// A request and its repeats within a minute (foldWindow) form a group. A group gets one entry for its first request
// (firsts, oldest first) and, when it ends, one with the number of repeats (summaries). If isStopping is set, all
// groups end.
//
// Several nodes see each request, but only one should write it. So they take turns: each waits for its own delay, and
// then claims the group unless a peer has. delay returns that wait, given the node that received the request.
func (rg *requestGrouper) takeDue(
	now time.Time, isStopping bool, delay func(node string) time.Duration,
) (firsts []firstEntry, summaries []bus.AuditEntry) {
	rg.mu.Lock()
	defer rg.mu.Unlock()

	for key, g := range rg.groups {
		switch {
		case g.isClaimed: // by this node or a peer
		case rg.claimedByPeerUntil[g.id].After(g.firstAt):
			// A peer has announced that it writes this group. Mark the group now, because the announcement expires, and
			// our own wait can be longer than that.
			g.isClaimed = true
		case now.Sub(g.waitingSince) >= delay(g.first.node):
			// No peer has written it in time, so this node does.
			g.isClaimed = true
			g.isClaimedByUs = true
			firsts = append(firsts, firstEntry{g.id, g.first.entry(g.firstAt, 0 /* repetitions */), g.first.isPartial})
		}
		if isStopping || g.hasEnded(now) {
			rg.finished = append(rg.finished, g)
			delete(rg.groups, key)
		}
	}

	// Whoever wrote a group's first entry also writes its summary.
	for _, g := range rg.finished {
		if g.isClaimedByUs && g.repetitions > 0 {
			summaries = append(summaries, g.last.entry(g.lastAt, g.repetitions))
		}
	}
	rg.finished = nil

	// Drop old announcements, and the rate limiters that have fully recovered.
	maps.DeleteFunc(rg.claimedByPeerUntil, func(_ string, until time.Time) bool { return now.Sub(until) > foldWindow })
	maps.DeleteFunc(rg.nameLimiters, func(_ groupKey, b *rate.Limiter) bool { return b.TokensAt(now) >= namedBurst })

	slices.SortFunc(firsts, func(a, b firstEntry) int { return a.entry.At.Compare(b.entry.At) })
	return firsts, summaries
}
