package rosters

import (
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
)

// restoreHint is the hint for errors in which the servers return an older state than the client has
// seen.
const restoreHint = "if a backup was restored: unibusctl room verify %s --accept, then restart your programs"

// Chain holds a room's verified rosters (signed member lists), one per consecutive epoch (key generation), up to
// the newest. It need not start at epoch 1: a room can have thousands of epochs, and a sender needs only the last one.
type Chain []*seal.Roster

// Newest returns the last member list in the chain. For an empty chain it returns a list with epoch 0 and no members.
func (c Chain) Newest() *seal.Roster {
	if len(c) == 0 {
		return &seal.Roster{}
	}
	return c[len(c)-1]
}

// At returns the signed member list of the given epoch (key generation), or nil if the chain does not include it.
func (c Chain) At(epoch uint64) *seal.Roster {
	if len(c) == 0 || epoch < c[0].Epoch || epoch > c.Newest().Epoch {
		return nil
	}
	return c[epoch-c[0].Epoch]
}

// Parse parses the signed member list in e, and checks that it is for the epoch that e claims.
func Parse(room bus.RoomID, e bus.RoomEpoch) (*seal.Roster, error) {
	roster, err := seal.ParseRoster(e.Roster)
	if bus.CodeOf(err) == bus.Conflict { // the roster has the format of a newer release
		return nil, err
	}
	if err != nil {
		return nil, bus.E(bus.Forbidden, "the servers returned an invalid roster (signed member list) for room %s: %w", room, err)
	}

	if roster.Epoch != e.Epoch {
		return nil, bus.E(bus.Forbidden, "the servers returned the member list for key epoch %d of room %s when asked for epoch %d",
			roster.Epoch, room, e.Epoch)
	}
	return roster, nil
}

// ChangedError returns the error for a roster that differs from the one that this client has accepted.
func ChangedError(room bus.RoomID, epoch uint64) error {
	return bus.E(bus.Forbidden, "the servers returned a different signed member list for room %s (key epoch %d) than before", room, epoch).
		WithHint(restoreHint, room)
}

// VerifyLeadsTo checks that c has exactly the epochs from first up to, but not including, end, and that its hashes lead
// to a last roster with the hash wantHash.
func (c Chain) VerifyLeadsTo(room bus.RoomID, first, end uint64, wantHash seal.Hash) error {
	// Follow the chain of hashes backwards, from the roster that we trust down to first. end and wantHash move back
	// with each step.
	for _, roster := range slices.Backward(c) {
		if roster.Room != room || roster.Epoch+1 != end || roster.Hash() != wantHash {
			return ChangedError(room, roster.Epoch)
		}
		end = roster.Epoch
		wantHash = roster.Previous
	}
	if end != first {
		return bus.E(bus.Forbidden, "the servers no longer return key epoch %d of room %s", first, room).
			WithHint(restoreHint, room)
	}
	return nil
}

// VerifyWithoutAppointments checks that each roster in c is a valid successor of the one before, and has no owner
// appointed by an admin. c is a page of the history that the servers have claimed to be free of appointments.
func (c Chain) VerifyWithoutAppointments(room bus.RoomID, creator bus.UserKey) error {
	var previous *seal.Roster
	for _, roster := range c {
		if roster.Appointed != nil {
			return bus.E(bus.Forbidden, "the servers have hidden that admin %s appointed %s as an owner of room %s",
				roster.Appointed.Admin.NKey(), roster.Signer.NKey(), room).
				WithHint("the servers may be compromised. Check who is in the room: unibusctl room members %s", room)
		}

		// The first roster of a page has no predecessor to compare with, and is checked as the last one of the next
		// page. Epoch 1 needs none.
		if previous != nil || roster.Epoch == 1 {
			if err := roster.VerifySuccessor(previous, room, creator, nil); err != nil {
				return err
			}
		}
		previous = roster
	}
	return nil
}

// VerifyAgainstPin checks that c contains the pinned roster, the newest one that this client has accepted, and ends at
// reportedEpoch, the newest epoch according to the servers. A pinnedEpoch of 0 means that there is no pin yet.
func (c Chain) VerifyAgainstPin(room bus.RoomID, pinnedEpoch uint64, pinnedHash seal.Hash, reportedEpoch uint64) error {
	rosterAtPin := c.At(pinnedEpoch)
	switch {
	case reportedEpoch < pinnedEpoch:
		return bus.E(bus.Forbidden,
			"the servers returned key epoch %d of room %s, but this client has already seen epoch %d: they show an old state",
			reportedEpoch, room, pinnedEpoch).
			WithHint(restoreHint, room)
	case c.Newest().Epoch != reportedEpoch:
		return bus.E(bus.Forbidden,
			"the servers report that room %s has %d key epochs, but this client knows of %d: they show an old state, or none",
			room, reportedEpoch, c.Newest().Epoch).WithHint(restoreHint, room)
	case pinnedEpoch > 0 && (rosterAtPin == nil || rosterAtPin.Hash() != pinnedHash):
		return bus.E(bus.Forbidden,
			"the servers show another epoch %d of room %s than before: the room's history was changed", pinnedEpoch, room).
			WithHint(restoreHint, room)
	}
	return nil
}
