package gateway

import (
	"reflect"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
)

// maxRemembered limits the memberships in a repeatDetector. If a membership is forgotten, its next write is fenced
// in full, which costs an election.
const maxRemembered = 10_000

// repeatDetector recognizes a membership that is written again with the same permissions. The fence for such a write
// need not cancel any pulls, because the fence for the first write has canceled them, or is still queued. Otherwise a
// former member could make the queues elect a leader with each "room leave". The zero value is ready to use.
type repeatDetector struct {
	last map[access.Change]bus.Membership // by room and user, as of the last change
}

// isRepeat reports whether change c merely rewrites a room membership with the status, role and topics that it already
// had. Such a write takes no access away. It must be called with every change, in order. state may already include
// changes that come after c.
func (d *repeatDetector) isRepeat(state access.State, c access.Change) bool {
	// Forget the membership that the previous change wrote. It is replaced below if the new one is known.
	key := access.Change{Room: c.Room, User: c.User}
	before, wasKnown := d.last[key]
	delete(d.last, key)

	m, revision, ok := state.Membership(c.Room, c.User)
	if !ok || revision != c.Revision { // state has a later write, so what this change wrote is unknown
		return false
	}

	if len(d.last) >= maxRemembered {
		clear(d.last)
	}
	setEntry(&d.last, key, m)
	return wasKnown && before.Status == m.Status && before.Role == m.Role && reflect.DeepEqual(before.Topics, m.Topics)
}
