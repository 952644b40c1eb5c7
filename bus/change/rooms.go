package change

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
)

// CreateRoom creates a room with its first owner. It first writes the room record, which grants no access, on condition that
// the ID was never used. Then it writes the owner's membership. If it is interrupted in between, the room has no members, and
// repeating the call completes it.
func (s *Store) CreateRoom(ctx context.Context, id bus.RoomID, owner bus.UserKey, o bus.RoomOptions) (Result, error) {
	if err := o.Validate(); err != nil {
		return Result{}, err
	}
	return s.withRetry(ctx, string(id), func(a *Attempt) (Result, error) {
		state := a.State()
		if err := cmp.Or(a.checkRoomOwner(state, owner), checkRetentionLevel(state, o.Retention),
			checkRestrictQueuesLevel(state, o.RestrictQueues)); err != nil {
			return Result{}, err
		}
		if r, _, ok := state.Room(id); ok {
			same := r.Settings() == o.Settings()
			if !same || r.Creator != owner || len(state.Members(id)) > 0 || r.Status != bus.RoomActive {
				return Result{}, roomExistsError(r)
			}
		} else if _, err := a.writeNewRoom(ctx, bus.Room{
			V: bus.RoomVersion, ID: id, Status: bus.RoomActive, Durable: o.Durable, Encrypted: o.Encrypted,
			Description: o.Description, Creator: owner, CreatedAt: a.timestamp(), Retention: o.Retention,
			Begun:          o.Begun && state.Level >= stream.Level7,
			RestrictQueues: o.RestrictQueues,
		}); err != nil {
			return Result{}, err
		}
		state, cond := a.beginMembershipWrite(ctx, id, owner)
		if err := a.checkRoomOwner(state, owner); err != nil {
			return Result{}, err
		}
		res, err := a.putMembership(ctx, transitionsBy(a.caller, state).Add(bus.Membership{Room: id, User: owner}, bus.Owner, nil), cond)
		res.What = fmt.Sprintf("room %s, owned by %s", id, state.NameOf(owner))
		return res, err
	})
}

// writeNewRoom writes the record of a new room. Its id must never have been used.
func (a *Attempt) writeNewRoom(ctx context.Context, r bus.Room) (Result, error) {
	res, err := a.writeAndConfirm(ctx, access.RoomKey(r.ID), r, writeCondition{})
	if bus.CodeOf(err) == bus.Conflict { // the existing record may be unreadable
		err = bus.E(bus.Conflict, "room %s exists already", r.ID).WithHint("unibusctl room show %s", r.ID)
	}
	return res, err
}

// MayOwnRoom returns an error if CreateRoom would currently reject owner as the owner of a new room. It writes nothing.
func (s *Store) MayOwnRoom(owner bus.UserKey) error {
	a := s.newAttempt()
	defer a.End()
	return a.checkRoomOwner(a.State(), owner)
}

func (a *Attempt) checkRoomOwner(state access.State, owner bus.UserKey) error {
	if err := cmp.Or(requireActiveUser(state, owner), checkRoomLimit(state, owner)); err != nil {
		return err
	}
	return a.chargeQuota(a.caller.Key, stream.Users, false, 0, 0)
}

// PatchRoom changes the settings of a room.
func (s *Store) PatchRoom(ctx context.Context, id bus.RoomID, p bus.RoomPatch) (Result, error) {
	return s.withRetry(ctx, string(id), func(a *Attempt) (Result, error) {
		state := a.State()
		oldRoom, rev, ok := state.Room(id)
		if !ok {
			return Result{}, RoomNotFoundError(id)
		}
		r, err := applyRoomPatch(state, oldRoom, p)
		if err = cmp.Or(err, checkRevision(p.Revision, rev, string(id)),
			checkRetentionLevel(state, r.Retention)); err != nil {
			return Result{}, err
		}
		if p.GrantTo != nil && r.Status == bus.RoomActive {
			if r, err = withGrantTo(state, a.caller, oldRoom, r); err != nil {
				return Result{}, err
			}
		}
		if state.Level >= stream.Level7 && r.ReservedBytes() > oldRoom.ReservedBytes() && a.caller.Key != (bus.UserKey{}) {
			r.Payer = a.caller.Key
		}
		res, err := a.writeAndConfirm(ctx, access.RoomKey(id), r, writeCondition{revision: rev})
		res.Already = r == oldRoom
		res.What = fmt.Sprintf("changed room %s", id)
		if res.Already {
			res.What = fmt.Sprintf("already_so: room %s", id)
		}
		if p.RestrictQueues != nil && r.RestrictQueues { // also when repeated, so that an unproven change can be proven
			return a.closeStaleConnections(ctx, res, retryOnConflict(err), presentMembers(a.State(), id)...)
		}
		return res, retryOnConflict(err)
	})
}

// ArchiveRoom closes a room permanently: nobody can use it any more, and its ID is never reused. The records of the room and
// its members are kept. If purge is true, the stored messages and files are marked for removal, even if the room was already
// archived. Otherwise its former members can still read them.
func (s *Store) ArchiveRoom(ctx context.Context, id bus.RoomID, purge bool) (Result, error) {
	return s.withRetry(ctx, string(id), func(a *Attempt) (Result, error) {
		r, rev, ok := a.State().Room(id)
		if !ok {
			return Result{}, RoomNotFoundError(id)
		}
		already := r.Status == bus.RoomArchived
		if purge {
			r.Purged = true
			r.Returns = false
		}
		if !already {
			now := a.timestamp()
			r.Status = bus.RoomArchived
			r.ArchivedAt = &now
		}
		res, err := a.writeAndConfirm(ctx, access.RoomKey(id), r, writeCondition{revision: rev})
		res.Already = already
		res.What = fmt.Sprintf("archived room %s", id)
		if already {
			res.What = fmt.Sprintf("already_archived room %s", id)
		}
		return a.closeStaleConnections(ctx, res, retryOnConflict(err), presentMembers(a.State(), id)...)
	})
}

// HideMessage marks message seq of a durable room as deleted. The room may be archived. To save space, it also drops the
// deletion marks of messages before oldest, which no node stores any more.
func (s *Store) HideMessage(ctx context.Context, id bus.RoomID, seq, oldest uint64) (Result, error) {
	return s.withRetry(ctx, string(id), func(a *Attempt) (Result, error) {
		state := a.State()
		r, rev, ok := state.Room(id)
		switch {
		case !ok:
			return Result{}, RoomNotFoundError(id)
		case !r.Durable:
			return Result{}, NotDurableError(id)
		}
		limit := bus.MaxSequences
		if state.Level >= stream.Level7 {
			limit = bus.MaxDeletedSetBytes
		}
		u, _, _ := state.User(a.caller.Key)
		m, _, _ := state.Membership(id, a.caller.Key)
		if a.caller.Key != (bus.UserKey{}) && u.Role != bus.Admin && m.Role != bus.Owner {
			limit /= 2 // otherwise one member could fill the list, and nobody could delete a leaked password
		}
		already := r.Hidden.Has(seq)
		var err error
		if r.Hidden, err = r.Hidden.From(oldest).With(seq, limit); err != nil {
			return Result{}, err
		}
		res, err := a.writeAndConfirm(ctx, access.RoomKey(id), r, writeCondition{revision: rev})
		res.Already = already
		res.What = fmt.Sprintf("hidden message %d of room %s", seq, id)
		if already {
			res.What = "already_" + res.What
		}
		return res, retryOnConflict(err)
	})
}

// MarkUnerased records that nodes may still have the deleted message seq of room id on disk. It returns those nodes together
// with the ones recorded earlier. Below storage format level 7 it records nothing.
func (s *Store) MarkUnerased(ctx context.Context, id bus.RoomID, seq uint64, nodes []string) ([]string, error) {
	room, _, _ := s.State().Room(id)
	kept := nodesKeeping(room.Unerased, seq)
	more := slices.DeleteFunc(slices.Clone(nodes), func(n string) bool { return slices.Contains(kept, n) })
	all := slices.Sorted(slices.Values(slices.Concat(kept, more)))
	if len(more) == 0 || s.State().Level < stream.Level7 {
		return all, nil
	}
	return all, s.editUnerased(ctx, id, func(unerased bus.UnerasedMessages) (err error) {
		for _, node := range more {
			if unerased[node], err = unerased[node].With(seq, bus.MaxSequences); err != nil {
				return err
			}
		}
		return nil
	})
}

// MarkRefilled records that a node was wiped and resynced from the others, so it no longer has any deleted message.
func (s *Store) MarkRefilled(ctx context.Context, node string) error {
	isNode := func(name string, _ bus.Sequences) bool { // a server that was away for long is known by its id only
		return name == node || strings.Contains(name, "peerID: "+sys.PeerID(node))
	}
	for _, r := range s.State().Rooms() {
		if r.Unerased == nil {
			continue
		}
		if err := s.editUnerased(ctx, r.ID, func(unerased bus.UnerasedMessages) error { maps.DeleteFunc(unerased, isNode); return nil }); err != nil {
			return err
		}
	}
	return nil
}

func nodesKeeping(unerased *bus.UnerasedMessages, seq uint64) (nodes []string) {
	if unerased != nil {
		for node, kept := range *unerased {
			if kept.Has(seq) {
				nodes = append(nodes, node)
			}
		}
	}
	return nodes
}

func (s *Store) editUnerased(ctx context.Context, id bus.RoomID, edit func(unerased bus.UnerasedMessages) error) error {
	_, err := s.withRetry(ctx, string(id), func(a *Attempt) (Result, error) {
		r, rev, ok := a.State().Room(id)
		if !ok {
			return Result{}, RoomNotFoundError(id)
		}
		unerased := bus.UnerasedMessages{}
		if r.Unerased != nil {
			maps.Copy(unerased, *r.Unerased)
		}
		if err := edit(unerased); err != nil {
			return Result{}, err
		}
		r.Unerased = nil
		if len(unerased) > 0 {
			r.Unerased = &unerased
		}
		res, err := a.writeAndConfirm(ctx, access.RoomKey(id), r, writeCondition{revision: rev})
		return res, retryOnConflict(err)
	})
	return err
}

// checkRevision returns a bus.Conflict error if the expected revision want is not 0 and differs from have. what names the
// record.
func checkRevision(want, have uint64, what string) error {
	if want != 0 && want != have {
		return bus.E(bus.Conflict, "%s was modified by someone else in the meantime: it is at revision %d, not %d", what, have, want)
	}
	return nil
}

func roomExistsError(r bus.Room) *bus.Error {
	if r.Status == bus.RoomArchived {
		return bus.E(bus.Conflict, "room %s was archived; an id is never used again", r.ID).WithReason(bus.ReasonRoomArchived) // frozen text
	}
	return bus.E(bus.Conflict, "room %s exists already", r.ID).WithHint("unibusctl room show %s", r.ID)
}

// RoomNotFoundError returns the error for a room that does not exist.
func RoomNotFoundError(id bus.RoomID) *bus.Error {
	return bus.E(bus.NotFound, "no room %s", id).WithRoomReason(bus.ReasonNoRoom, id).WithHint("unibusctl room list") // frozen text
}

// NotDurableError returns the error for requesting stored messages from a room that is not durable.
func NotDurableError(id bus.RoomID) *bus.Error {
	return bus.E(bus.Conflict, "room %s is not durable, so it has no stored messages", id).WithRoomReason(bus.ReasonNotDurable, id).
		WithHint("unibusctl room set %s --durable", id)
}

func requireActiveRoom(state access.State, id bus.RoomID) error {
	r, _, ok := state.Room(id)
	if !ok {
		return RoomNotFoundError(id)
	}
	if r.Status != bus.RoomActive {
		return bus.E(bus.Conflict, "room %s is archived", id)
	}
	return nil
}

func requireActiveUser(state access.State, k bus.UserKey) error {
	u, _, ok := state.User(k)
	if !ok {
		return state.UserNotFoundError(k)
	}
	if !u.Kind().MayJoinRooms() {
		return hookNotAllowedError(u)
	}
	if u.Status == bus.Revoked {
		return bus.E(bus.Conflict, "%s is revoked", u.Handle).WithHint("unibusctl user show %s", u.Handle)
	}
	if u.Becomes != "" { // the new key of a rotation, which gives it the rooms of the old one
		if old, _, _ := state.User(*u.Rotates); old.RotatedTo == nil {
			return checkUserMutable(u)
		}
	}
	return nil
}

// checkRoomLimit returns an error if user k is already in bus.MaxRoomsPerUser rooms. The permissions for more rooms would not
// fit into one connection. The limit of a user with a default account is zero.
func checkRoomLimit(state access.State, k bus.UserKey) error {
	a, err := state.Access(k)
	if err != nil {
		return err
	}
	if a != nil && a.User.DefaultAccount != "" {
		return bus.E(bus.Conflict, "%s has a default account, and so cannot be a member of rooms", a.User.Handle).
			WithHint("an admin runs: unibusctl user set %s --no-default-account", a.User.Handle)
	}
	if a != nil && len(a.Rooms) >= bus.MaxRoomsPerUser {
		return bus.E(bus.Conflict, "%s is in %d rooms, the most a user may be in", a.User.Handle, len(a.Rooms))
	}
	return nil
}
