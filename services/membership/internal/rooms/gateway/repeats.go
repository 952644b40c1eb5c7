package gateway

import (
	"reflect"

	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

// maxRemembered limits the memberships in a repeatDetector. If a membership is forgotten, its next write is fenced
// in full, which costs an election.
const maxRemembered = 10_000

// repeatDetector recognizes a membership that is written again with the same permissions. The fence for such a write
// need not cancel any pulls, because the fence for the first write has canceled them, or is still queued. Otherwise a
// former member could make the queues elect a leader with each "room leave". The zero value is ready to use.
type repeatDetector struct {
	lastMembership map[access.Change]record.Membership // by room and user, as of the last change
}

// isRepeat reports whether change c merely rewrites a room membership with the status, role and topics that it already
// had, as when a former member runs "room leave" again. Such a write takes no access away.
//
// A change doesn't carry its contents, so they are read from state, and remembered in d.lastMembership for the next
// comparison. isRepeat must be called with every change, in order.
func (d *repeatDetector) isRepeat(state access.State, c access.Change) bool {
	// Take out what the previous change to this membership wrote. It is outdated now, even if we return early below.
	roomAndUser := access.Change{Room: c.Room, User: c.User}
	before, wasKnown := d.lastMembership[roomAndUser]
	delete(d.lastMembership, roomAndUser)

	m, revision, ok := state.Membership(c.Room, c.User)

	// state can be ahead of c. If it already has a later write, we can't tell what c wrote.
	if !ok || revision != c.Revision {
		return false
	}

	// Remember what c wrote. Forgetting everything to save memory is safe: the next changes just don't count as
	// repeats.
	if len(d.lastMembership) >= maxRemembered {
		clear(d.lastMembership)
	}
	setInLazyMap(&d.lastMembership, roomAndUser, m)
	return wasKnown && before.Status == m.Status && before.Role == m.Role && reflect.DeepEqual(before.Topics, m.Topics)
}
