package change

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
)

func (a *Attempt) newMembership(id bus.RoomID, k bus.UserKey, role bus.RoomRole) bus.Membership {
	return bus.Membership{
		V: bus.MembershipVersion, Room: id, User: k, Role: role, Status: bus.Present, AddedAt: a.timestamp(), AddedBy: a.caller.Name,
	}
}

// putMembership writes the membership m and waits until the change is confirmed. It returns a bus.Conflict error if the user's
// key has been rotated meanwhile, because the rotation may have copied the previous membership.
func (a *Attempt) putMembership(ctx context.Context, m bus.Membership, cond writeCondition, releases ...func()) (Result, error) {
	state := a.State()
	was, _, _ := state.Membership(m.Room, m.User)
	promoted := was.Status == bus.Present && was.Role != bus.Owner && m.Role == bus.Owner
	if promoted && state.Level >= stream.Level8 {
		m.OwnerSince = timestampOf(state)
	}
	if err := checkPatternLimit(state, was, m); err != nil {
		return Result{}, err
	}
	m.Answers = cmp.Or(m.Answers, was.Answers) // otherwise the access request would be pending again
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
// If the caller is a non-admin user, the new member is only invited, unless they have consented in advance. Result.Invited is
// then true, and the user joins with AcceptRoom.
//
// A temporary grant never reduces access: a member who has the same rights permanently keeps them. Repeating a temporary grant
// updates its expiry. A permanent grant replaces a role that came from a single sign-on group, and no group can remove it
// afterwards. A member keeps their topic permissions unless the grant names others: see topicsAfterGrant.
func (s *Store) AdmitMember(ctx context.Context, id bus.RoomID, k bus.UserKey, grant bus.MemberGrant) (Result, error) {
	if err := grant.Validate(s.core.now()); err != nil {
		return Result{}, err
	}
	if grant.ExpiresAt != nil {
		end := grant.ExpiresAt.UTC().Truncate(time.Millisecond)
		grant.ExpiresAt = &end
	}
	return s.withRetry(ctx, access.MemberKey(id, k), func(a *Attempt) (Result, error) {
		g := grant // the next attempt needs the grant as it was requested
		state, cond := a.beginMembershipWrite(ctx, id, k)
		if err := requireActiveRoom(state, id); err != nil {
			return Result{}, err
		}
		if err := requireActiveUser(state, k); err != nil {
			return Result{}, err
		}
		by, needsConsent := callerNeedingConsent(state, a.caller, k)
		old, rev, ok := state.Membership(id, k)
		present := ok && old.Status == bus.Present
		m := a.newMembership(id, k, g.Role)
		if g.ExpiresAt != nil && state.Level >= stream.Level8 { // otherwise an SSO group would add the user again after the expiry
			m.RemovedBy = access.RemovedBy(state, id, k)
		}
		release := func() {}
		if g.Asked {
			release = a.holdRequest(state, id, k)
			defer release()
			if err := limitGrantToRequest(a.State(), by, &g, &m); err != nil {
				return Result{}, err
			}
			needsConsent = false
		}
		user, _, _ := state.User(k)
		gain, gains := access.MemberDelegation(old, id, user, g)
		delegationErr := access.MayDelegate(state, a.caller.Name, gain)
		keepsRole := present && g.ExpiresAt != nil &&
			(old.PermanentRole().Rank() >= g.Role.Rank() || g.Asked && outlastsGrant(old, g))
		switch {
		case keepsRole:
			g.Role, g.ExpiresAt, m.Through = old.Role, old.ExpiresAt, old.Through
		case gains && delegationErr != nil && m.Through == "": // with Through, the room's grant_to setting authorizes it
			return Result{}, delegationErr
		}
		if err := setTopics(state, &m, old, g, grant.ExpiresAt != nil); err != nil {
			return Result{}, err
		}
		m.Role, m.Adds, m.Admission, m.ExpiresAt = g.Role, recentAdds(old.Adds, state.Now), g.Admission, g.ExpiresAt
		m.Assigned = state.Level >= stream.Level8 && isAssigned(old, m, g.Asked || keepsRole)
		if needsConsent && (!present || old.Role.Rank() < g.Role.Rank()) {
			if is, _ := state.Invitation(old); is.Status == bus.Invited && old.Role == g.Role &&
				sameTime(old.ExpiresAt, g.ExpiresAt) && bytes.Equal(old.Admission, g.Admission) && old.Topics.Equal(m.Topics) {
				return Result{
					Already: true, Invited: true, Revision: rev,
					What: fmt.Sprintf("already_invited %s to room %s", state.NameOf(k), id),
				}, nil
			}
			if err := checkAddRateLimit(state, by, k); err != nil {
				return Result{}, err
			}
			m.Adds = append(m.Adds, bus.MemberAdd{By: by, At: a.timestamp()})
		}
		if present {
			already := old.Role == g.Role && sameTime(old.ExpiresAt, g.ExpiresAt) && old.Topics.Equal(m.Topics)
			if m.ExpiresAt != nil {
				m.Afterwards = old.PermanentRole()
			}
			switch addedByGroup := old.AddedBy == bus.SSOActor; {
			case keepsRole:
			case addedByGroup && g.ExpiresAt == nil: // from now on no group takes this role away
				old.AddedBy, already = a.caller.Name, false
			case !addedByGroup && delegationErr == nil && by != k && m.Afterwards == "":
				// the caller is now responsible for the whole membership
				old.AddedBy = a.caller.Name
			}
			if m.ExpiresAt == nil {
				old.RemovedBy = ""
			}
			old.Role, old.ExpiresAt, old.Afterwards, old.Adds = g.Role, m.ExpiresAt, m.Afterwards, m.Adds
			old.Answers, old.Through, old.Assigned = m.Answers, m.Through, m.Assigned
			old.Topics, old.TopicsChangedAt = m.Topics, m.TopicsChangedAt
			return a.changeRole(ctx, old, cond, already, release)
		}
		if u := user; needsConsent && !state.Person(by).CoveredBy(u.Consent, id) {
			m.Status, m.RemovedAt, m.AddedAt = bus.Invited, old.RemovedAt, access.GrantTimestamp(state, by, id)
			if state.Level >= stream.Level8 { // the invitation may never be accepted
				m.RemovedBy = access.RemovedBy(state, id, k)
			}
			res, err := a.putMembership(ctx, m, cond)
			res.Invited, res.What = true, fmt.Sprintf("%s is invited to room %s as %s, and in it once they accept%s",
				u.Handle, id, formatRole(m), formatTopics(m))
			return res, err
		}
		if err := checkRoomLimit(state, k); err != nil {
			return Result{}, err
		}
		res, err := a.putMembership(ctx, m, cond, release)
		res.What = fmt.Sprintf("%s is %s of room %s%s", state.NameOf(k), formatRole(m), id, formatTopics(m))
		return res, err
	})
}

// holdRequest delays changes to the access of the requester k, and of the user who set the room's GrantTo, until release is
// called. Withdrawing the access request, or removing that user's access, then waits until the request is decided.
func (a *Attempt) holdRequest(state access.State, id bus.RoomID, k bus.UserKey) (release func()) {
	room, _, _ := state.Room(id)
	by, _ := bus.ParseUserKey(room.GrantToBy) // the zero key for an operator
	releaseRequester, releaseGrantor := a.view.Hold(k), a.view.Hold(state.Person(by).Key)
	return func() { releaseRequester(); releaseGrantor() }
}

// formatRole formats m's role and expiry for Result.What.
func formatRole(m bus.Membership) string {
	switch {
	case m.ExpiresAt == nil:
		return string(m.Role)
	case m.Afterwards == "":
		return fmt.Sprintf("%s until %s", m.Role, formatExpiry(m.ExpiresAt))
	}
	return fmt.Sprintf("%s until %s, then %s again,", m.Role, formatExpiry(m.ExpiresAt), m.Afterwards)
}

// isAssigned returns the value of Membership.Assigned for m, the membership that replaces old. Assigned marks a temporary role
// as an on-call shift, given without an access request, even though Answers is set. If inherit is true, m is a shift only if
// old was one: a user on call who requests more access stays on call.
func isAssigned(old, m bus.Membership, inherit bool) bool {
	wasShift := old.Status == bus.Present && old.ExpiresAt != nil && !old.IsByRequest()
	return m.ExpiresAt != nil && cmp.Or(m.Answers, old.Answers) != nil && (!inherit || wasShift)
}

// changeRole writes m, an existing membership with a new role. If that role may not publish on every topic, it closes the
// user's connections that have lost a right. already says that role and topics are unchanged.
func (a *Attempt) changeRole(
	ctx context.Context, m bus.Membership, cond writeCondition, already bool, releases ...func(),
) (Result, error) {
	res, err := a.putMembership(ctx, m, cond, releases...)
	name := a.State().NameOf(m.User)
	res.Already, res.What = already, fmt.Sprintf("%s is %s of room %s%s", name, formatRole(m), m.Room, formatTopics(m))
	if already {
		res.What = fmt.Sprintf("already_%s %s in room %s%s", m.Role, name, m.Room, formatTopics(m))
	}
	if m.Role.MayPublish() && m.Topics == nil {
		return res, err
	}
	return a.closeStaleConnections(ctx, res, err, m.User)
}

// RemoveMember removes a user from a room, or cancels their invitation to it. An invited user also calls it to decline.
func (s *Store) RemoveMember(ctx context.Context, id bus.RoomID, k bus.UserKey) (Result, error) {
	return s.withRetry(ctx, access.MemberKey(id, k), func(a *Attempt) (Result, error) {
		state, cond := a.beginMembershipWrite(ctx, id, k)
		if _, _, ok := state.Room(id); !ok {
			return Result{}, RoomNotFoundError(id)
		}
		m, _, ok := state.Membership(id, k)
		if !ok {
			return Result{}, bus.E(bus.NotFound, "no such member of room %s", id).WithHint("unibusctl room members %s", id)
		}
		if m.Status == bus.Invited || m.Status == bus.Declined {
			already := m.Status == bus.Declined
			m.Status = bus.Declined
			res, err := a.putMembership(ctx, m, cond)
			res.Already, res.What = already, fmt.Sprintf("the invitation of %s to room %s has ended", state.NameOf(k), id)
			if already {
				res.What = "already_declined: " + res.What
			}
			return res, err // no connection has rights in this room yet
		}
		already := m.Status == bus.Removed
		if !already {
			m = markRemoved(m, state)
		}
		if state.Level >= stream.Level7 {
			m.RemovedBy = a.caller.Name
		}
		res, err := a.putMembership(ctx, m, cond)
		res.Already, res.What = already, fmt.Sprintf("%s is removed from room %s", state.NameOf(k), id)
		if already {
			res.What = fmt.Sprintf("already_removed %s from room %s", state.NameOf(k), id)
		}
		return a.closeStaleConnections(ctx, res, err, k)
	})
}

// markRemoved returns m marked as removed.
func markRemoved(m bus.Membership, state access.State) bus.Membership {
	m.Status, m.RemovedAt, m.ExpiresAt, m.Afterwards = bus.Removed, timestampOf(state), nil, ""
	return m
}

// ExpireMembership records and confirms the expiry of a temporary membership or role. The expiry itself takes effect in every
// service without a write: see bus.Membership.At. Like a removal, ExpireMembership writes the updated record and closes the
// connections that have lost a right. It is idempotent. If the user has a new temporary role by now, it does nothing and sets
// Result.Already.
func (s *Store) ExpireMembership(ctx context.Context, e access.ExpiredMembership) (Result, error) {
	return s.withRetry(ctx, access.MemberKey(e.Room, e.User), func(a *Attempt) (Result, error) {
		state, cond := a.beginMembershipWrite(ctx, e.Room, e.User)
		m, rev, ok := state.Membership(e.Room, e.User)
		if !ok || m.ExpiresAt != nil {
			return Result{
				Already: true, Revision: rev,
				What: fmt.Sprintf("already_so: %s in room %s", state.NameOf(e.User), e.Room),
			}, nil
		}
		res, err := a.writeAndConfirm(ctx, access.MemberKey(e.Room, e.User), m, cond) // also if another key has replaced this one
		err = retryOnConflict(err)
		res.Already, res.What = !state.IsExpiryPending(e), fmt.Sprintf("the shift of %s in room %s has ended",
			state.NameOf(e.User), e.Room)
		if m.Status == bus.Declined { // the user never accepted the invitation
			return res, err
		}
		return a.closeStaleConnections(ctx, res, err, e.User)
	})
}
