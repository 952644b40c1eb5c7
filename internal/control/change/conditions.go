package change

import (
	"context"
	"fmt"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/natsd/stream"
)

// writeCondition is the condition of a compare-and-set.
type writeCondition struct {
	revision uint64 // newest revision of the key; 0: the key was never written
	filter   string // if not empty, revision is the newest one under this subject filter
	dedupID  string // if not empty, the message ID by which the stream rejects a second write
}

// allUsersFilter is the subject filter that matches every user record. It matches no other key, because all others have more
// tokens. A write that expects the newest sequence under this filter is atomic over all user records. So two admins cannot
// each remove the other and leave the cluster without one.
//
// Every write of a user record must use this filter. nats-server compares the expected sequence with stored records, and
// serializes simultaneous writes only if they use the same filter. A write with another filter could therefore overwrite a
// revoke, and so undo it.
const allUsersFilter = "$KV." + stream.Users + ".*"

// beginUserWrite takes this process's write lock for user records. It returns the state on which to base a change of a
// user, and the compare-and-set condition for its write: that no user record has changed since.
func (a *Attempt) beginUserWrite(ctx context.Context) (access.State, writeCondition) {
	a.lockWrites(ctx, allUsersFilter)
	state := a.State()
	return state, writeCondition{revision: state.LastUserSequence(), filter: allUsersFilter}
}

// beginMembershipWrite prepares a change of user k's membership in room id. It takes this process's write lock for the
// user's memberships, and returns the state to base the change on and the compare-and-set condition for the write.
//
// The write must fail if any of the user's memberships, in any room and readable or not, has changed since that state.
// Otherwise two rooms could add the user at once and exceed the room limit, and the user could no longer connect. A
// message ID enforces that, because a subject filter would make nats-server scan the members of all rooms.
//
// Every membership write must use this condition, because nats-server serializes simultaneous writes only if they use
// the same one.
func (a *Attempt) beginMembershipWrite(ctx context.Context, id bus.RoomID, k bus.UserKey) (access.State, writeCondition) {
	a.lockWrites(ctx, stream.Subject(stream.Members, "*."+k.Hex()))
	state := a.State()

	return state, writeCondition{
		// Two writes based on the same state get the same ID, and the stream rejects the second as a duplicate. It
		// remembers IDs for two minutes, which is longer than a service with a valid lease can lag.
		dedupID: fmt.Sprintf("%.32s %d", k.Hex(), state.NewestMembership(k)),
		// Also expect the revision of this one record, in case a writer was paused for more than those two minutes.
		revision: access.RevisionOf(state, access.MemberKey(id, k)),
	}
}
