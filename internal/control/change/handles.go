package change

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"iter"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/quorum"
	"unibus.internal/internal/natsd/stream"
)

// This file decides who may have a username (handle). Users identify each other by username, and a reviewed access file
// assigns roles by username. So a username never passes from one person to another: its owner keeps it after a rename,
// a revocation or a key rotation, and an open invite reserves it for the invited user.

// Reservation is the stored record that reserves a handle (a unique user name) for the key in User. If User is empty, the
// handle has no owner, but an open invite may name it. A reservation grants no access; only the user's own record does.
type Reservation struct {
	V      int        `json:"v"`
	User   string     `json:"user"`
	Handle bus.Handle `json:"handle"`

	// Invites lists the IDs of the invites that name the handle, separated by spaces. Records from before storage
	// format level 8 lack it.
	Invites string `json:"invites,omitempty"`
}

// DecodeReservation decodes a record of the handles bucket.
func DecodeReservation(r stream.Record) (reservation Reservation, err error) {
	if err := json.Unmarshal(r.Value, &reservation); err != nil {
		return reservation, err
	}
	if reservation.V != 1 || string(reservation.Handle) != r.Key {
		return reservation, errors.New("the handle in the record differs from the one that it is stored under")
	}
	return reservation, nil
}

// handleClaim has everything needed to decide whether a user may take a username.
type handleClaim struct {
	handle   bus.Handle
	key      bus.UserKey      // the key that wants the handle; zero for a new user whose key is not known yet
	invited  bool             // an admin chose the handle for this user in an invite
	inviteID string           // ID of the new invite for which the handle is being reserved
	owners   []access.Person  // current and former owners of the handle
	invites  []bus.InviteInfo // open invites that name the handle, and used ones whose user is not registered yet
	byOwner  bool             // the caller isn't an admin, and so mustn't learn who has the handle
}

// check returns nil if the username is available to the claiming key. It returns an error if another user has or had
// the name (c.owners), or if an invite reserves it for somebody else (c.invites).
func (c handleClaim) check() error {
	err := c.findConflict()
	if err != nil && c.byOwner {
		return handleTakenError(c.handle)
	}
	return err
}

// handleTakenError returns the error for a username that isn't available, without saying why.
func handleTakenError(h bus.Handle) error {
	return bus.E(bus.Conflict, "handle %s is taken", h).WithHint("choose a different username")
}

func (c handleClaim) findConflict() error {
	for _, owner := range c.owners {
		switch {
		case owner.HasKey(c.key): // users may keep or take back their own username
		case owner.Handle != c.handle:
			return bus.E(bus.Conflict, "handle %s was that of %s before a rename. That user can take it back, but nobody else can use it",
				c.handle, owner.Handle).
				WithHint("unibusctl user show %s", owner.Handle)
		case owner.Status == bus.Revoked:
			return bus.E(bus.Conflict, "handle %s belongs to a revoked user and can't be registered with another key", c.handle).
				WithHint("unibusctl user rotate %s --sign-pub KEY, if it is the same person with a new key", c.handle)
		default:
			return bus.E(bus.Conflict, "handle %s is taken by %s", c.handle, owner.Key).
				WithHint("unibusctl user show %s", c.handle)
		}
	}

	if len(c.invites) == 0 || c.invited { // invited: an admin chose this name for this user, in an invite
		return nil
	}
	conflict := bus.E(bus.Conflict, "handle %s is reserved for whoever has the invite %s", c.handle, c.invites[0].ID)
	return conflict.WithHint("choose a different username, or ask an admin to release this one: unibusctl invite withdraw %s", c.invites[0].ID)
}

// reservedHandle holds what is needed to undo a handle reservation if the change that made it fails. The zero value means that
// there is nothing to undo.
type reservedHandle struct {
	previous Reservation
	revision uint64
}

// reserveHandle reserves the username h for key by compare-and-set. invited says that the user has an invite for that
// name. A reservation for a user who does not exist, left by an interrupted call, is replaced.
func (a *Attempt) reserveHandle(ctx context.Context, h bus.Handle, key bus.UserKey, invited bool) (reservedHandle, error) {
	return a.writeReservation(ctx, handleClaim{handle: h, key: key, invited: invited}, key.Hex())
}

// reserveForInvite writes an ownerless reservation of the username h for invite id, which makes every later attempt to
// take h check the open invites. Call it after the invite is stored. The write changes the reservation's revision, so a
// concurrent attempt that checked earlier fails.
func (a *Attempt) reserveForInvite(ctx context.Context, h bus.Handle, id string) error {
	_, err := a.writeReservation(ctx, handleClaim{handle: h, invited: true, inviteID: id}, "" /* no owner */)
	return err
}

// writeReservation reserves the username claim.handle by compare-and-set. ownerKey is the owner's key in hex, or "" for
// a reservation without an owner. It returns an error if the name isn't available to claim.key.
//
// The result is what the caller needs to undo the reservation: the record to put back, and the revision that was
// written.
func (a *Attempt) writeReservation(ctx context.Context, claim handleClaim, ownerKey string) (reservedHandle, error) {
	if err := checkHandleAvailable(a.State(), a.caller, &claim); err != nil {
		return reservedHandle{}, err
	}

	reservation := Reservation{V: 1, User: ownerKey, Handle: claim.handle, Invites: claim.inviteID}

	// Most usernames are new, so first try to create the record. The zero writeCondition requires that none exists.
	writtenRev, err := a.write(ctx, stream.Handles, string(claim.handle), reservation, writeCondition{})
	if bus.CodeOf(err) == bus.Conflict {
		return a.replaceReservation(ctx, claim, reservation)
	}

	ownerless := Reservation{V: 1, Handle: claim.handle} // the record to put back for a new name
	return reservedHandle{ownerless, writtenRev}, err
}

// replaceReservation overwrites the existing reservation of claim.handle with reservation, if it may be replaced. It
// tries once more if another writer gets in between. The result is what the caller needs to undo the write.
func (a *Attempt) replaceReservation(ctx context.Context, claim handleClaim, reservation Reservation) (reservedHandle, error) {
	const maxTries = 2
	for try := 1; ; try++ {
		previous, previousRev, err := a.readReservation(ctx, claim.handle)
		if err != nil {
			return reservedHandle{}, err
		}

		// The write conflicted, yet there is nothing to read. So another writer's reservation is still on its way into
		// the stream.
		if previousRev == 0 {
			return reservedHandle{}, fmt.Errorf("%w: %w", errRaced,
				bus.E(bus.Unavailable, "the username %s is still being reserved by another request; try again shortly", claim.handle).
					WithHint("repeat the command"))
		}

		if err := a.checkReservation(ctx, claim, previous); err != nil {
			return reservedHandle{}, err
		}
		if k, err := bus.ParseUserKey(previous.User); err == nil && a.State().Person(k).HasKey(claim.key) {
			return reservedHandle{}, nil // the user owns it already, and keeps it if the change fails
		}

		if reservation.Invites, err = a.updatedInviteList(ctx, previous, claim.inviteID); err != nil {
			return reservedHandle{}, err
		}

		writtenRev, err := a.write(ctx, stream.Handles, string(claim.handle), reservation, writeCondition{revision: previousRev})
		reserved := reservedHandle{previous, writtenRev}
		if bus.CodeOf(err) != bus.Conflict {
			return reserved, err
		}
		if try == maxTries {
			return reserved, bus.E(bus.Conflict, "someone else is currently registering the username %s", claim.handle)
		}
	}
}

// checkHandleAvailable returns an error if claim.handle is a reserved name that caller may not use, or belongs to
// another user in state. An operator may use some reserved names. It appends the name's current owner to claim.owners.
func checkHandleAvailable(state access.State, caller Caller, claim *handleClaim) error {
	if err := bus.CheckReservedHandle(claim.handle, !caller.isUser() /* an operator */); err != nil {
		return err
	}
	owner, isOwner := actingOwner(state, caller.Name)
	claim.byOwner = isOwner && owner.Handle != "" // a key that is only joining has no record

	if u, _, ok := state.UserByHandle(claim.handle); ok {
		claim.owners = append(claim.owners, state.Person(u.Key))
	}
	return claim.check()
}

// checkReservation returns an error if the stored reservation, or an open invite, keeps claim.key from taking the
// username claim.handle.
func (a *Attempt) checkReservation(ctx context.Context, claim handleClaim, stored Reservation) error {
	// If the reservation is for a registered user, the name is available only to that same person. An owner whose
	// record can't be read counts as somebody else.
	if owner, err := bus.ParseUserKey(stored.User); err == nil {
		state := a.State()
		if state.Unreadable(owner.Hex()) != nil {
			return handleTakenError(claim.handle)
		}
		if _, _, known := state.User(owner); known {
			claim.owners = append(claim.owners, state.Person(owner))
			return claim.check()
		}
	}

	// The reservation has no owner, or its owner was never registered, so only an invite can still hold the name. Other
	// invites don't matter if an admin has invited this user under this name.
	if claim.invited {
		return claim.check()
	}
	return a.checkOpenInvites(ctx, claim, stored)
}

// checkChosenHandle returns an error if the username that a new user has chosen is not available to their key. It
// writes nothing, so it can run before their invite is bound to that key.
func (a *Attempt) checkChosenHandle(ctx context.Context, handle bus.Handle, key bus.UserKey) error {
	claim := handleClaim{handle: handle, key: key}
	err := checkHandleAvailable(a.State(), a.caller, &claim)
	if err != nil {
		return err
	}

	// Check even if there is no reservation, because invites from older releases have none.
	stored, _, err := a.readReservation(ctx, handle)
	if err != nil {
		return err
	}
	return a.checkReservation(ctx, claim, stored)
}

// checkOpenInvites returns an error if the username claim.handle is unavailable to claim.key, taking into account the
// invites that reserve it. stored is the name's current reservation.
func (a *Attempt) checkOpenInvites(ctx context.Context, claim handleClaim, stored Reservation) error {
	invites, err := a.invitesForHandle(ctx, claim.handle, stored)
	if err != nil {
		return err
	}

	for _, info := range invites {
		if info.Handle == claim.handle && inviteReservesHandle(a.State(), info, claim.key) {
			claim.invites = append(claim.invites, info)
		}
	}
	return claim.check()
}

// inviteReservesHandle reports whether invite i still keeps key k from taking the invite's username. An expired invite
// never does. An open one does while it is valid. A used one holds the name for the key that redeemed it, until that
// key is registered as a user.
func inviteReservesHandle(state access.State, i bus.InviteInfo, k bus.UserKey) bool {
	if !state.Now.Before(i.ExpiresAt) {
		return false
	}
	if i.Status == bus.InviteUsed {
		_, _, joined := state.User(*i.UsedBy)
		return !joined && *i.UsedBy != k
	}
	return i.Status == bus.InviteOpen && i.Dead == "" // Dead says why an open invite is no longer valid
}

// FormerNames returns the handles that users had before they were renamed, sorted. Those handles stay reserved, so planning a
// change needs them to know which names are free.
func (s *Store) FormerNames(ctx context.Context) ([]bus.FormerName, error) {
	names := []bus.FormerName{}
	readCtx, cancel := withWriteTimeout(ctx)
	defer cancel()
	state := s.core.State()

	for reservation, err := range s.core.listReservations(readCtx) {
		if err != nil {
			return names, err
		}
		// Nearly every reservation is for its owner's current name. Skip those before the costly parsing of their key.
		if u, _, ok := state.UserByHandle(reservation.Handle); ok && u.RotatedTo == nil && u.Key.Hex() == reservation.User {
			continue
		}
		if k, err := bus.ParseUserKey(reservation.User); err == nil {
			// A reservation is for a former name if its owner has another name today.
			if owner := state.Person(k); owner.Handle != "" && owner.Handle != reservation.Handle {
				names = append(names, bus.FormerName{Handle: reservation.Handle, User: owner.Key, Now: owner.Handle})
			}
		}
	}

	slices.SortFunc(names, func(a, b bus.FormerName) int { return cmp.Compare(a.Handle, b.Handle) })
	return names, nil
}

// listReservations yields every handle reservation that can be decoded. If the read fails, it yields a bus.Unavailable error
// and stops.
func (c *storeCore) listReservations(ctx context.Context) iter.Seq2[Reservation, error] {
	return func(yield func(Reservation, error) bool) {
		for m, err := range c.latestRecords(ctx, stream.Handles) {
			if err != nil {
				yield(Reservation{}, bus.E(bus.Unavailable, "read the handles: %w", err))
				return
			}

			// Record strips the stream's subject prefix from the message's key.
			if r, err := DecodeReservation(m.Record(stream.Subject(stream.Handles, ""))); err == nil && !yield(r, nil) {
				return
			}
		}
	}
}

// readReservation returns the stored reservation of a username and its revision, which is 0 if there is none. A stale
// result is harmless, because the next compare-and-set expects that revision.
func (a *Attempt) readReservation(ctx context.Context, handle bus.Handle) (Reservation, uint64, error) {
	msg, err := a.Last(ctx, stream.Handles, string(handle))
	if err != nil {
		return Reservation{}, 0, bus.E(bus.Unavailable, "%s: read of handle %s: %w", quorum.Fault(err), handle, err)
	}
	if msg == nil {
		return Reservation{}, 0, nil
	}

	var reservation Reservation
	if err := json.Unmarshal(msg.Data, &reservation); err != nil || reservation.V != 1 {
		return Reservation{}, 0, bus.E(bus.Internal, "the reservation of handle %s cannot be read", handle)
	}
	return reservation, msg.Sequence, nil
}

// releaseHandle undoes the reservation of a username (handle) by writing back the previous record, after the change
// that needed the name was rejected. A failure is only logged: the next attempt to take the name replaces a reservation
// whose user does not exist.
func (a *Attempt) releaseHandle(ctx context.Context, reserved reservedHandle) {
	if reserved.revision == 0 { // nothing was written
		return
	}
	if _, err := a.write(ctx, stream.Handles, string(reserved.previous.Handle), reserved.previous,
		writeCondition{revision: reserved.revision}); err != nil {
		a.log.Warn("a lost race left a handle reserved", "handle", reserved.previous.Handle, "err", err)
	}
}
