package change

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/internal/transition"
)

// This file has the decisions about reusable invites, as pure functions. Every host holds the token, so they must keep one
// host from taking over another.

// enrollment is what a key gets from a reusable invite.
type enrollment struct {
	handle   bus.Handle
	enrolled bool                // the key has its handle already, and at most the last steps are missing
	replaces access.UserRevision // the user whose handle the key reclaims; zero for a new handle
	absence  time.Duration       // how long that user must have been absent; 0 if that is known already
}

// decideEnrollment returns what key gets from invite i, whose token the caller has verified. handle may be empty.
func decideEnrollment(state access.State, i access.ReusableInvite, key bus.UserKey, handle bus.Handle) (enrollment, error) {
	u, _, known := state.User(key)
	isOurs := known && isEnrolledBy(u, i.ID)
	if isOurs && handle != "" && handle != u.Handle && handle != u.Enrollment.Handle {
		return enrollment{}, bus.E(bus.Conflict, "this key has already joined as %s, so it can't also join as %s", u.Handle, handle).
			WithHint("if this machine is a clone, delete its copy of the profile and repeat the command; if it is renamed, keep --handle %s",
				u.Handle)
	}
	if isOurs && !isAwaitingHandle(state, u) {
		return enrollment{handle: u.Handle, enrolled: true}, checkEnrolledHost(state, u)
	}
	if reason := invalidatedReason(state, i); reason != "" {
		return enrollment{}, invalidInviteError(reason)
	}
	if !state.Now.Before(i.ExpiresAt) {
		return enrollment{}, invalidInviteError("expired")
	}
	if hasOnlyArchivedRooms(state, i) {
		return enrollment{}, bus.E(bus.Conflict, "no more hosts can join with this invite: %s", roomsArchivedReason).
			WithHint("ask an admin for a new invite")
	}
	if isOurs {
		handle = u.Handle
	} else if err := requireUnregistered(state, key); err != nil {
		return enrollment{}, err
	}
	if handle == "" { // derived from the key, so that a retry chooses the same one
		handle = bus.Handle(strings.TrimSuffix(i.Reuse.Handles, "*") + key.Hex()[:8])
	}
	if !i.Reuse.Matches(handle) {
		return enrollment{}, bus.E(bus.Invalid, "this invite only allows usernames that match %s", i.Reuse.Handles).
			WithHint("pass a matching username with --handle, or leave that flag out")
	}
	if err := bus.CheckReservedHandle(handle, false); err != nil {
		return enrollment{}, err
	}
	holder, revision, taken := state.UserByHandle(handle)
	if !taken {
		if access.InviteUses(state, i.ID) >= i.Reuse.MaxUses {
			return enrollment{}, bus.E(bus.Conflict, "this invite is used up: its limit is %d", i.Reuse.MaxUses).
				WithHint("ask an admin to raise the limit: unibusctl invite renew %s --uses N", i.ID)
		}
		return enrollment{handle: handle}, nil
	}
	reason := reclaimRefusal(i, holder, state.Now)
	if reason == "" && isOurs && *u.Rotates != holder.Key {
		reason = "another host has reclaimed it"
	}
	if reason != "" {
		hint := "choose a different username with --handle"
		if holder.Enrollment != nil && !isEnrolledBy(holder, i.ID) {
			hint += "; to rebuild that host, an admin gives its own invite a new token: unibusctl invite renew --help"
		}
		return enrollment{}, bus.E(bus.Conflict, "handle %s is taken: %s", handle, reason).WithHint("%s", bus.ShellLiteral(hint))
	}
	e := enrollment{handle: handle, replaces: access.UserRevision{User: holder, Revision: revision}}
	if !isExpiredByAbsence(holder) { // such a host was absent for longer: see bus.InviteReuse.Validate
		e.absence = time.Duration(i.Reuse.ReclaimAfter) * time.Second
	}
	return e, nil
}

const roomsArchivedReason = "all of its rooms are archived"

// hasOnlyArchivedRooms reports whether invite i gives nothing but rooms, and a host could join none of them.
func hasOnlyArchivedRooms(state access.State, i access.ReusableInvite) bool {
	isActive := func(r bus.InvitedRoom) bool { return requireActiveRoom(state, r.Room) == nil }
	return len(i.Accounts) == 0 && len(i.Rooms) > 0 && !slices.ContainsFunc(i.Rooms, isActive)
}

// reclaimRefusal returns why invite i cannot give the handle of holder to a new key, however long holder has been absent. It
// returns "" if it can.
func reclaimRefusal(i access.ReusableInvite, holder bus.User, now time.Time) string {
	switch {
	case i.Reuse.ReclaimAfter == 0:
		return "this invite gives no handle to a second key"
	case !isEnrolledBy(holder, i.ID) || holder.Enrollment.Handle != holder.Handle:
		return "this invite did not create it"
	case holder.Status != bus.Active:
		return "its user is " + string(holder.Status)
	case !holder.Kind().MayBeReclaimed():
		return "its user is no longer a plain host"
	case holder.ExpiredAt(now) && !isExpiredByAbsence(holder), isExpiredByAbsence(holder) && hasPassed(holder.Enrollment.Until, now):
		return "the access of its user has ended"
	}
	return ""
}

func hasPassed(t *time.Time, now time.Time) bool { return t != nil && !now.Before(*t) }

func isEnrolledBy(u bus.User, id string) bool {
	return u.Enrollment != nil && u.Enrollment.Invite == id
}

// isAwaitingHandle reports whether u has begun to reclaim a handle, and the previous key has not been replaced by u yet.
func isAwaitingHandle(state access.State, u bus.User) bool {
	if !u.IsReclaimed() || u.Becomes == "" {
		return false
	}
	old, _, _ := state.User(*u.Rotates)
	return old.RotatedTo == nil || *old.RotatedTo != u.Key
}

// isExpiredByAbsence reports whether u has expired because it was absent, and no admin has set another expiry since.
func isExpiredByAbsence(u bus.User) bool {
	return u.Enrollment != nil && u.Enrollment.ExpiredAt != nil && sameTime(u.Enrollment.ExpiredAt, u.ExpiresAt)
}

// checkEnrolledHost returns an error if u, a host that repeats its enrollment, has lost its access.
func checkEnrolledHost(state access.State, u bus.User) error {
	switch {
	case u.Status == bus.Revoked:
		return bus.E(bus.Forbidden, "this host previously joined as %s, and that key is revoked", u.Handle).WithHint("ask an admin")
	case u.IsReclaimed() && u.Becomes != "":
		return nil
	case u.Status != bus.Active:
		return bus.E(bus.Forbidden, "%s is suspended", u.Handle).WithHint("an admin runs: unibusctl user resume %s", u.Handle)
	case u.ExpiredAt(state.Now):
		return bus.E(bus.Forbidden, "the access of %s has expired", u.Handle).
			WithHint("to remove the expiry, an admin runs: unibusctl user set %s --expires never", u.Handle)
	}
	return nil
}

// enrolledUser returns the first record of a key that invite i enrols. If the key replaces an absent host, the record
// inherits only that host's expiry and the limits of its grants, so that no host sheds them by being rebuilt.
func enrolledUser(state access.State, i access.ReusableInvite, key bus.UserKey, e enrollment) bus.User {
	now := timestampOf(state)
	u := bus.User{
		V: bus.UserVersion, Key: key, Handle: e.handle, Role: bus.Member, Status: bus.Active, CreatedAt: *now, CreatedBy: bus.InviteActor,
		Machine: true, Enrollment: &bus.Enrollment{Invite: i.ID, Handle: e.handle}, ExpiresAt: i.Until, DefaultAccount: i.DefaultAccount,
	}
	u = transition.New(bus.InviteActor, state.Now, state.Level).GrantToHost(u, i.Accounts, e.replaces.User)
	if i.Access != 0 {
		u.ExpiresAt = new(now.Add(time.Duration(i.Access) * time.Second))
	}
	u.ExpiresAt = newUserExpiry(state, Caller{Name: i.CreatedBy}, bus.Member, u.ExpiresAt)
	if old := e.replaces.User; old.Handle != "" {
		if isExpiredByAbsence(old) {
			old.ExpiresAt = old.Enrollment.Until
		}
		u.ExpiresAt = earlier(u.ExpiresAt, old.ExpiresAt)
		u.Status = bus.Suspended
		u.Rotates = &old.Key
		u.Becomes = bus.Active
		u.InterruptedAt = now // ends the read tokens and invitations that the old key created
	}
	return u
}

// needsInvitedRoom reports whether u, a host of a reusable invite, has yet to be added to one of the invite's rooms. Neither
// repeating the enrollment nor rebuilding the host undoes a removal.
func needsInvitedRoom(state access.State, u bus.User, id bus.RoomID) bool {
	return u.CreatedBy == bus.InviteActor && u.Status == bus.Active && requireActiveRoom(state, id) == nil &&
		access.RevisionOf(state, access.MemberKey(id, u.Key)) == 0 && access.RemovedBy(state, id, u.Key) == ""
}

// hostGrant returns the role and topics that host u gets in the room r of its invite. A rebuilt host gets no more than its former
// key had there, so that a reclaim does not undo what an owner has narrowed.
func hostGrant(state access.State, u bus.User, r bus.InvitedRoom) (bus.RoomRole, *bus.TopicPermissions) {
	old, ok := transition.Last(state, r.Room, u.Key)
	if !ok {
		return r.Role, r.Topics
	}
	role := r.Role
	topics := narrowerTopics(old.Topics, r.Topics, u.Handle)
	if had := cmp.Or(old.Afterwards, old.Role); !had.MayPublish() {
		role = bus.Reader
	}
	return role, topics
}

// absenceLimit returns the time of absence after which u expires, or 0 if u does not expire that way.
func absenceLimit(state access.State, u bus.User) time.Duration {
	if !u.Kind().MayBeReclaimed() || !u.ActiveAt(state.Now) {
		return 0
	}
	i, _, _ := access.InviteByID(state, u.Enrollment.Invite)
	return time.Duration(i.Reuse.ExpireAbsent) * time.Second
}
