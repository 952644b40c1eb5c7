package change

import (
	"context"
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
)

const (
	// maxAddsPerCaller limits how often a user who is not an admin may add another user to rooms, or raise that user's
	// role, within addLimitWindow. Each time may force the other user to reconnect. Removals are not limited.
	maxAddsPerCaller = 3
	addLimitWindow   = 10 * time.Minute
)

// callerNeedingConsent returns the key of the caller c, and reports whether c needs the consent of target to add them to a
// room. Admins, operators with the ops seed, and users who add themselves need none.
func callerNeedingConsent(state access.State, c Caller, target bus.UserKey) (by bus.UserKey, ok bool) {
	by, err := bus.ParseUserKey(c.Name)
	if err != nil || by == target {
		return by, false
	}
	u, _, known := state.User(by)
	return by, !known || u.Role != bus.Admin
}

// recentAdds returns the entries of adds that are within addLimitWindow of now, and so apply to the rate limit.
func recentAdds(adds []bus.MemberAdd, now time.Time) (out []bus.MemberAdd) {
	for _, a := range adds {
		if now.Sub(a.At) < addLimitWindow {
			out = append(out, a)
		}
	}
	return out
}

// checkAddRateLimit returns an error if by has already added user k to rooms maxAddsPerCaller times within addLimitWindow.
func checkAddRateLimit(state access.State, by, k bus.UserKey) error {
	var times []time.Time
	for _, m := range state.MembershipsOf(k) {
		for _, a := range recentAdds(m.Adds, state.Now) {
			if a.By == by {
				times = append(times, a.At)
			}
		}
	}
	if len(times) < maxAddsPerCaller {
		return nil
	}
	slices.SortFunc(times, time.Time.Compare)
	retryAt := times[len(times)-maxAddsPerCaller].Add(addLimitWindow)
	return bus.E(bus.Conflict, "you have added %s to rooms %d times within %.0f minutes, which is the limit: try again at %s UTC",
		state.NameOf(k), len(times), addLimitWindow.Minutes(), retryAt.UTC().Format(time.TimeOnly))
}

// AcceptRoom accepts user k's invitation to room id, which makes the user a member.
func (s *Store) AcceptRoom(ctx context.Context, id bus.RoomID, k bus.UserKey) (Result, error) {
	return s.withRetry(ctx, access.MemberKey(id, k), func(a *Attempt) (Result, error) {
		state, cond := a.beginMembershipWrite(ctx, id, k)
		m, _, ok := state.Membership(id, k)
		if !ok || (m.Status != bus.Invited && m.Status != bus.Present) {
			return Result{}, RoomNotFoundError(id) // the same answer as for a room that does not exist
		}
		release := a.view.Hold(state.Inviter(m)) // a revoke of the inviter waits for this decision
		defer release()
		state = a.State()
		if _, reason := state.Invitation(m); reason != "" {
			return Result{}, bus.E(bus.Conflict, "the invitation to room %s is no longer valid: %s", id, reason).
				WithHint("ask a room owner to invite you again: unibusctl room add %s %s", id, state.NameOf(k))
		}
		if err := requireActiveRoom(state, id); err != nil {
			return Result{}, err
		}
		already := m.Status == bus.Present
		if !already {
			if err := checkRoomLimit(state, k); err != nil {
				return Result{}, err
			}
			m = changeBy(a.caller, state).Accept(m)
		}
		res, err := a.putMembership(ctx, m, cond, release)
		res.Already = already
		res.What = fmt.Sprintf("%s is %s of room %s", state.NameOf(k), m.Role, id)
		if already {
			res.What = fmt.Sprintf("already_%s %s in room %s", m.Role, state.NameOf(k), id)
		}
		return res, err
	})
}

// SetConsent sets the users and rooms whose invitations a user accepts automatically.
func (s *Store) SetConsent(ctx context.Context, k bus.UserKey, c bus.Consent) (Result, error) {
	if err := c.Validate(); err != nil {
		return Result{}, err
	}
	return s.updateUser(ctx, k, "consent_given", func(_ access.State, u *bus.User) (bool, error) {
		if err := checkUserMutable(*u); err != nil {
			return false, err
		}
		var was bus.Consent
		if u.Consent != nil {
			was = *u.Consent
		}
		u.Consent = &c
		if c.Empty() {
			u.Consent = nil
		}
		return !slices.Equal(was.Users, c.Users) || !slices.Equal(was.Rooms, c.Rooms), nil
	})
}
