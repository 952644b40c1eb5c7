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
		V: bus.MembershipVersion, Room: id, User: k, Role: role, Status: bus.Present, AddedAt: a.stamp(), AddedBy: a.caller.Name,
	}
}

// putMembership writes a membership. The error is Conflict if another key has replaced
// the user's key, because the rotation may have copied the previous membership.
func (a *Attempt) putMembership(ctx context.Context, m bus.Membership, want expectation, others ...func()) (Result, error) {
	state := a.State()
	was, _, _ := state.Membership(m.Room, m.User)
	promoted := was.Status == bus.Present && was.Role != bus.Owner && m.Role == bus.Owner
	if promoted && state.Level >= stream.Level8 {
		m.OwnerSince = stampOf(state)
	}
	m.Answers = cmp.Or(m.Answers, was.Answers) // or the request would wait for an answer again
	res, err := a.change(ctx, access.MemberKey(m.Room, m.User), m, want, others...)
	if u, _, _ := a.State().User(m.User); err == nil && u.RotatedTo != nil {
		return res, changeable(u)
	}
	return res, raced(err)
}

// SetMember is AdmitMember without an end date and without an admission.
func (s *Store) SetMember(ctx context.Context, id bus.RoomID, k bus.UserKey, role bus.RoomRole) (Result, error) {
	return s.AdmitMember(ctx, id, k, bus.MemberGrant{Role: role})
}

// AdmitMember adds a user to a room or changes their role there.
//
// If the caller is a user but not an admin, the new member is only invited, unless
// they have consented in advance: see AcceptRoom. Result.Invited reports this.
//
// A shift takes nothing away: a member who has the same rights without an end date
// keeps them. A repeated shift moves its end. A role without an end replaces one that a
// single sign-on group has given, and no group takes it away.
func (s *Store) AdmitMember(ctx context.Context, id bus.RoomID, k bus.UserKey, grant bus.MemberGrant) (Result, error) {
	if err := grant.Validate(s.hub.now()); err != nil {
		return Result{}, err
	}
	if grant.ExpiresAt != nil {
		end := grant.ExpiresAt.UTC().Truncate(time.Millisecond)
		grant.ExpiresAt = &end
	}
	return s.retried(ctx, access.MemberKey(id, k), func(a *Attempt) (Result, error) {
		g := grant // the next attempt needs the grant as it was requested
		now, want := a.memberships(ctx, id, k)
		if err := mustBeOpen(now, id); err != nil {
			return Result{}, err
		}
		if err := mustBeActive(now, k); err != nil {
			return Result{}, err
		}
		by, asks := asker(now, a.caller, k)
		old, rev, ok := now.Membership(id, k)
		present := ok && old.Status == bus.Present
		m := a.newMembership(id, k, g.Role)
		if g.ExpiresAt != nil && now.Level >= stream.Level8 { // or a group would let them in again afterwards
			m.RemovedBy = access.RemovedBy(now, id, k)
		}
		release := func() {}
		if g.Asked {
			release = a.holdRequest(now, id, k)
			defer release()
			if err := answer(a.State(), by, &g, &m); err != nil {
				return Result{}, err
			}
			asks = false
		}
		user, _, _ := now.User(k)
		gain, gains := access.MemberGain(old, id, user, g)
		refusal := access.MayDelegate(now, a.caller.Name, gain)
		keeps := present && g.ExpiresAt != nil && (old.Lasting().Rank() >= g.Role.Rank() || g.Asked && outlives(old, g))
		switch {
		case keeps:
			g.Role, g.ExpiresAt, m.Through = old.Role, old.ExpiresAt, old.Through
		case gains && refusal != nil && m.Through == "": // with Through the room itself lets them in
			return Result{}, refusal
		}
		m.Role, m.Adds, m.Admission, m.ExpiresAt = g.Role, recentAdds(old.Adds, now.Now), g.Admission, g.ExpiresAt
		if asks && (!present || old.Role.Rank() < g.Role.Rank()) {
			if is, _ := now.Invitation(old); is.Status == bus.Invited && old.Role == g.Role && sameTime(old.ExpiresAt, g.ExpiresAt) && bytes.Equal(old.Admission, g.Admission) {
				return Result{Already: true, Invited: true, Revision: rev, What: fmt.Sprintf("already_invited %s to room %s", now.NameOf(k), id)}, nil
			}
			if err := mayAdd(now, by, k); err != nil {
				return Result{}, err
			}
			m.Adds = append(m.Adds, bus.MemberAdd{By: by, At: a.stamp()})
		}
		if present {
			already := old.Role == g.Role && sameTime(old.ExpiresAt, g.ExpiresAt)
			if m.ExpiresAt != nil {
				m.Afterwards = old.Lasting()
			}
			switch grouped := old.AddedBy == bus.BySSO; {
			case keeps:
			case grouped && g.ExpiresAt == nil: // from now on no group takes this role away
				old.AddedBy, already = a.caller.Name, false
			case !grouped && refusal == nil && by != k && m.Afterwards == "": // the caller answers for all of it now
				old.AddedBy = a.caller.Name
			}
			if m.ExpiresAt == nil {
				old.RemovedBy = ""
			}
			old.Role, old.ExpiresAt, old.Afterwards, old.Adds = g.Role, m.ExpiresAt, m.Afterwards, m.Adds
			old.Answers, old.Through = m.Answers, m.Through
			return a.changeRole(ctx, old, want, already, release)
		}
		if u := user; asks && !now.Person(by).CoveredBy(u.Consent, id) {
			m.Status, m.RemovedAt, m.AddedAt = bus.Invited, old.RemovedAt, access.MadeAt(now, by, id)
			if now.Level >= stream.Level8 { // the invitation may come to nothing
				m.RemovedBy = access.RemovedBy(now, id, k)
			}
			res, err := a.putMembership(ctx, m, want)
			res.Invited, res.What = true, fmt.Sprintf("%s is invited to room %s as %s, and in it once they accept", u.Handle, id, spelledRole(m))
			return res, err
		}
		if err := roomForOneMore(now, k); err != nil {
			return Result{}, err
		}
		res, err := a.putMembership(ctx, m, want, release)
		res.What = fmt.Sprintf("%s is %s of room %s", now.NameOf(k), spelledRole(m), id)
		return res, err
	})
}

// holdRequest makes those wait for the answer to a request who withdraw it, and those who take access
// away from the person behind the room's grant_to.
func (a *Attempt) holdRequest(state access.State, id bus.RoomID, k bus.UserKey) (release func()) {
	room, _, _ := state.Room(id)
	by, _ := bus.ParseUserKey(room.GrantToBy) // the zero key for an operator
	asker, maker := a.view.Hold(k), a.view.Hold(state.Person(by).Key)
	return func() { asker(); maker() }
}

// spelledRole returns a member's role for the text of a result.
func spelledRole(m bus.Membership) string {
	switch {
	case m.ExpiresAt == nil:
		return string(m.Role)
	case m.Afterwards == "":
		return fmt.Sprintf("%s until %s", m.Role, spelled(m.ExpiresAt))
	}
	return fmt.Sprintf("%s until %s, then %s again,", m.Role, spelled(m.ExpiresAt), m.Afterwards)
}

// changeRole writes the new role of a present member.
func (a *Attempt) changeRole(ctx context.Context, m bus.Membership, want expectation, already bool, others ...func()) (Result, error) {
	res, err := a.putMembership(ctx, m, want, others...)
	name := a.State().NameOf(m.User)
	res.Already, res.What = already, fmt.Sprintf("%s is %s of room %s", name, spelledRole(m), m.Room)
	if already {
		res.What = fmt.Sprintf("already_%s %s in room %s", m.Role, name, m.Room)
	}
	if m.Role.MayPublish() {
		return res, err
	}
	return a.swept(ctx, res, err, m.User)
}

// RemoveMember removes a user from a room, or ends their invitation; an invited user
// declines with it.
func (s *Store) RemoveMember(ctx context.Context, id bus.RoomID, k bus.UserKey) (Result, error) {
	return s.retried(ctx, access.MemberKey(id, k), func(a *Attempt) (Result, error) {
		now, want := a.memberships(ctx, id, k)
		if _, _, ok := now.Room(id); !ok {
			return Result{}, NoRoom(id)
		}
		m, _, ok := now.Membership(id, k)
		if !ok {
			return Result{}, bus.E(bus.NotFound, "no such member of room %s", id).WithHint("unibusctl room members %s", id)
		}
		if m.Status == bus.Invited || m.Status == bus.Declined {
			already := m.Status == bus.Declined
			m.Status = bus.Declined
			res, err := a.putMembership(ctx, m, want)
			res.Already, res.What = already, fmt.Sprintf("the invitation of %s to room %s has ended", now.NameOf(k), id)
			if already {
				res.What = "already_declined: " + res.What
			}
			return res, err // no connection has rights in this room yet
		}
		already := m.Status == bus.Removed
		if !already {
			m = removed(m, now)
		}
		if now.Level >= 7 {
			m.RemovedBy = a.caller.Name
		}
		res, err := a.putMembership(ctx, m, want)
		res.Already, res.What = already, fmt.Sprintf("%s is removed from room %s", now.NameOf(k), id)
		if already {
			res.What = fmt.Sprintf("already_removed %s from room %s", now.NameOf(k), id)
		}
		return a.swept(ctx, res, err, k)
	})
}

// removed returns a membership as it is after its end.
func removed(m bus.Membership, now access.State) bus.Membership {
	m.Status, m.RemovedAt, m.ExpiresAt, m.Afterwards = bus.Removed, stampOf(now), nil, ""
	return m
}

// A shift is a membership, or a higher role in a room, with an end date. It ends then
// for every service at once and without a write: see bus.Membership.At. EndShift adds
// the proof, as for a removal: it writes the record in its present state, and asks the
// servers for connections that must be closed. A repeated call proves it again. If there
// is another shift by now, it does nothing, and Result.Already is set.
func (s *Store) EndShift(ctx context.Context, e access.EndedShift) (Result, error) {
	return s.retried(ctx, access.MemberKey(e.Room, e.User), func(a *Attempt) (Result, error) {
		now, want := a.memberships(ctx, e.Room, e.User)
		m, rev, ok := now.Membership(e.Room, e.User)
		if !ok || m.ExpiresAt != nil {
			return Result{Already: true, Revision: rev, What: fmt.Sprintf("already_so: %s in room %s", now.NameOf(e.User), e.Room)}, nil
		}
		res, err := a.change(ctx, access.MemberKey(e.Room, e.User), m, want) // also if another key has replaced this one
		err = raced(err)
		res.Already, res.What = !now.EndsShift(e), fmt.Sprintf("the shift of %s in room %s has ended", now.NameOf(e.User), e.Room)
		if m.Status == bus.Declined { // the user never accepted the invitation
			return res, err
		}
		return a.swept(ctx, res, err, e.User)
	})
}
