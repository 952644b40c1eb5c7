package change

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/internal/transition"
	"unibus.internal/bus/stream"
)

// An import writes each record from another system only once, in its final state. So a user who is revoked there is
// never active here. It rejects every key and ID that this cluster has ever known, so that no revoked user or archived
// room comes back.

// ImportedUser describes a user to import from another system.
type ImportedUser struct {
	Key       bus.UserKey
	Handle    bus.Handle
	Role      bus.Role
	Status    bus.Status
	ExpiresAt *time.Time // nil: never
}

// ImportUser registers an imported user with the given role, status and expiry. It applies the same rules, and writes in the
// same order, as AddUser. The first admin must already exist, because Bootstrap fails once there is any user.
func (s *Store) ImportUser(ctx context.Context, i ImportedUser) (Result, error) {
	if i.ExpiresAt != nil && (!i.ExpiresAt.After(s.core.now()) || i.ExpiresAt.UTC().Year() > 9999) {
		return Result{}, bus.E(bus.Invalid, "an expiry is in the future and before the year 10000; %s is not",
			i.ExpiresAt.UTC().Format(time.RFC3339))
	}
	res, err := s.register(ctx, func(a *Attempt) (bus.User, error) {
		if a.State().LastUserSequence() == 0 {
			return bus.User{}, bus.E(bus.Conflict, "there is no first admin yet").
				WithHint("unibusctl --direct bootstrap --handle NAME --sign-pub KEY")
		}
		u := a.newUser(i.Key, i.Handle, i.Role)
		u.Status = i.Status
		u.ExpiresAt = truncateTime(i.ExpiresAt)
		if i.Status == bus.Revoked {
			u.RevokedAt = &u.CreatedAt
		}
		return u, u.Validate()
	}, i.Key, i.Handle, false)
	res.What = fmt.Sprintf("registered %s as %s, %s, %s", i.Key, i.Handle, i.Role, i.Status)
	return res, err
}

// RefusedHandles returns the handles in wanted that ImportUser would reject, each with its error. It reads all handle
// reservations in one pass, because an import file has thousands of users.
func (s *Store) RefusedHandles(ctx context.Context, wanted map[bus.Handle]bus.UserKey) (map[bus.Handle]error, error) {
	const readTimeout = 30 * time.Second // for all reservations
	rctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	a := s.newAttempt()
	defer a.End()
	refused := map[bus.Handle]error{}
	for r, err := range a.listReservations(rctx) {
		if err != nil {
			return nil, err
		}
		if k, is := wanted[r.Handle]; is {
			if err := a.checkReservation(ctx, handleClaim{handle: r.Handle, key: k}, r); err != nil {
				refused[r.Handle] = err
			}
		}
	}
	return refused, nil
}

// ImportedRoom describes a room to import from another system. Creator is only recorded, and gets no access to the room.
type ImportedRoom struct {
	ID       bus.RoomID
	Creator  bus.UserKey
	Archived bool
	bus.RoomOptions
}

// ImportRoom creates an imported room, without members. For an archived room it only writes a record that prevents reuse of
// the ID.
func (s *Store) ImportRoom(ctx context.Context, i ImportedRoom) (Result, error) {
	description, err := bus.ParseDescription(i.Description)
	if err != nil {
		return Result{}, err
	}
	return s.withRetry(ctx, string(i.ID), func(a *Attempt) (Result, error) {
		state := a.State()
		if r, _, ok := state.Room(i.ID); ok {
			return Result{}, roomExistsError(r)
		}
		if _, _, ok := state.User(i.Creator); !ok {
			return Result{}, state.UserNotFoundError(i.Creator)
		}
		if err := checkRestrictQueuesLevel(state, i.RestrictQueues); err != nil {
			return Result{}, err
		}
		r := bus.Room{
			V: bus.RoomVersion, ID: i.ID, Status: bus.RoomActive, Durable: i.Durable, Encrypted: i.Encrypted,
			Description: description, Creator: i.Creator, CreatedAt: *timestampOf(state),
			Begun:          i.Begun && state.Level >= stream.Level7,
			RestrictQueues: i.RestrictQueues,
		}
		if i.Archived {
			r.Status = bus.RoomArchived
			r.ArchivedAt = timestampOf(state)
			r.Purged = i.Durable // an imported room has no messages, and needs no stream
		}
		if err := r.Validate(); err != nil {
			return Result{}, err
		}
		res, err := a.writeNewRoom(ctx, r)
		res.What = fmt.Sprintf("room %s, %s", i.ID, r.Status)
		return res, err
	})
}

// ImportMember adds a user to a room of which the user was never a member. It does not restore a membership that was
// removed here: that takes an explicit SetMember.
func (s *Store) ImportMember(ctx context.Context, id bus.RoomID, k bus.UserKey, role bus.RoomRole) (Result, error) {
	return s.withRetry(ctx, access.MemberKey(id, k), func(a *Attempt) (Result, error) {
		state, cond := a.beginMembershipWrite(ctx, id, k)
		if err := cmp.Or(requireActiveRoom(state, id), requireActiveUser(state, k),
			state.Unreadable(access.MemberKey(id, k))); err != nil {
			return Result{}, err
		}
		if m, _, ok := state.Membership(id, k); ok {
			return Result{}, bus.E(bus.Conflict, "%s is or was a member of room %s already: %s, %s", state.NameOf(k), id,
				m.Role, m.Status).
				WithHint("unibusctl room members %s --all", id)
		}
		g := grantCommand{MemberGrant: bus.MemberGrant{Role: role}, caller: a.caller, room: id, user: k}
		former := transition.Current(state, id, k) // has the limits of a former key
		m := changeBy(a.caller, state).Add(former, role, nil)
		if err := cmp.Or(checkGrantedTopics(state, g, former, m), checkWidening(state, g, former, m), checkRoomLimit(state, k)); err != nil {
			return Result{}, err
		}
		res, err := a.putMembership(ctx, m, cond)
		res.What = fmt.Sprintf("%s is %s of room %s%s", state.NameOf(k), role, id, formatTopics(m))
		return res, err
	})
}
