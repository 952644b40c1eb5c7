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

const (
	// maxAddsPerCaller limits how often a user who is not an admin may add another user to rooms, or raise that user's
	// role, within addLimitWindow. Each time may force the other user to reconnect. Removals are not limited.
	maxAddsPerCaller = 3
	addLimitWindow   = 10 * time.Minute
)

// callerNeedingConsent returns the key of the caller c, and reports whether c needs the consent of target to add them
// to a room. Admins, operators with the ops seed (who have no user key), and users who add themselves need none.
func callerNeedingConsent(state access.State, c Caller, target bus.UserKey) (callerKey bus.UserKey, needsConsent bool) {
	callerKey, err := bus.ParseUserKey(c.Name)
	if err != nil || callerKey == target {
		return callerKey, false
	}
	u, _, known := state.User(callerKey)
	return callerKey, !known || u.Role != bus.Admin
}

// recentAdds returns the entries of adds that are within addLimitWindow of now, and so apply to the rate limit.
func recentAdds(adds []record.MemberAdd, now time.Time) (out []record.MemberAdd) {
	for _, a := range adds {
		if now.Sub(a.At) < addLimitWindow {
			out = append(out, a)
		}
	}
	return out
}

// checkAddRateLimit returns an error if adder has already added the user to rooms maxAddsPerCaller times within
// addLimitWindow.
func checkAddRateLimit(state access.State, adder, userKey bus.UserKey) error {
	var addTimes []time.Time
	for _, m := range state.MembershipsOf(userKey) {
		for _, a := range recentAdds(m.Adds, state.Now) {
			if a.By == adder {
				addTimes = append(addTimes, a.At)
			}
		}
	}

	if len(addTimes) < maxAddsPerCaller {
		return nil
	}

	// The caller is below the limit again once this add has left the window.
	slices.SortFunc(addTimes, time.Time.Compare)
	retryAt := addTimes[len(addTimes)-maxAddsPerCaller].Add(addLimitWindow)
	return bus.E(bus.Conflict, "you have added %s to rooms %d times within %.0f minutes, which is the limit: try again at %s UTC",
		state.NameOf(userKey), len(addTimes), addLimitWindow.Minutes(), retryAt.UTC().Format(time.TimeOnly))
}

// AcceptRoom accepts a user's invitation to room id, which makes the user a member. If the user is a member already, it
// sets Result.Already.
func (s *Store) AcceptRoom(ctx context.Context, id bus.RoomID, userKey bus.UserKey) (Result, error) {
	return s.withRetry(ctx, access.MemberKey(id, userKey), func(a *Attempt) (Result, error) {
		state, cond := a.beginMembershipWrite(ctx, id, userKey)
		membership, _, ok := state.Membership(id, userKey)
		if !ok || (membership.Status != bus.Invited && membership.Status != bus.Present) {
			return Result{}, RoomNotFoundError(id) // the same answer as for a room that does not exist
		}

		// Make any revocation of the inviter wait for this decision. The state must be read again once the hold is in
		// place.
		releaseInviter := a.view.Hold(state.Inviter(membership))
		defer releaseInviter()
		state = a.State()
		if _, reason := state.Invitation(membership); reason != "" {
			return Result{}, bus.E(bus.Conflict, "the invitation to room %s is no longer valid: %s", id, reason).
				WithHint("ask a room owner to invite you again: unibusctl room add %s %s %s",
					id, state.NameOf(userKey), roleFlags(membership.Role, membership.ExpiresAt))
		}
		if err := requireActiveRoom(state, id); err != nil {
			return Result{}, err
		}

		isAlreadyMember := membership.Status == bus.Present
		if !isAlreadyMember {
			if err := checkRoomLimit(state, userKey); err != nil {
				return Result{}, err
			}
			membership = transitionsBy(a.caller, state).Accept(membership)
		}

		res, err := a.putMembership(ctx, membership, cond, releaseInviter)
		res.Already = isAlreadyMember
		res.What = fmt.Sprintf("%s is now %s in room %s", state.NameOf(userKey), membership.Role, id)
		if isAlreadyMember {
			res.What = fmt.Sprintf("already_%s: %s is already %[1]s in room %[3]s", membership.Role, state.NameOf(userKey), id)
		}
		return res, err
	})
}

// SetConsent sets the users and rooms whose invitations user k accepts automatically.
func (s *Store) SetConsent(ctx context.Context, k bus.UserKey, consent bus.Consent) (Result, error) {
	if err := consent.Validate(); err != nil {
		return Result{}, err
	}

	return s.updateUser(ctx, k, "consent_given", func(_ access.State, u *record.User) (bool, error) { // "consent_given" only labels the result
		if err := checkUserMutable(*u); err != nil {
			return false, err
		}

		var oldConsent bus.Consent
		if u.Consent != nil {
			oldConsent = *u.Consent
		}
		u.Consent = &consent
		if consent.Empty() {
			u.Consent = nil
		}
		return !slices.Equal(oldConsent.Users, consent.Users) || !slices.Equal(oldConsent.Rooms, consent.Rooms), nil
	})
}
