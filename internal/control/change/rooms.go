package change

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
)

// CreateRoom creates a room with its first owner, in two writes. If it is interrupted in between, the room has no
// members, and repeating the call completes it.
func (s *Store) CreateRoom(ctx context.Context, id bus.RoomID, owner bus.UserKey, opts bus.RoomOptions) (Result, error) {
	if err := opts.Validate(); err != nil {
		return Result{}, err
	}

	return s.withRetry(ctx, string(id), func(a *Attempt) (Result, error) {
		state := a.State()
		if err := a.checkRoomOwner(state, owner); err != nil {
			return Result{}, err
		}

		// First write the room record, which grants no access, on condition that the ID was never used. An existing
		// record is accepted only if an interrupted call with the same arguments may have left it.
		if existing, _, ok := state.Room(id); ok {
			hasSameSettings := existing.Settings() == opts.Settings()
			if !hasSameSettings || existing.Creator != owner || len(state.Members(id)) > 0 || existing.Status != bus.RoomActive {
				return Result{}, roomExistsError(existing)
			}
		} else if _, err := a.writeNewRoom(ctx, a.newRoom(id, owner, opts)); err != nil {
			return Result{}, err
		}

		// Then write the owner's membership. Check the owner again, against the state on which this write is based.
		state, cond := a.beginMembershipWrite(ctx, id, owner)
		if err := a.checkRoomOwner(state, owner); err != nil {
			return Result{}, err
		}
		res, err := a.putMembership(ctx, transitionsBy(a.caller, state).Add(record.Membership{Room: id, User: owner}, bus.Owner, nil /* no expiry */),
			cond)
		res.What = fmt.Sprintf("created room %s, owned by %s", id, state.NameOf(owner))
		return res, err
	})
}

// newRoom returns the first record of a room.
func (a *Attempt) newRoom(id bus.RoomID, owner bus.UserKey, opts bus.RoomOptions) bus.Room {
	return bus.Room{
		V: bus.RoomVersion, ID: id, Status: bus.RoomActive, Durable: opts.Durable, Encrypted: opts.Encrypted,
		Description: opts.Description, Creator: owner, CreatedAt: a.timestamp(), Retention: opts.Retention,
		Begun:          opts.Begun, // the room's stream was created before this record
		RestrictQueues: !opts.OpenQueues,
	}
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

// checkRoomOwner returns an error if owner can't be added to another room, or if the caller's share of the users bucket
// is full.
func (a *Attempt) checkRoomOwner(state access.State, owner bus.UserKey) error {
	if err := requireUserCanJoinRooms(state, owner); err != nil {
		return err
	}
	if err := checkRoomLimit(state, owner); err != nil {
		return err
	}
	return a.chargeQuota(a.caller.Key, stream.Users, false /* exempt */, 0 /* records */, 0 /* size */)
}

// PatchRoom changes the settings of a room. If the patch restricts queue groups, it also closes the members'
// connections that have the old permissions.
func (s *Store) PatchRoom(ctx context.Context, id bus.RoomID, patch bus.RoomPatch) (Result, error) {
	return s.withRetry(ctx, string(id), func(a *Attempt) (Result, error) {
		state := a.State()
		oldRoom, rev, ok := state.Room(id)
		if !ok {
			return Result{}, RoomNotFoundError(id)
		}

		newRoom, err := applyRoomPatch(state, oldRoom, patch)
		if err != nil {
			return Result{}, err
		}
		if err := checkRevision(patch.Revision, rev, string(id)); err != nil {
			return Result{}, err
		}
		if patch.GrantTo != nil && newRoom.Status == bus.RoomActive { // GrantTo names a room whose members' access requests are approved automatically
			if newRoom, err = withGrantTo(state, a.caller, oldRoom, newRoom); err != nil {
				return Result{}, err
			}
		}

		// The user who raises the room's size limit is charged for its storage.
		if newRoom.ReservedBytes() > oldRoom.ReservedBytes() && a.caller.Key != (bus.UserKey{}) {
			newRoom.Payer = a.caller.Key
		}

		res, err := a.writeAndConfirm(ctx, access.RoomKey(id), newRoom, writeCondition{revision: rev})
		res.Already = newRoom == oldRoom
		res.What = fmt.Sprintf("updated room %s", id)
		if res.Already {
			res.What = fmt.Sprintf("already_so: room %s already has these settings", id)
		}

		// Check the connections even if nothing changed, so that repeating an unconfirmed change confirms it.
		if patch.RestrictQueues != nil && newRoom.RestrictQueues {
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
		room, rev, ok := a.State().Room(id)
		if !ok {
			return Result{}, RoomNotFoundError(id)
		}

		wasArchived := room.Status == bus.RoomArchived
		if purge {
			room.Purged = true
			room.Returns = false // cancels a restore in progress
		}
		if !wasArchived {
			now := a.timestamp()
			room.Status = bus.RoomArchived
			room.ArchivedAt = &now
		}

		res, err := a.writeAndConfirm(ctx, access.RoomKey(id), room, writeCondition{revision: rev})
		res.Already = wasArchived
		res.What = fmt.Sprintf("archived room %s", id)
		if wasArchived {
			res.What = fmt.Sprintf("already_archived room %s", id)
		}
		return a.closeStaleConnections(ctx, res, retryOnConflict(err), presentMembers(a.State(), id)...)
	})
}

// HideMessage deletes message seq of a durable room, which may be archived. It does so by adding seq to room.Hidden,
// the set of deleted sequence numbers in the room's record. To save space, it also drops the entries before oldestSeq,
// whose messages no node stores any more.
func (s *Store) HideMessage(ctx context.Context, id bus.RoomID, seq, oldestSeq uint64) (Result, error) {
	return s.withRetry(ctx, string(id), func(a *Attempt) (Result, error) {
		state := a.State()
		room, rev, ok := state.Room(id)
		switch {
		case !ok:
			return Result{}, RoomNotFoundError(id)
		case !room.Durable:
			return Result{}, NotDurableError(id)
		}

		// Drop the entries before oldestSeq (From), and add seq (With).
		wasDeleted := room.Hidden.Has(seq)
		hidden, err := room.Hidden.From(oldestSeq).With(seq, maxHiddenBytes(state, id, a.caller.Key))
		if err != nil {
			return Result{}, err
		}
		room.Hidden = hidden

		res, err := a.writeAndConfirm(ctx, access.RoomKey(id), room, writeCondition{revision: rev})
		res.Already = wasDeleted
		res.What = fmt.Sprintf("deleted message %d of room %s", seq, id)
		if wasDeleted {
			res.What = fmt.Sprintf("already_hidden: message %d of room %s is already deleted", seq, id)
		}
		return res, retryOnConflict(err)
	})
}

// maxHiddenBytes returns the size up to which caller may fill the set of deleted messages of room id. Ordinary members
// may fill only half of it. Otherwise one member could use it up, and nobody could delete a leaked password.
func maxHiddenBytes(state access.State, id bus.RoomID, caller bus.UserKey) int {
	user, _, _ := state.User(caller)
	membership, _, _ := state.Membership(id, caller)
	isOperator := caller == bus.UserKey{}
	if isOperator || user.Role == bus.Admin || membership.Role == bus.Owner {
		return bus.MaxDeletedSetBytes
	}
	return bus.MaxDeletedSetBytes / 2
}

// MarkUnerased records that the given nodes may still have the deleted message seq of room id on disk. It returns those
// nodes together with the ones recorded earlier.
func (s *Store) MarkUnerased(ctx context.Context, id bus.RoomID, seq uint64, nodes []string) ([]string, error) {
	room, _, _ := s.State().Room(id)
	recorded := nodesWithUnerased(room.Unerased, seq)
	newNodes := slices.DeleteFunc(slices.Clone(nodes), func(n string) bool { return slices.Contains(recorded, n) })
	all := slices.Sorted(slices.Values(slices.Concat(recorded, newNodes)))
	if len(newNodes) == 0 {
		return all, nil
	}

	return all, s.editUnerased(ctx, id, func(unerased bus.UnerasedMessages) (err error) {
		for _, node := range newNodes {
			if unerased[node], err = unerased[node].With(seq, record.MaxSequences); err != nil { // adds seq to the node's set, which has a size limit
				return err
			}
		}
		return nil
	})
}

// MarkRefilled records that a node was wiped and resynced from its peers, so it no longer has any deleted message. It
// removes the node from every room's list of the nodes that may still have such messages on disk (Unerased).
func (s *Store) MarkRefilled(ctx context.Context, node string) error {
	// A server that was offline for long is listed under a name that contains only its Raft peer ID.
	isNode := func(name string, _ bus.Sequences) bool {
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

// nodesWithUnerased returns the nodes that may still have the deleted message seq on disk, according to unerased, which
// may be nil.
func nodesWithUnerased(unerased *bus.UnerasedMessages, seq uint64) (nodes []string) {
	if unerased != nil {
		for node, sequences := range *unerased {
			if sequences.Has(seq) {
				nodes = append(nodes, node)
			}
		}
	}
	return nodes
}

// editUnerased applies edit to room id's list of the deleted messages that each node may still have on disk, and writes
// the room's record. edit gets a copy of the list, which is never nil.
func (s *Store) editUnerased(ctx context.Context, id bus.RoomID, edit func(unerased bus.UnerasedMessages) error) error {
	_, err := s.withRetry(ctx, string(id), func(a *Attempt) (Result, error) {
		room, rev, ok := a.State().Room(id)
		if !ok {
			return Result{}, RoomNotFoundError(id)
		}

		unerased := bus.UnerasedMessages{}
		if room.Unerased != nil {
			maps.Copy(unerased, *room.Unerased)
		}
		if err := edit(unerased); err != nil {
			return Result{}, err
		}

		room.Unerased = nil
		if len(unerased) > 0 {
			room.Unerased = &unerased
		}

		res, err := a.writeAndConfirm(ctx, access.RoomKey(id), room, writeCondition{revision: rev})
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
		return bus.E(bus.Conflict, "room %s was archived; an id is never used again", r.ID).WithReason(bus.ReasonRoomArchived)
	}
	return bus.E(bus.Conflict, "room %s exists already", r.ID).WithHint("unibusctl room show %s", r.ID)
}

// RoomNotFoundError returns the error for a room that does not exist.
func RoomNotFoundError(id bus.RoomID) *bus.Error {
	return bus.E(bus.NotFound, "no room %s", id).WithRoomReason(bus.ReasonNoRoom, id).WithHint("unibusctl room list")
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

// requireUserCanJoinRooms returns an error if user k can't be added to rooms: the user is unknown, revoked or a
// webhook, or k is a new key that hasn't taken over yet. Suspended and expired users are accepted.
func requireUserCanJoinRooms(state access.State, k bus.UserKey) error {
	user, _, ok := state.User(k)
	if !ok {
		return state.UserNotFoundError(k)
	}
	if user.Kind().HasHome() {
		return confinedError(user, "be in a room")
	}
	if !user.Kind().MayJoinRooms() {
		return hookNotAllowedError(user)
	}
	if user.Status == bus.Revoked {
		return bus.E(bus.Conflict, "%s is revoked", user.Handle).WithHint("unibusctl user show %s", user.Handle)
	}

	// In an unfinished key rotation, the new key has Becomes set, and names the old key in Rotates. It takes over when
	// the old key's record points back to it (RotatedTo). Until then, only the rotation itself may add k to rooms, by
	// copying the old key's memberships.
	if user.Becomes != "" {
		if oldKeyRecord, _, _ := state.User(*user.Rotates); oldKeyRecord.RotatedTo == nil {
			return checkUserMutable(user) // always fails here, with "a rotation ... is not finished"
		}
	}
	return nil
}

// checkRoomLimit returns an error if user k can't join another room. A user may be in at most record.MaxRoomsPerUser
// rooms, because the permissions for more would not fit into one connection. A user with a default application account
// may be in none.
func checkRoomLimit(state access.State, k bus.UserKey) error {
	userAccess, err := state.Access(k)
	if err != nil {
		return err
	}

	if userAccess != nil && userAccess.User.DefaultAccount != "" {
		return bus.E(bus.Conflict, "%s has a default account, and so cannot be a member of rooms", userAccess.User.Handle).
			WithHint("an admin runs: unibusctl user set %s --no-default-account", userAccess.User.Handle)
	}
	if userAccess != nil && len(userAccess.Rooms) >= record.MaxRoomsPerUser {
		return bus.E(bus.Conflict, "%s is in %d rooms, the most a user may be in", userAccess.User.Handle, len(userAccess.Rooms))
	}
	return nil
}
