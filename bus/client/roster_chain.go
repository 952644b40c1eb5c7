package client

import (
	"context"
	"maps"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/rosters"
	"unibus.internal/bus/seal"
)

// minRosterPage is the minimum number of epochs that extendChainTo fetches, so that reading a room's
// history backwards does not cost one request per epoch.
const minRosterPage = 32

// extendChainTo fetches older rosters (signed member lists) and keys, if necessary, so that r.rosters reaches back to
// epoch. Each roster contains the hash of its predecessor, so the servers cannot substitute older ones. The caller
// holds the room's lock.
func (r *roomKeys) extendChainTo(ctx context.Context, epoch uint64) error {
	if len(r.rosters) == 0 || epoch == 0 || epoch >= r.rosters[0].Epoch {
		return nil
	}

	older, envelopes, err := r.fetchOlderRosters(ctx, epoch, r.rosters[0].Epoch, r.rosters[0].Previous)
	if err != nil {
		return err
	}

	r.rosters = append(older, r.rosters...)
	maps.Copy(r.keysByEpoch, r.openEnvelopes(envelopes, bus.UserKey{} /* current identity */, r.userKeys.privateKey))
	r.publishKeysToDecryptors()
	return nil
}

// fetchOlderRosters fetches and verifies the rosters (signed member lists) of the epochs from first up to, but not
// including, end. It may start earlier than first. The last roster must have the hash wantHash. It also returns this
// user's encrypted copies of the room keys, by epoch.
func (r *roomKeys) fetchOlderRosters(
	ctx context.Context, first, end uint64, wantHash seal.Hash,
) (older rosters.Chain, envelopes map[uint64][]byte, err error) {
	// Fetch at least a full page, so that reading backwards doesn't cost one request per epoch. Epochs start at 1.
	if end > minRosterPage {
		first = min(first, end-minRosterPage)
	} else {
		first = 1
	}

	envelopes = map[uint64][]byte{}
	for page, err := range r.epochPages(ctx, bus.UserKey{} /* current identity */, first-1) {
		if err != nil {
			return nil, nil, err
		}
		for _, e := range page.Epochs {
			roster, err := rosters.Parse(r.roomID, e)
			if err != nil {
				return nil, nil, r.raiseAlertFor(err)
			}
			if e.Epoch < end {
				older = append(older, roster)
				envelopes[e.Epoch] = e.Envelope
			}
		}
		if older.Newest().Epoch+1 >= end {
			break
		}
	}

	if err := older.VerifyLeadsTo(r.roomID, first, end, wantHash); err != nil {
		return nil, nil, r.raiseAlertFor(err)
	}
	return older, envelopes, nil
}

// verifySkippedHistory verifies the old rosters (signed member lists) of an encrypted room, which the client skipped
// when it first saw the room. Afterwards the room's fingerprint covers its whole history. It also checks the servers'
// claim that no admin appointed an owner in that period. The caller holds the room's lock.
//
// It works backwards page by page and saves its progress, because years of a large room's history fit neither into
// memory nor into one request's timeout. Pages overlap by one roster. For example, it might check epochs 200 to 300,
// then 100 to 200, then 1 to 100.
func (r *roomKeys) verifySkippedHistory(ctx context.Context) error {
	for {
		// Read the progress from the trust store; this call of updateTrust changes nothing. The Skipped field has the
		// number and hash of the oldest roster that is trusted so far. Epoch 0 means that nothing is left to verify.
		var oldestVerified Skipped
		if err := r.userKeys.updateTrust(func(t *Trust) { oldestVerified = t.Rooms[r.roomID].Skipped }); err != nil ||
			oldestVerified.Epoch == 0 {
			return err
		}

		// Ask for that one roster. fetchOlderRosters always extends the range backwards to a full page, and checks that
		// the page's hashes lead up to the trusted one.
		page, _, err := r.fetchOlderRosters(ctx, oldestVerified.Epoch, oldestVerified.Epoch+1, oldestVerified.Roster)
		if bus.CodeOf(err) == bus.Unavailable {
			return bus.E(bus.Unavailable, "%d epochs of the history of room %s are still to be verified: %w", oldestVerified.Epoch,
				r.roomID, err).WithHint("repeat the command to continue")
		}
		if err != nil {
			return err
		}

		if err := page.VerifyWithoutAppointments(r.roomID, r.lastResponse.Creator); err != nil {
			return r.raiseAlertFor(err)
		}

		// Save the page's first roster as the progress, or zero if it is the room's first. Don't overwrite progress
		// that another process has made meanwhile.
		var progress Skipped
		if page[0].Epoch > 1 {
			progress = Skipped{page[0].Epoch, page[0].Hash()}
		}
		if err := r.userKeys.updateTrust(func(t *Trust) {
			if room := t.Rooms[r.roomID]; room.Skipped == oldestVerified {
				room.Skipped = progress
				t.Rooms[r.roomID] = room
			}
		}); err != nil {
			return err
		}
	}
}
