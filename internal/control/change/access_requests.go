package change

import (
	"context"
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

// RequestAccess stores a user's request for temporary access to a room, in the user's own record. It behaves the same
// whether or not the room exists. It grants nothing: an owner approves the request later, through AdmitMember.
func RequestAccess(ctx context.Context, s *Store, userKey bus.UserKey, request bus.AccessRequest) (Result, error) {
	if err := request.Validate(); err != nil {
		return Result{}, err
	}

	// The callback edits the user's record, and returns whether it has changed anything.
	res, err := s.updateUser(ctx, userKey, "asked", func(state access.State, user *record.User) (bool, error) {
		if err := checkUserMutable(*user); err != nil {
			return false, err
		}

		// Expired requests are dropped, so they don't count toward the limit.
		requests := slices.DeleteFunc(slices.Clone(user.Requests()), func(old bus.AccessRequest) bool {
			return state.Now.Sub(old.At) >= record.AccessRequestTTL
		})

		// Date the request. A request is void if it predates a change to the user's access, such as a suspension. So if
		// a node with a faster clock has dated such a change in the future, GrantTimestamp returns that time instead of
		// now.
		request.At = access.GrantTimestamp(state, userKey, "" /* no room */)

		// A client sends its request again if the response is lost. Don't store it twice.
		if len(requests) > 0 && isNeedlessRetry(state, userKey, request, requests[len(requests)-1]) {
			return false, nil
		}

		if len(requests) >= record.MaxAccessRequests {
			return false, bus.E(bus.Conflict, "you have asked for access %d times within %.0f hours, which is the limit: try again at %s",
				len(requests), record.AccessRequestTTL.Hours(), formatExpiry(new(requests[0].At.Add(record.AccessRequestTTL))))
		}

		requests = append(requests, request)
		user.Asks = &requests // Asks stores the user's requests
		return true, nil
	})

	res.What = fmt.Sprintf("requested %s as %s in room %s; an owner has to approve",
		bus.BriefDuration(request.Duration()), request.Role, request.Room)
	return res, err
}

// isNeedlessRetry reports whether request only repeats last, the user's previous request, and so needn't be stored.
func isNeedlessRetry(state access.State, userKey bus.UserKey, request, last bus.AccessRequest) bool {
	request.At = last.At // compare everything but the time
	isRetry := request == last && state.Now.Sub(last.At) < requestRetryWindow

	// Even a retry is stored if it could fare better than the original. That is so if the user has since joined a room,
	// which may qualify them for automatic approval, or if the original has become void.
	return isRetry && !joinedRoomSince(state, userKey, last) && access.IsRequestValid(state, userKey, last)
}

// requestRetryWindow is the time within which an identical access request is treated as a retry of the previous one.
const requestRetryWindow = 30 * time.Second

// joinedRoomSince reports whether user k has joined another room since making request. Such a membership can get a
// request approved automatically, but only a request made after joining.
func joinedRoomSince(state access.State, k bus.UserKey, request bus.AccessRequest) bool {
	userAccess, _ := state.Access(k) // nil after an error
	return userAccess != nil && slices.ContainsFunc(userAccess.Rooms, func(g access.Grant) bool {
		m, _, _ := state.Membership(g.Room, k)
		return g.Room != request.Room && m.AddedAt.After(request.At)
	})
}

// DenyAccess denies a user's request for access to a room. The user is not notified, because that would reveal that
// the room exists.
func DenyAccess(ctx context.Context, s *Store, id bus.RoomID, userKey bus.UserKey) (Result, error) {
	// "refused" only labels the result. The request is marked, and stays in the user's list of requests (Asks).
	res, err := s.updateUser(ctx, userKey, "refused", func(_ access.State, u *record.User) (changed bool, err error) {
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

	res.What = fmt.Sprintf("closed the request of %s for room %s", s.State().NameOf(userKey), id)
	return res, err
}

// withGrantTo handles a request to set a room's GrantTo, which names another room whose members have their access
// requests approved automatically. newRoom is a copy of oldRoom with the requested value. withGrantTo checks that the
// caller may set that value, and returns newRoom with the caller recorded as the setting's author.
func withGrantTo(state access.State, caller Caller, oldRoom, newRoom bus.Room) (bus.Room, error) {
	// If the caller merely repeats their own setting, keep the author and time that newRoom has copied from oldRoom.
	if roomInEffect, _, _ := access.GrantTo(state, oldRoom); roomInEffect == newRoom.GrantTo && // the setting hasn't become void
		oldRoom.GrantTo == newRoom.GrantTo && // the value is the same
		oldRoom.GrantToBy == caller.Name { // and so is the author
		return newRoom, nil
	}

	if err := checkGrantTo(state, caller, newRoom.ID, newRoom.GrantTo); err != nil {
		return newRoom, err
	}

	// Record who made the setting and when, because it stays valid only while that user remains an owner or admin.
	newRoom.GrantToBy = ""
	newRoom.GrantToAt = nil
	if newRoom.GrantTo != "" {
		newRoom.GrantToBy = caller.Name
		newRoom.GrantToAt = new(access.GrantTimestamp(state, caller.Key, newRoom.ID))
	}
	return newRoom, nil
}

// checkGrantTo returns an error unless caller may let the members of trustedRoom join the room roomID without approval.
// An empty trustedRoom turns that setting off, which needs no check.
func checkGrantTo(state access.State, caller Caller, roomID, trustedRoom bus.RoomID) error {
	if trustedRoom == "" {
		return nil
	}

	// The setting hands out access for ever (the Delegation has no Until), so the caller must be an owner or admin
	// whose own access doesn't expire. Control asks for the strictest check, because the setting could be a back door:
	// a caller who is later removed from the room could get back in through trustedRoom.
	if err := access.MayDelegate(state, caller.Name, access.Delegation{Room: roomID, Control: true}); err != nil {
		return err
	}

	// A regular user must be in trustedRoom, so that the setting can't be used to discover rooms. Admins and operators
	// (who have no key) needn't be.
	callerUser, _, _ := state.User(caller.Key)
	trustedMembership, _, _ := state.Membership(trustedRoom, caller.Key)
	if caller.Key != (bus.UserKey{}) && callerUser.Role != bus.Admin && trustedMembership.Status != bus.Present {
		return RoomNotFoundError(trustedRoom)
	}

	if trustedRoom == roomID {
		return bus.E(bus.Invalid, "room %s cannot grant access to its own members", roomID)
	}
	return requireActiveRoom(state, trustedRoom)
}

// limitGrantToRequest checks a grant that approves the user's pending access request. It returns the grant with that
// request attached, and shortened to the requested duration. It returns an error if the grant's role is higher than
// requested.
func limitGrantToRequest(state access.State, grant grantCommand) (grantCommand, error) {
	approver, _ := bus.ParseUserKey(grant.caller.Name) // the zero key for an operator

	// trustedRoom is set if the request is approved automatically, because the requester is a member of that room.
	requested, trustedRoom, requestedAt, err := access.GrantForRequest(state, grant.room, grant.user, approver)
	if err != nil {
		return grant, err
	}
	if grant.Role.Rank() > requested.Role.Rank() {
		return grant, bus.E(bus.Conflict, "can't approve a higher role: %s only requested the %s role",
			state.NameOf(grant.user), requested.Role).
			WithHint("unibusctl room requests %s", grant.room)
	}

	grant.ExpiresAt = earlier(grant.ExpiresAt, requested.ExpiresAt)
	grant.request = approvedRequest{at: requestedAt, trustedRoom: trustedRoom}
	return grant, nil
}
