package change

import (
	"context"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/control/transition"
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
func (s *Store) ImportUser(ctx context.Context, imported ImportedUser) (Result, error) {
	if imported.ExpiresAt != nil && (!imported.ExpiresAt.After(s.core.now()) || imported.ExpiresAt.UTC().Year() > 9999) {
		return Result{}, bus.E(bus.Invalid, "an expiry is in the future and before the year 10000; %s is not",
			imported.ExpiresAt.UTC().Format(time.RFC3339))
	}

	res, err := s.register(ctx, func(a *Attempt) (record.User, error) {
		if a.State().LastUserSequence() == 0 {
			return record.User{}, bus.E(bus.Conflict, "there is no first admin yet").
				WithHint("unibusctl --direct bootstrap --handle NAME --sign-pub KEY")
		}

		user := a.newUser(imported.Key, imported.Handle, imported.Role)
		user.Status = imported.Status
		user.ExpiresAt = truncateTime(imported.ExpiresAt)
		if imported.Status == bus.Revoked {
			user.RevokedAt = &user.CreatedAt
		}
		return user, user.Validate()
	}, imported.Key, imported.Handle, false /* invited */)
	res.What = fmt.Sprintf("registered %s as %s, %s, %s", imported.Key, imported.Handle, imported.Role, imported.Status)
	return res, err
}

// RefusedHandles returns the usernames in wanted that ImportUser would reject, each with its error. wanted maps each
// name to the key that wants it. It reads all reservations in one pass, because an import file has thousands of users.
func (s *Store) RefusedHandles(ctx context.Context, wanted map[bus.Handle]bus.UserKey) (map[bus.Handle]error, error) {
	const readTimeout = 30 * time.Second // for all reservations
	readCtx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	a := s.newAttempt()
	defer a.End()

	rejected := map[bus.Handle]error{}
	for reservation, err := range a.listReservations(readCtx) {
		if err != nil {
			return nil, err
		}
		if key, isWanted := wanted[reservation.Handle]; isWanted {
			if err := a.checkReservation(ctx, handleClaim{handle: reservation.Handle, key: key}, reservation); err != nil {
				rejected[reservation.Handle] = err
			}
		}
	}
	return rejected, nil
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
func (s *Store) ImportRoom(ctx context.Context, imported ImportedRoom) (Result, error) {
	description, err := bus.ParseDescription(imported.Description)
	if err != nil {
		return Result{}, err
	}

	return s.withRetry(ctx, string(imported.ID), func(a *Attempt) (Result, error) {
		state := a.State()
		if existing, _, ok := state.Room(imported.ID); ok {
			return Result{}, roomExistsError(existing)
		}
		if _, _, ok := state.User(imported.Creator); !ok {
			return Result{}, state.UserNotFoundError(imported.Creator)
		}

		room := bus.Room{
			V: bus.RoomVersion, ID: imported.ID, Status: bus.RoomActive, Durable: imported.Durable, Encrypted: imported.Encrypted,
			Description: description, Creator: imported.Creator, CreatedAt: *timestampOf(state),
			// Begun says that the room's stream already exists.
			Begun:          imported.Begun,
			RestrictQueues: !imported.OpenQueues,
		}
		if imported.Archived {
			room.Status = bus.RoomArchived
			room.ArchivedAt = timestampOf(state)
			room.Purged = imported.Durable // an imported room has no messages, and needs no stream
		}
		if err := room.Validate(); err != nil {
			return Result{}, err
		}

		res, err := a.writeNewRoom(ctx, room)
		res.What = fmt.Sprintf("room %s, %s", imported.ID, room.Status)
		return res, err
	})
}

// ImportMember adds a user to a room of which the user was never a member. It does not restore a membership that was
// removed here: that takes an explicit SetMember.
func (s *Store) ImportMember(ctx context.Context, id bus.RoomID, userKey bus.UserKey, role bus.RoomRole) (Result, error) {
	return s.withRetry(ctx, access.MemberKey(id, userKey), func(a *Attempt) (Result, error) {
		state, cond := a.beginMembershipWrite(ctx, id, userKey)
		if err := requireActiveRoom(state, id); err != nil {
			return Result{}, err
		}
		if err := requireUserCanJoinRooms(state, userKey); err != nil {
			return Result{}, err
		}
		if err := state.Unreadable(access.MemberKey(id, userKey)); err != nil {
			return Result{}, err
		}
		if existing, _, ok := state.Membership(id, userKey); ok {
			return Result{}, bus.E(bus.Conflict, "%s is or was a member of room %s already: %s, %s", state.NameOf(userKey), id,
				existing.Role, existing.Status).
				WithHint("unibusctl room members %s --all", id)
		}

		// Build the membership. It doesn't start from nothing, because any topic limits that the user had in this room
		// under a former key carry over.
		grant := grantCommand{Role: role, caller: a.caller, room: id, user: userKey}
		startingPoint := transition.Current(state, id, userKey)
		membership := transitionsBy(a.caller, state).Add(startingPoint, role, nil /* no expiry */)

		// Check it like any other grant: the topics must be acceptable, the caller must be entitled to give this role
		// permanently, and the user must have room for another membership.
		if err := checkGrantedTopics(state, grant, startingPoint, membership); err != nil {
			return Result{}, err
		}
		if err := checkMayGrantIncrease(state, grant, startingPoint, membership); err != nil {
			return Result{}, err
		}
		if err := checkRoomLimit(state, userKey); err != nil {
			return Result{}, err
		}

		res, err := a.putMembership(ctx, membership, cond)
		res.What = fmt.Sprintf("%s is now %s in room %s%s", state.NameOf(userKey), role, id, formatTopics(membership))
		return res, err
	})
}
