package transition

import "unibus.internal/bus"

// Records is the part of an access.State that this package reads.
type Records interface {
	User(bus.UserKey) (bus.User, uint64, bool)
	Membership(bus.RoomID, bus.UserKey) (bus.Membership, uint64, bool)
}

// Last returns user k's membership in room id, in any status. If k has none, it returns that of the user's most recent
// former key that has one.
func Last(records Records, id bus.RoomID, k bus.UserKey) (bus.Membership, bool) {
	for seen := map[bus.UserKey]bool{}; !seen[k]; {
		seen[k] = true // damaged records may form a cycle
		if m, _, ok := records.Membership(id, k); ok {
			return m, true
		}
		if u, _, _ := records.User(k); u.Rotates != nil {
			k = *u.Rotates // continue with the key that k replaced
		}
	}
	return bus.Membership{}, false
}

// Current returns the membership from which a transition for user k in room id starts. If k has no membership there,
// the result has an empty Status, but carries over any manual removal and topic limits from k's former keys, so that
// nobody escapes them with a new key.
func Current(records Records, id bus.RoomID, k bus.UserKey) bus.Membership {
	last, _ := Last(records, id, k)
	if last.User == k {
		return last
	}
	return bus.Membership{Room: id, User: k, RemovedBy: last.RemovedBy, Topics: last.Topics}
}
