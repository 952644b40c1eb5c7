package change

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/control/transition"
)

// This file makes the decisions about reusable invites, as pure functions. Every host holds the token, so they must
// keep one host from taking over another.

// enrollment is what a key gets from a reusable invite.
type enrollment struct {
	handle          bus.Handle
	isEnrolled      bool                // the key has its username already, and at most the last steps are missing
	replaces        access.UserRevision // the user whose username the key reclaims; zero for a new username
	requiredAbsence time.Duration       // how long that user must have been absent; 0 if that is known already
}

// decideEnrollment decides what happens when a host (a machine) presents its key and a reusable invite, whose token the
// caller has verified. handle is the requested username, and may be empty. There are three outcomes besides an error:
//
//   - The key has already enrolled, and stays as it is.
//   - It gets a free username.
//   - It takes over ("reclaims") the username of an absent host, typically because that machine was rebuilt.
func decideEnrollment(state access.State, invite access.ReusableInvite, key bus.UserKey, handle bus.Handle) (enrollment, error) {
	// isRepeat means that this key has used this invite before. It may do so again, but not under another name.
	user, _, known := state.User(key)
	isRepeat := known && isEnrolledBy(user, invite.ID)
	if isRepeat && handle != "" && handle != user.Handle && handle != user.Enrollment.Handle {
		return enrollment{}, bus.E(bus.Conflict, "this key has already joined as %s, so it can't also join as %s", user.Handle, handle).
			WithHint("if this machine is a clone, delete its copy of the profile and repeat the command; if it is renamed, keep --handle %s",
				user.Handle)
	}

	// First outcome. The one repeat that goes on is a reclaim that was interrupted before it replaced the old host's
	// key. That is decided again below.
	if isRepeat && !hasUnfinishedReclaim(state, user) {
		return enrollment{handle: user.Handle, isEnrolled: true}, checkEnrolledHost(state, user)
	}

	if err := checkInviteUsable(state, invite); err != nil {
		return enrollment{}, err
	}

	// Choose the username. An interrupted reclaim keeps the one that it was after. Any other key must be new.
	if isRepeat {
		handle = user.Handle
	} else if err := requireUnregistered(state, key); err != nil {
		return enrollment{}, err
	}
	if handle == "" { // derived from the key, so that a retry chooses the same one
		handle = bus.Handle(strings.TrimSuffix(invite.Reuse.Handles, "*") + key.Hex()[:8])
	}
	if !invite.Reuse.Matches(handle) {
		return enrollment{}, bus.E(bus.Invalid, "this invite only allows usernames that match %s", invite.Reuse.Handles).
			WithHint("pass a matching username with --handle, or leave that flag out")
	}
	if err := bus.CheckReservedHandle(handle, false /* byOps */); err != nil {
		return enrollment{}, err
	}

	// Second outcome. A free username consumes one use of the invite.
	nameHolder, revision, taken := state.UserByHandle(handle)
	if !taken {
		if access.InviteUses(state, invite.ID) >= invite.Reuse.MaxUses {
			return enrollment{}, bus.E(bus.Conflict, "this invite is used up: its limit is %d", invite.Reuse.MaxUses).
				WithHint("ask an admin to raise the limit: unibusctl invite renew %s --uses N", invite.ID)
		}
		return enrollment{handle: handle}, nil
	}

	// Third outcome. The username is taken, so check that it can be reclaimed.
	reason := reclaimRejectionReason(invite, nameHolder, state.Now)

	// An interrupted reclaim can resume only if the name still belongs to the key that it set out to replace (Rotates).
	if reason == "" && isRepeat && *user.Rotates != nameHolder.Key {
		reason = "another host has reclaimed it"
	}
	if reason != "" {
		return enrollment{}, notReclaimableError(invite, handle, nameHolder, reason)
	}

	decision := enrollment{handle: handle, replaces: access.UserRevision{User: nameHolder, Revision: revision}}

	// The caller must still check that the old host has been absent for ReclaimAfter. It needn't if that host has
	// already expired for being absent, because an invite's ExpireAbsent period is never shorter than its ReclaimAfter.
	if !isExpiredByAbsence(nameHolder) {
		decision.requiredAbsence = time.Duration(invite.Reuse.ReclaimAfter) * time.Second
	}
	return decision, nil
}

// checkInviteUsable returns an error if no more hosts can join with invite, whatever their username.
func checkInviteUsable(state access.State, invite access.ReusableInvite) error {
	if reason := invalidatedReason(state, invite); reason != "" {
		return invalidInviteError(reason)
	}
	if !state.Now.Before(invite.ExpiresAt) {
		return invalidInviteError("expired")
	}
	if hasOnlyArchivedRooms(state, invite) {
		return bus.E(bus.Conflict, "no more hosts can join with this invite: %s", roomsArchivedReason).
			WithHint("ask an admin for a new invite")
	}
	return nil
}

// notReclaimableError returns the error for a host that can't take over the username handle from holder with invite.
func notReclaimableError(invite access.ReusableInvite, handle bus.Handle, holder record.User, reason string) error {
	hint := "choose a different username with --handle"
	if holder.Enrollment != nil && !isEnrolledBy(holder, invite.ID) {
		hint += "; to rebuild that host, an admin gives its own invite a new token: unibusctl invite renew --help"
	}
	return bus.E(bus.Conflict, "handle %s is taken: %s", handle, reason).WithHint("%s", bus.ShellLiteral(hint))
}

const roomsArchivedReason = "all of its rooms are archived"

// hasOnlyArchivedRooms reports whether invite i grants nothing but rooms, and a host could join none of them.
func hasOnlyArchivedRooms(state access.State, i access.ReusableInvite) bool {
	isActive := func(r bus.InvitedRoom) bool { return requireActiveRoom(state, r.Room) == nil }
	return len(i.Accounts) == 0 && len(i.Rooms) > 0 && !slices.ContainsFunc(i.Rooms, isActive)
}

// reclaimRejectionReason returns why a new key can't use a reusable invite to take over the username of holder, the
// host that has that name now. It returns "" if it can. The caller checks separately that holder has been absent for
// long enough.
func reclaimRejectionReason(invite access.ReusableInvite, holder record.User, now time.Time) string {
	switch {
	case invite.Reuse.ReclaimAfter == 0:
		return "this invite gives no handle to a second key"
	case !isEnrolledBy(holder, invite.ID) || holder.Enrollment.Handle != holder.Handle: // holder didn't join with this invite, or has been renamed
		return "this invite did not create it"
	case holder.Status != bus.Active:
		return "its user is " + string(holder.Status)
	case !holder.Kind().MayBeReclaimed():
		return "its user is no longer a plain host"
	// A reclaim must not revive access that has ended. Expiring merely for being absent doesn't count as that, so such
	// a host is judged by the expiry that it had before (Enrollment.Until).
	case holder.ExpiredAt(now) && !isExpiredByAbsence(holder), // an ordinary expiry has passed
		isExpiredByAbsence(holder) && hasPassed(holder.Enrollment.Until, now): // the earlier expiry has passed too
		return "the access of its user has ended"
	}
	return ""
}

func hasPassed(t *time.Time, now time.Time) bool { return t != nil && !now.Before(*t) }

func isEnrolledBy(u record.User, id string) bool {
	return u.Enrollment != nil && u.Enrollment.Invite == id
}

// hasUnfinishedReclaim reports whether u has begun to reclaim an absent host's username, but hasn't replaced that
// host's key yet.
func hasUnfinishedReclaim(state access.State, u record.User) bool {
	if !u.IsReclaimed() || u.Becomes == "" {
		return false
	}
	old, _, _ := state.User(*u.Rotates)
	return old.RotatedTo == nil || *old.RotatedTo != u.Key
}

// isExpiredByAbsence reports whether u has expired because it was absent, and no admin has set another expiry since.
func isExpiredByAbsence(u record.User) bool {
	return u.Enrollment != nil && u.Enrollment.ExpiredAt != nil && sameTime(u.Enrollment.ExpiredAt, u.ExpiresAt)
}

// checkEnrolledHost returns an error if a host that repeats its enrollment has lost its access.
func checkEnrolledHost(state access.State, host record.User) error {
	switch {
	case host.Status == bus.Revoked:
		return bus.E(bus.Forbidden, "this host previously joined as %s, and that key is revoked", host.Handle).WithHint("ask an admin")
	case host.IsReclaimed() && host.Becomes != "": // suspended only until it has finished replacing an absent host
		return nil
	case host.Status != bus.Active:
		return bus.E(bus.Forbidden, "%s is suspended", host.Handle).WithHint("an admin runs: unibusctl user resume %s", host.Handle)
	case host.ExpiredAt(state.Now):
		return bus.E(bus.Forbidden, "the access of %s has expired", host.Handle).
			WithHint("to remove the expiry, an admin runs: unibusctl user set %s --expires never", host.Handle)
	}
	return nil
}

// newHostRecord returns the first user record of a host that enrolls with a reusable invite.
//
// The host's expiry is the earliest of three: the one that the invite gives, that of the invite's admin, and that of
// the absent host whose username it takes over, if any. Apart from the expiry, it inherits only the limits on the old
// host's grants. So no host can shed its restrictions by being rebuilt.
func newHostRecord(state access.State, invite access.ReusableInvite, key bus.UserKey, decision enrollment) record.User {
	now := timestampOf(state)
	host := record.User{
		V: record.UserVersion, Key: key, Handle: decision.handle, Role: bus.Member, Status: bus.Active, CreatedAt: *now, CreatedBy: record.InviteActor,
		Machine: true, Enrollment: &record.Enrollment{Invite: invite.ID, Handle: decision.handle}, ExpiresAt: invite.Until, DefaultAccount: invite.DefaultAccount,
	}

	// Add the invite's application accounts.
	host = transition.New(record.InviteActor, state.Now).GrantToHost(host, invite.Accounts, decision.replaces.User)

	// An invite gives access either until a fixed time (invite.Until, used above) or for a number of seconds
	// (invite.Access).
	if invite.Access != 0 {
		host.ExpiresAt = new(now.Add(time.Duration(invite.Access) * time.Second))
	}

	// Cap that at the admin's expiry.
	host.ExpiresAt = newUserExpiry(state, Caller{Name: invite.CreatedBy}, bus.Member, host.ExpiresAt)

	// The rest applies only if the host replaces another. Otherwise oldHost is zero.
	if oldHost := decision.replaces.User; oldHost.Handle != "" {
		// Cap the expiry at the old host's. If that host expired only for being absent, use the expiry that it had
		// before.
		if isExpiredByAbsence(oldHost) {
			oldHost.ExpiresAt = oldHost.Enrollment.Until
		}
		host.ExpiresAt = earlier(host.ExpiresAt, oldHost.ExpiresAt)

		// The takeover works like a key rotation, in which the new key stays suspended until the old one is revoked.
		host.Status = bus.Suspended
		host.Rotates = &oldHost.Key // the key that it replaces
		host.Becomes = bus.Active   // its status afterwards
		host.InterruptedAt = now    // invalidates the read tokens and invitations that the old key created
	}
	return host
}

// needsInvitedRoom reports whether a host that joined with a reusable invite has yet to be added to room id, one of the
// invite's rooms. Neither repeating the enrollment nor rebuilding the host undoes a removal.
func needsInvitedRoom(state access.State, host record.User, id bus.RoomID) bool {
	return host.CreatedBy == record.InviteActor && host.Status == bus.Active && requireActiveRoom(state, id) == nil &&
		access.RevisionOf(state, access.MemberKey(id, host.Key)) == 0 && access.RemovedBy(state, id, host.Key) == ""
}

// hostGrant returns the role and topics that a host gets in one of its invite's rooms. A rebuilt host gets no more than
// its former key had there, so that replacing the key does not undo what an owner has narrowed.
func hostGrant(state access.State, host record.User, invited bus.InvitedRoom) (bus.RoomRole, *bus.TopicPermissions) {
	previous, ok := transition.Last(state, invited.Room, host.Key)
	if !ok {
		return invited.Role, invited.Topics
	}

	role := invited.Role
	topics := narrowerTopics(previous.Topics, invited.Topics, host.Handle)

	// If the previous role was temporary, use the permanent role behind it (Afterwards), if there was one.
	if previousRole := cmp.Or(previous.Afterwards, previous.Role); !previousRole.MayPublish() {
		role = bus.Reader
	}
	return role, topics
}

// absenceLimit returns how long host u may be absent before it expires, or 0 if it does not expire that way.
func absenceLimit(state access.State, u record.User) time.Duration {
	if !u.Kind().MayBeReclaimed() || !u.ActiveAt(state.Now) {
		return 0
	}
	i, _, _ := access.InviteByID(state, u.Enrollment.Invite)
	return time.Duration(i.Reuse.ExpireAbsent) * time.Second
}
