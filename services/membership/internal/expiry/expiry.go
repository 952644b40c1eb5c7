// Package expiry lists the tokens, grants, certificates and other items that are in use and will expire, and decides when to
// warn about them. The API and the metrics share this list, which is computed from memory on each call and never stored.
package expiry

import (
	"cmp"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
)

const (
	day = 24 * time.Hour

	// The notice of an expiry is a part of the lifetime, within these bounds: 15 days for a token with the default of 90.
	noticeDivisor = 6
	minNotice     = 7 * day
	maxNotice     = 30 * day

	// minWatchedLifetime is the shortest lifetime that gets a notice. It leaves out what was given for a short task.
	minWatchedLifetime = 2 * minNotice

	// useWindow is how long something counts as in use after its last connection. It covers a monthly job.
	useWindow = 35 * day

	// CertificateNotice is how long before the expiry of a certificate its node warns.
	CertificateNotice = 30 * day
)

// Presence says when a user or a login token last had a connection, or returns the zero time. An open connection must count
// however long ago it has logged in.
type Presence interface {
	LastSeen(bus.UserKey) time.Time
	TokenLastSeen(id string) time.Time
}

// holder says who is stopped by an expiry.
type holder string

const (
	program holder = "program"
	person  holder = "person"
	node    holder = "node"
)

// Item is one entry of the list.
type Item struct {
	bus.UpcomingExpiry
	holder holder
	user   bus.UserKey // zero unless the access is a user's
}

func newItem(kind bus.ExpiryKind, h holder, next string) Item {
	return Item{UpcomingExpiry: bus.UpcomingExpiry{Kind: kind, Next: next}, holder: h}
}

// NeedsAttentionOf reports whether viewer, who may see the item, is to be warned of it.
func (i Item) NeedsAttentionOf(viewer bus.UserKey) bool {
	switch {
	case !i.Soon, i.holder == node: // a node has its own warnings
		return false
	case i.holder == person && i.Kind != bus.ExpiryOfToken:
		// An admin has chosen that end, and could not silence the warning. A token gets its end by default, and serves a program.
		return i.user == viewer
	}
	return true
}

// All returns the whole list: first what ends soon, and then by time.
func All(state access.State, presence Presence, nodes []bus.ClusterNode) []Item {
	l := lister{state: state, presence: presence}
	for _, u := range state.Users() {
		l.addUser(u.User)
	}
	l.addHooks()
	l.addInvites()
	l.addCertificates(nodes)
	return l.sorted()
}

// OfUser returns the part of the list that is about the access of one user.
func OfUser(state access.State, presence Presence, key bus.UserKey) []Item {
	l := lister{state: state, presence: presence}
	if u, _, isKnown := state.User(key); isKnown {
		l.addUser(u)
	}
	return l.sorted()
}

type lister struct {
	state    access.State
	presence Presence
	items    []Item
}

func (l *lister) sorted() []Item {
	rank := map[bool]int{true: 0, false: 1}
	slices.SortStableFunc(l.items, func(a, b Item) int {
		return cmp.Or(cmp.Compare(rank[a.Soon], rank[b.Soon]), a.ExpiresAt.Compare(b.ExpiresAt))
	})
	return l.items
}

// use is what the nodes know of whether something is needed.
type use int

const (
	unused use = iota
	// unseen is a machine's access without a recent connection. Its program may run rarely, or the nodes may have been restored.
	unseen
	inUse
)

// term is the time for which some access was given.
type term struct {
	from, until time.Time
	use         use
}

// judge decides whether the access is on the list at now, and whether it is time to renew it.
func (t term) judge(now time.Time) (isListed, isSoon bool) {
	lifetime := t.until.Sub(t.from)
	left := t.until.Sub(now)
	isLasting := lifetime >= minWatchedLifetime
	switch {
	case left <= 0, t.use == unused:
		return false, false
	case t.use == unseen:
		isSoon = isLasting && left <= minNotice
		return isSoon, isSoon
	}
	notice := min(max(lifetime/noticeDivisor, minNotice), maxNotice)
	return true, isLasting && left <= notice
}

// add lists the item if its term calls for that. subject begins its sentence.
func (l *lister) add(i Item, t term, subject string) {
	isListed, isSoon := t.judge(l.state.Now)
	if !isListed {
		return
	}
	i.ExpiresAt = t.until
	i.Soon = isSoon
	i.What = describe(subject, t.until, l.state.Now)
	if t.use == unseen {
		i.What += " The nodes have seen no recent use of it."
	}
	l.items = append(l.items, i)
}
