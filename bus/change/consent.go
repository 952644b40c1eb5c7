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
	// addsByOne limits how often a user who is not an admin may add another user to
	// rooms, or raise that user's role, within addsWithin. Each time may force the
	// other user to reconnect. Removals are not limited.
	addsByOne  = 3
	addsWithin = 10 * time.Minute
)

// asker returns the user who adds somebody to a room and needs that person's consent.
// ok is false for admins, for the holder of the ops seed, and for users who add
// themselves.
func asker(now access.State, c Caller, about bus.UserKey) (by bus.UserKey, ok bool) {
	by, err := bus.ParseUserKey(c.Name)
	if err != nil || by == about {
		return by, false
	}
	u, _, known := now.User(by)
	return by, !known || u.Role != bus.Admin
}

// recentAdds returns the additions that still count for addsByOne.
func recentAdds(adds []bus.MemberAdd, now time.Time) (out []bus.MemberAdd) {
	for _, a := range adds {
		if now.Sub(a.At) < addsWithin {
			out = append(out, a)
		}
	}
	return out
}

// mayAdd refuses a caller who has added the user to rooms too often.
func mayAdd(now access.State, by, k bus.UserKey) error {
	var times []time.Time
	for _, m := range now.MembershipsOf(k) {
		for _, a := range recentAdds(m.Adds, now.Now) {
			if a.By == by {
				times = append(times, a.At)
			}
		}
	}
	if len(times) < addsByOne {
		return nil
	}
	slices.SortFunc(times, time.Time.Compare)
	again := times[len(times)-addsByOne].Add(addsWithin)
	return bus.E(bus.Conflict, "you have added %s to rooms %d times within %.0f minutes, which is the limit: try again at %s UTC",
		now.NameOf(k), len(times), addsWithin.Minutes(), again.UTC().Format(time.TimeOnly))
}

// AcceptRoom makes an invited user a member.
func (s *Store) AcceptRoom(ctx context.Context, id bus.RoomID, k bus.UserKey) (Result, error) {
	return s.retried(ctx, access.MemberKey(id, k), func(a *Attempt) (Result, error) {
		now, want := a.memberships(ctx, id, k)
		m, _, ok := now.Membership(id, k)
		if !ok || m.Status != bus.Invited && m.Status != bus.Present {
			return Result{}, NoRoom(id) // the same answer as for a room that does not exist
		}
		release := a.view.Hold(now.Inviter(m)) // a revoke of who has invited them waits for this decision
		defer release()
		now = a.State()
		if _, why := now.Invitation(m); why != "" {
			return Result{}, bus.E(bus.Conflict, "the invitation to room %s has ended: %s", id, why).
				WithHint("an owner invites you again: unibusctl room add %s %s", id, now.NameOf(k))
		}
		if err := mustBeOpen(now, id); err != nil {
			return Result{}, err
		}
		already := m.Status == bus.Present
		if !already {
			if err := roomForOneMore(now, k); err != nil {
				return Result{}, err
			}
			m.Status, m.AddedAt, m.RemovedAt = bus.Present, a.stamp(), nil
			if m.ExpiresAt == nil {
				m.RemovedBy = ""
			}
		}
		res, err := a.putMembership(ctx, m, want, release)
		res.Already, res.What = already, fmt.Sprintf("%s is %s of room %s", now.NameOf(k), m.Role, id)
		if already {
			res.What = fmt.Sprintf("already_%s %s in room %s", m.Role, now.NameOf(k), id)
		}
		return res, err
	})
}

// SetConsent sets whose rooms, and which rooms, a user joins without being asked.
func (s *Store) SetConsent(ctx context.Context, k bus.UserKey, c bus.Consent) (Result, error) {
	if err := c.Validate(); err != nil {
		return Result{}, err
	}
	return s.alter(ctx, k, "consent_given", func(_ access.State, u *bus.User) (bool, error) {
		if err := changeable(*u); err != nil {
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
