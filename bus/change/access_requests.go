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

// RequestAccess records user k's request for temporary access to a room. It behaves the same whether or not the room exists.
// It grants nothing: a request is approved by calling AdmitMember with bus.MemberGrant.Asked set.
func RequestAccess(ctx context.Context, s *Store, k bus.UserKey, r bus.AccessRequest) (Result, error) {
	if err := r.Validate(); err != nil {
		return Result{}, err
	}
	res, err := s.updateUser(ctx, k, "asked", func(state access.State, u *bus.User) (bool, error) {
		if err := requireLevel(state, stream.Level7, "requests for access need"); err != nil {
			return false, err
		}
		if err := checkUserMutable(*u); err != nil {
			return false, err
		}
		requests := slices.DeleteFunc(slices.Clone(u.Requests()), func(old bus.AccessRequest) bool {
			return state.Now.Sub(old.At) >= bus.AccessRequestTTL
		})
		r.At = access.GrantTimestamp(state, k, "")
		if len(requests) > 0 {
			last := requests[len(requests)-1]
			repeated := r
			repeated.At = last.At
			isRetry := repeated == last && state.Now.Sub(last.At) < requestRetryWindow // a client repeats its request after a lost response
			if isRetry && !joinedRoomSince(state, k, last) && access.IsRequestValid(state, k, last) {
				return false, nil
			}
		}
		if len(requests) >= bus.MaxAccessRequests {
			return false, bus.E(bus.Conflict, "you have asked for access %d times within %.0f hours, which is the limit: try again at %s",
				len(requests), bus.AccessRequestTTL.Hours(), formatExpiry(new(requests[0].At.Add(bus.AccessRequestTTL))))
		}
		requests = append(requests, r)
		u.Asks = &requests
		return true, nil
	})
	res.What = fmt.Sprintf("asked to be %s of room %s for %s, once an owner agrees", r.Role, r.Room,
		bus.BriefDuration(r.Duration()))
	return res, err
}

// requestRetryWindow is the time within which an identical access request is treated as a retry of the previous one.
const requestRetryWindow = 30 * time.Second

// joinedRoomSince reports whether user k has joined another room since making the access request r. Such a membership can get
// a request approved automatically, but only a request made after joining.
func joinedRoomSince(state access.State, k bus.UserKey, r bus.AccessRequest) bool {
	a, _ := state.Access(k) // nil after an error
	return a != nil && slices.ContainsFunc(a.Rooms, func(g access.Grant) bool {
		m, _, _ := state.Membership(g.Room, k)
		return g.Room != r.Room && m.AddedAt.After(r.At)
	})
}

// DenyAccess denies a user's request for access to a room. The user is not notified, because that would reveal that
// the room exists.
func DenyAccess(ctx context.Context, s *Store, id bus.RoomID, k bus.UserKey) (Result, error) {
	res, err := s.updateUser(ctx, k, "refused", func(_ access.State, u *bus.User) (changed bool, err error) {
		requests := slices.Clone(u.Requests())
		for i := range requests {
			if r := &requests[i]; r.Room == id {
				changed = changed || !r.Refused
				r.Refused = true
			}
		}
		if changed {
			u.Asks = &requests
		}
		return changed, nil
	})
	res.What = fmt.Sprintf("%s waits no more for access to room %s", s.State().NameOf(k), id)
	return res, err
}

// withGrantTo validates r.GrantTo, the room whose members' access requests are approved automatically. It returns r with the
// caller recorded as the user responsible for that setting.
func withGrantTo(state access.State, c Caller, oldRoom, r bus.Room) (bus.Room, error) {
	if valid, _, _ := access.GrantTo(state, oldRoom); valid == r.GrantTo && oldRoom.GrantTo == r.GrantTo &&
		oldRoom.GrantToBy == c.Name {
		return r, nil
	}
	if err := checkGrantTo(state, c, r.ID, r.GrantTo); err != nil {
		return r, err
	}
	r.GrantToBy = ""
	r.GrantToAt = nil
	if r.GrantTo != "" && state.Level >= stream.Level8 {
		r.GrantToBy = c.Name
		r.GrantToAt = new(access.GrantTimestamp(state, c.Key, r.ID))
	}
	return r, nil
}

// checkGrantTo checks that the caller may let the members of the room trusted join the room id without approval. The
// caller must be in trusted, so that the setting cannot be used to discover rooms. The setting does not expire, so the
// caller's own right must be permanent.
func checkGrantTo(state access.State, c Caller, id, trusted bus.RoomID) error {
	if trusted == "" {
		return nil
	}
	if err := requireLevel(state, stream.Level7, "a room that lets the members of another one in needs"); err != nil {
		return err
	}
	if err := access.MayDelegate(state, c.Name, access.Delegation{Room: id, Control: true}); err != nil {
		return err
	}
	u, _, _ := state.User(c.Key)
	m, _, _ := state.Membership(trusted, c.Key)
	if c.Key != (bus.UserKey{}) && u.Role != bus.Admin && m.Status != bus.Present {
		return RoomNotFoundError(trusted)
	}
	if trusted == id {
		return bus.E(bus.Invalid, "room %s cannot grant access to its own members", id)
	}
	return requireActiveRoom(state, trusted)
}

// limitGrantToRequest checks g against the user's pending access request. It returns g with that request, and shortened to the
// requested duration. It returns an error if g's role is higher than requested.
func limitGrantToRequest(state access.State, g grantCommand) (grantCommand, error) {
	by, _ := bus.ParseUserKey(g.caller.Name) // the zero key for an operator
	requested, through, at, err := access.GrantForRequest(state, g.room, g.user, by)
	if err != nil {
		return g, err
	}
	if g.Role.Rank() > requested.Role.Rank() {
		return g, bus.E(bus.Conflict, "can't approve a higher role: %s only requested the %s role", state.NameOf(g.user), requested.Role).
			WithHint("unibusctl room requests %s", g.room)
	}
	g.ExpiresAt = earlier(g.ExpiresAt, requested.ExpiresAt)
	g.request = approvedRequest{at: at, through: through}
	return g, nil
}
