// Package expiry lists the tokens, grants, certificates and other items that are in use and will expire, and decides when to
// warn about them. The API and the metrics share this list, which is computed from memory on each call and never stored.
package expiry

import (
	"cmp"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
)

const (
	day = 24 * time.Hour

	// The warning period before an expiry is a fraction of the lifetime, within these bounds. A token with the default
	// lifetime of 90 days gets 15.
	noticeDivisor = 6
	minNotice     = 7 * day
	maxNotice     = 30 * day

	// minWatchedLifetime is the shortest lifetime that gets a warning. It excludes access that was granted for a short
	// task.
	minWatchedLifetime = 2 * minNotice

	// useWindow is how long something counts as in use after its last connection. It covers a monthly job.
	useWindow = 35 * day

	// CertificateNotice is how long before the expiry of a certificate its node warns.
	CertificateNotice = 30 * day
)

// Presence reports when a user or login token was last connected, or the zero time. An open connection must count,
// however long ago it logged in.
type Presence interface {
	LastSeen(bus.UserKey) time.Time
	TokenLastSeen(id string) time.Time
}

// holder is who is affected by an expiry.
type holder string

const (
	holderApplication holder = "program"
	holderPerson      holder = "person"
	holderNode        holder = "node"
)

// Item is one thing that will expire.
type Item struct {
	bus.UpcomingExpiry
	holder holder
	user   bus.UserKey // zero unless the item belongs to a user
}

func newItem(kind bus.ExpiryKind, h holder, fixCommand string) Item {
	return Item{Kind: kind, Next: fixCommand, holder: h}
}

// NeedsAttentionOf reports whether viewer should be warned about the item. The caller has checked that viewer may see
// it.
func (i Item) NeedsAttentionOf(viewer bus.UserKey) bool {
	// holder is the kind of thing whose access expires.
	switch {
	case !i.Soon, i.holder == holderNode: // a node has its own warnings
		return false
	case i.holder == holderPerson && i.Kind != bus.ExpiryOfToken:
		// Warn only the person, because an admin chose this expiry and couldn't silence the warning. Tokens are
		// different: they expire by default, and applications use them.
		return i.user == viewer
	}
	return true
}

// All returns everything that is in use and will expire. Items that expire soon come first, and each group is sorted by
// time.
func All(state access.State, presence Presence, nodes []bus.ClusterNode) []Item {
	l := lister{state: state, presence: presence}
	for u := range access.UsersWithExpiries(state) {
		l.addUser(u)
	}
	l.addHooks()
	l.addInvites()
	l.addCertificates(nodes)
	return l.sorted()
}

// OfUser is like All, but returns only one user's items, and other users' items in the given application accounts.
func OfUser(state access.State, presence Presence, key bus.UserKey, accounts ...bus.AppAccount) []Item {
	l := lister{state: state, presence: presence}
	if u, _, isKnown := state.User(key); isKnown {
		l.addUser(u)
	}
	for _, account := range accounts {
		for u := range access.UsersOfAccount(state, account) {
			if u.Key != key {
				l.addTeammate(u, account)
			}
		}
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

// usage is what the nodes know about whether a credential or permission is needed.
type usage int

const (
	unused usage = iota
	// unseen is a machine user's access without a recent connection. Its application may run rarely, or the nodes may
	// have been restored from a backup.
	unseen
	inUse
)

// validity is the period for which access was granted, and whether it is being used.
type validity struct {
	from, until time.Time
	usage       usage
}

// evaluate reports whether the access that is valid during v belongs on the list of upcoming expiries, and whether it
// expires soon enough to warn about. Short-lived access never gets a warning.
func (v validity) evaluate(now time.Time) (isListed, isSoon bool) {
	lifetime := v.until.Sub(v.from)
	remaining := v.until.Sub(now)
	isLongLived := lifetime >= minWatchedLifetime

	switch {
	case remaining <= 0, v.usage == unused:
		return false, false
	case v.usage == unseen: // a machine user without a recent connection: list it only in its last week
		isSoon = isLongLived && remaining <= minNotice
		return isSoon, isSoon
	}

	// Warn for a fraction of the lifetime, but for at least a week and at most 30 days.
	warningPeriod := min(max(lifetime/noticeDivisor, minNotice), maxNotice)
	return true, isLongLived && remaining <= warningPeriod
}

// add appends item to the list of upcoming expiries, unless its validity period rules that out. subject names the item
// at the start of its description.
func (l *lister) add(item Item, period validity, subject string) {
	isListed, isSoon := period.evaluate(l.state.Now)
	if !isListed {
		return
	}

	item.ExpiresAt = period.until
	item.Soon = isSoon
	item.What = describe(subject, period.until, l.state.Now)
	if period.usage == unseen {
		item.What += " The nodes have seen no recent use of it."
	}
	l.items = append(l.items, item)
}
