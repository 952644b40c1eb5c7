package transition

import (
	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// Records is the part of an access.State that this package reads.
type Records interface {
	User(bus.UserKey) (record.User, uint64, bool)
	Membership(bus.RoomID, bus.UserKey) (record.Membership, uint64, bool)
}

// Last returns a user's membership in room id, in any status. When a user's key is replaced, an old membership may
// still be stored under a former key. So Last tries k, then the key that k replaced, and so on. It returns false if
// none of them has a membership.
func Last(records Records, id bus.RoomID, k bus.UserKey) (record.Membership, bool) {
	// The loop ends when k is a key that was already tried. Normally that is the user's first key, which replaced no
	// other and so leaves k unchanged. The same test stops a cycle in damaged records.
	for seen := map[bus.UserKey]bool{}; !seen[k]; {
		seen[k] = true
		if m, _, ok := records.Membership(id, k); ok {
			return m, true
		}
		if u, _, _ := records.User(k); u.Rotates != nil {
			k = *u.Rotates // continue with the key that k replaced
		}
	}
	return record.Membership{}, false
}

// Current returns the membership from which a transition for user k in room id starts. If k has no membership there,
// the result has an empty Status, but carries over any manual removal and topic limits from k's former keys, so that
// nobody escapes them with a new key.
func Current(records Records, id bus.RoomID, k bus.UserKey) record.Membership {
	last, _ := Last(records, id, k)
	if last.User == k {
		return last
	}
	return record.Membership{Room: id, User: k, RemovedBy: last.RemovedBy, Topics: last.Topics}
}
