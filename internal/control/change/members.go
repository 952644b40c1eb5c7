package change

import (
	"context"
	"fmt"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/control/transition"
)

// putMembership writes the membership m, unless it has too many topic patterns, and waits until the change is
// confirmed. It calls the functions in releases between the write and the wait.
func (a *Attempt) putMembership(ctx context.Context, m record.Membership, cond writeCondition, releases ...func()) (Result, error) {
	if err := checkPatternLimit(a.State(), m); err != nil {
		return Result{}, err
	}
	return a.writeMembership(ctx, m, cond, releases...)
}

// writeMembership writes the membership m and waits until the change is confirmed. It returns a bus.Conflict error if the user's
// key has been rotated meanwhile, because the rotation may have copied the previous membership.
func (a *Attempt) writeMembership(ctx context.Context, m record.Membership, cond writeCondition, releases ...func()) (Result, error) {
	res, err := a.writeAndConfirm(ctx, access.MemberKey(m.Room, m.User), m, cond, releases...)
	if u, _, _ := a.State().User(m.User); err == nil && u.RotatedTo != nil {
		return res, checkUserMutable(u)
	}
	return res, retryOnConflict(err)
}

// SetMember adds a user to a room permanently, or changes their role there. It calls AdmitMember with a grant that has only a
// role.
func (s *Store) SetMember(ctx context.Context, id bus.RoomID, k bus.UserKey, role bus.RoomRole) (Result, error) {
	return s.AdmitMember(ctx, id, k, bus.MemberGrant{Role: role})
}

// AdmitMember adds a user to a room or changes their role there.
//
// If the caller is a non-admin user, the new member is only invited, unless they have consented in advance.
// Result.Invited is then true, and the user joins with AcceptRoom.
//
// For an existing member:
//
//   - A temporary grant must be for a role above the permanent one. Repeating it updates its expiry.
//   - A permanent grant is rejected if it would make a temporary role, or one from a single sign-on group, permanent.
//     It may repeat a group's role to change only the topics.
//   - Topic limits stay as they are unless the grant specifies others. That goes for former members too.
//
// With grant.Replace, only the last of these rules applies: the member gets exactly the roles in the grant.
func (s *Store) AdmitMember(ctx context.Context, id bus.RoomID, userKey bus.UserKey, grant bus.MemberGrant) (Result, error) {
	if err := grant.Validate(s.core.now()); err != nil {
		return Result{}, err
	}
	grant.ExpiresAt = truncateTime(grant.ExpiresAt)

	return s.withRetry(ctx, access.MemberKey(id, userKey), func(a *Attempt) (Result, error) {
		state, cond := a.beginMembershipWrite(ctx, id, userKey)
		command := grantCommand{MemberGrant: grant, caller: a.caller, room: id, user: userKey}
		if err := requireActiveRoom(state, id); err != nil {
			return Result{}, err
		}
		if err := requireUserCanJoinRooms(state, userKey); err != nil {
			return Result{}, err
		}

		// If the grant approves an access request (Asked), it may give no more than was requested.
		releaseHolds := func() {}
		if command.Asked {
			// Make any change that would invalidate the request wait until the membership is written. putMembership
			// calls releaseHolds right after the write, and the defer covers the early returns.
			releaseHolds = a.holdRequest(state, id, userKey)
			defer releaseHolds()
			var err error

			// Read the state again, because only a state from after the hold is sure to stay valid.
			if command, err = limitGrantToRequest(a.State(), command); err != nil {
				return Result{}, err
			}
		}

		next, isRepeated, err := decideGrant(state, command)
		if err != nil {
			return Result{}, err
		}

		old, revision, _ := state.Membership(id, userKey)
		name := state.NameOf(userKey)
		if isRepeated { // the user already has this invitation
			what := fmt.Sprintf("already_invited: %s is already invited to room %s", name, id)
			return Result{Already: true, Invited: true, Revision: revision, What: what}, nil
		}

		// Write the membership. The grant had no effect (Already) if the permissions are the same, and so is whether
		// they depend on a single sign-on group.
		res, err := a.putMembership(ctx, next, cond, releaseHolds)
		res.Invited = next.Status == bus.Invited
		res.Already = old.Status == bus.Present && hasSamePermissions(old, next) && transition.IsByGroup(old) == transition.IsByGroup(next)
		res.What = describeGrant(name, next, res.Already)

		// If the member now can't publish or is limited to some topics, close their connections that still have wider
		// permissions. Do so even if nothing changed, so that repeating an unconfirmed change confirms it.
		mayHaveLostAccess := !next.Role.MayPublish() || next.Topics != nil
		if old.Status == bus.Present && mayHaveLostAccess {
			return a.closeStaleConnections(ctx, res, err, userKey)
		}
		return res, err
	})
}

// describeGrant returns a one-line summary of a grant that has given the user called name the membership m, such as
// "ann is now writer in room ops". If isUnchanged is set, the summary starts with "already_" and the role.
func describeGrant(name string, m record.Membership, isUnchanged bool) string {
	switch {
	case m.Status == bus.Invited:
		return fmt.Sprintf("invited %s to room %s as %s%s%s; they have to accept",
			name, m.Room, m.Role, formatTerm(m), formatTopics(m))
	case isUnchanged:
		return fmt.Sprintf("already_%s: %s is already %[1]s in room %[3]s%s", m.Role, name, m.Room, formatTopics(m))
	}
	return fmt.Sprintf("%s is now %s in room %s%s%s", name, m.Role, m.Room, formatTerm(m), formatTopics(m))
}

// holdRequest keeps an access request for room id valid while it is being approved. Until release is called, changes to
// the access of two users can't complete: the requester, and the user who enabled the room's automatic approvals
// (GrantToBy). So withdrawing the request, or removing that user's access, waits until the request is decided.
func (a *Attempt) holdRequest(state access.State, id bus.RoomID, requester bus.UserKey) (release func()) {
	room, _, _ := state.Room(id)
	grantor, _ := bus.ParseUserKey(room.GrantToBy) // the zero key for an operator
	releaseRequester := a.view.Hold(requester)
	releaseGrantor := a.view.Hold(state.Person(grantor).Key)
	return func() { releaseRequester(); releaseGrantor() }
}

// formatTerm returns "" for a permanent role, " until TIME" for a temporary one, and " until TIME, then reader again" if
// an earlier role returns at the expiry.
func formatTerm(m record.Membership) string {
	switch {
	case m.ExpiresAt == nil:
		return ""
	case m.Afterwards == "":
		return " until " + formatExpiry(m.ExpiresAt)
	}
	return fmt.Sprintf(" until %s, then %s again", formatExpiry(m.ExpiresAt), m.Afterwards)
}

// RemoveMember removes a user from a room, or cancels their invitation to it. An invited user also calls it to decline.
func (s *Store) RemoveMember(ctx context.Context, id bus.RoomID, userKey bus.UserKey) (Result, error) {
	return s.withRetry(ctx, access.MemberKey(id, userKey), func(a *Attempt) (Result, error) {
		state, cond := a.beginMembershipWrite(ctx, id, userKey)
		if _, _, ok := state.Room(id); !ok {
			return Result{}, RoomNotFoundError(id)
		}
		membership, _, ok := state.Membership(id, userKey)
		if !ok {
			return Result{}, bus.E(bus.NotFound, "no such member of room %s", id).WithHint("unibusctl room members %s", id)
		}

		// The user was only invited, so cancel the invitation.
		if membership.Status == bus.Invited || membership.Status == bus.Declined {
			wasDeclined := membership.Status == bus.Declined
			res, err := a.putMembership(ctx, transitionsBy(a.caller, state).Decline(membership), cond)
			res.Already = wasDeclined
			res.What = fmt.Sprintf("the invitation of %s to room %s has ended", state.NameOf(userKey), id)
			if wasDeclined {
				res.What = "already_declined: " + res.What
			}
			return res, err // no connection has permissions in this room yet
		}

		wasRemoved := membership.Status == bus.Removed
		res, err := a.putMembership(ctx, transitionsBy(a.caller, state).Remove(membership), cond)
		res.Already = wasRemoved
		res.What = fmt.Sprintf("removed %s from room %s", state.NameOf(userKey), id)
		if wasRemoved {
			res.What = fmt.Sprintf("already_removed: %s is not in room %s", state.NameOf(userKey), id)
		}
		return a.closeStaleConnections(ctx, res, err, userKey)
	})
}

// ExpireMembership cleans up after a temporary membership or role has expired. Every service already treats it as
// expired, without any write. ExpireMembership stores that outcome, waits until the services have confirmed it, and
// closes the connections that have lost a permission.
//
// It can be repeated. Result.Already is set if there is nothing to expire, or if an earlier call has stored the
// outcome.
func (s *Store) ExpireMembership(ctx context.Context, expired access.ExpiredMembership) (Result, error) {
	return s.withRetry(ctx, access.MemberKey(expired.Room, expired.User), func(a *Attempt) (Result, error) {
		state, cond := a.beginMembershipWrite(ctx, expired.Room, expired.User)

		// The state applies expiries as it reads. So current is the outcome, a removed membership or the permanent
		// role, and has no expiry any more. If it does have one, the user has been given a new temporary role since,
		// which must be left alone.
		current, rev, ok := state.Membership(expired.Room, expired.User)
		if !ok || current.ExpiresAt != nil {
			return Result{
				Already: true, Revision: rev,
				What: fmt.Sprintf("already_so: %s in room %s", state.NameOf(expired.User), expired.Room),
			}, nil
		}

		// Write the record directly, because writeMembership doesn't work for a key that has been replaced.
		res, err := a.writeAndConfirm(ctx, access.MemberKey(expired.Room, expired.User), current, cond)
		err = retryOnConflict(err)                    // marks a lost compare-and-set, so that withRetry tries again
		res.Already = !state.IsExpiryPending(expired) // an earlier call has stored it, and this one only confirms it

		// "Shift" is the message's word for a temporary membership.
		res.What = fmt.Sprintf("the shift of %s in room %s has ended",
			state.NameOf(expired.User), expired.Room)

		if current.Status == bus.Declined { // the user never accepted the invitation
			return res, err
		}
		return a.closeStaleConnections(ctx, res, err, expired.User)
	})
}
