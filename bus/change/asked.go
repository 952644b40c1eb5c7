package change

import (
	"context"
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
)

// AskForAccess notes that a user wants to be in a room for a time. It takes the same way whether
// there is such a room or not, and changes nobody's access: see AdmitMember with
// bus.MemberGrant.Asked.
func AskForAccess(ctx context.Context, s *Store, k bus.UserKey, r bus.AccessRequest) (Result, error) {
	if err := r.Validate(); err != nil {
		return Result{}, err
	}
	res, err := s.alter(ctx, k, "asked", func(now access.State, u *bus.User) (bool, error) {
		if err := requireLevel(now, stream.Level7, "requests for access need"); err != nil {
			return false, err
		}
		if err := changeable(*u); err != nil {
			return false, err
		}
		asks := slices.DeleteFunc(slices.Clone(u.Requests()), func(old bus.AccessRequest) bool { return now.Now.Sub(old.At) >= bus.AccessRequestLasts })
		if r.At = access.MadeAt(now, k, ""); len(asks) > 0 {
			last := asks[len(asks)-1]
			if again := r; now.Now.Sub(last.At) < askedAgain && !joinedSince(now, k, last) && access.RequestStands(now, k, last) { // the answer was lost
				if again.At = last.At; again == last {
					return false, nil
				}
			}
		}
		if len(asks) >= bus.MaxAccessRequests {
			return false, bus.E(bus.Conflict, "you have asked for access %d times within %.0f hours, which is the limit: again at %s",
				len(asks), bus.AccessRequestLasts.Hours(), spelled(new(asks[0].At.Add(bus.AccessRequestLasts))))
		}
		asks = append(asks, r)
		u.Asks = &asks
		return true, nil
	})
	res.What = fmt.Sprintf("asked to be %s of room %s for %s, once an owner agrees", r.Role, r.Room, bus.BriefDuration(r.For()))
	return res, err
}

// askedAgain is how long the same request counts as a repeated one.
const askedAgain = 30 * time.Second

// joinedSince reports whether a user has come into another room since a request. That room may
// let them in, but only for a later request.
func joinedSince(now access.State, k bus.UserKey, r bus.AccessRequest) bool {
	a, _ := now.Access(k) // nil after an error
	return a != nil && slices.ContainsFunc(a.Rooms, func(g access.Grant) bool {
		m, _, _ := now.Membership(g.Room, k)
		return g.Room != r.Room && m.AddedAt.After(r.At)
	})
}

// RefuseAccess ends a user's request for access to a room. They do not learn it, because then
// they would know that there is such a room.
func RefuseAccess(ctx context.Context, s *Store, id bus.RoomID, k bus.UserKey) (Result, error) {
	res, err := s.alter(ctx, k, "refused", func(_ access.State, u *bus.User) (changed bool, err error) {
		asks := slices.Clone(u.Requests())
		for i := range asks {
			if r := &asks[i]; r.Room == id {
				changed, r.Refused = changed || !r.Refused, true
			}
		}
		if changed {
			u.Asks = &asks
		}
		return changed, nil
	})
	res.What = fmt.Sprintf("%s waits no more for access to room %s", s.State().NameOf(k), id)
	return res, err
}

// withGrantTo returns a room whose GrantTo the caller has just set, with who answers for it from now on.
func withGrantTo(state access.State, c Caller, was, r bus.Room) (bus.Room, error) {
	if valid, _, _ := access.GrantTo(state, was); valid == r.GrantTo && was.GrantTo == r.GrantTo && was.GrantToBy == c.Name {
		return r, nil
	}
	if err := mayTrust(state, c, r.ID, r.GrantTo); err != nil {
		return r, err
	}
	r.GrantToBy, r.GrantToAt = "", nil
	if r.GrantTo != "" && state.Level >= stream.Level8 {
		r.GrantToBy, r.GrantToAt = c.Name, new(access.MadeAt(state, c.Key, r.ID))
	}
	return r, nil
}

// mayTrust refuses a room whose members would need no answer, unless the caller is in it:
// nobody learns in this way which rooms there are. The setting has no end, so the caller's right
// must have none.
func mayTrust(now access.State, c Caller, id, trusted bus.RoomID) error {
	if trusted == "" {
		return nil
	}
	if err := requireLevel(now, stream.Level7, "a room that lets the members of another one in needs"); err != nil {
		return err
	}
	if err := access.MayDelegate(now, c.Name, access.Delegation{Room: id, Control: true}); err != nil {
		return err
	}
	u, _, _ := now.User(c.Key)
	m, _, _ := now.Membership(trusted, c.Key)
	if c.Key != (bus.UserKey{}) && u.Role != bus.Admin && m.Status != bus.Present {
		return NoRoom(trusted)
	}
	if trusted == id {
		return bus.E(bus.Invalid, "the members of room %s are in it already", id)
	}
	return mustBeOpen(now, trusted)
}

// answer reduces a grant to what a user has asked for, and notes that in their new membership.
func answer(now access.State, by bus.UserKey, g *bus.MemberGrant, m *bus.Membership) error {
	most, through, at, err := access.AskedFor(now, m.Room, m.User, by)
	if err != nil {
		return err
	}
	if g.Role.Rank() > most.Role.Rank() {
		return bus.E(bus.Conflict, "%s has asked to be %s only", now.NameOf(m.User), most.Role).WithHint("unibusctl room requests %s", m.Room)
	}
	if g.ExpiresAt.After(*most.ExpiresAt) {
		g.ExpiresAt = most.ExpiresAt
	}
	m.Answers, m.Through = &at, through
	return nil
}

// outlives reports whether a membership gives at least as much as a grant, and longer.
func outlives(m bus.Membership, g bus.MemberGrant) bool {
	return m.Through == "" && m.Role.Rank() >= g.Role.Rank() && m.ExpiresAt != nil && m.ExpiresAt.After(*g.ExpiresAt)
}
