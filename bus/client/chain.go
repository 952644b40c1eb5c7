package client

import (
	"context"
	"maps"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
)

// chain holds verified member lists of a room, without a gap and up to the newest. It may
// begin late: a room can have thousands of epochs, and whoever writes needs only the last one.
type chain []*seal.Roster

// newest returns the newest member list. Before the first key it has epoch 0 and no members.
func (c chain) newest() *seal.Roster {
	if len(c) == 0 {
		return &seal.Roster{}
	}
	return c[len(c)-1]
}

// at returns the member list of an epoch, or nil.
func (c chain) at(epoch uint64) *seal.Roster {
	if len(c) == 0 || epoch < c[0].Epoch || epoch > c.newest().Epoch {
		return nil
	}
	return c[epoch-c[0].Epoch]
}

// leap is the least number of epochs that reach reads, so that a reader who goes back
// through a room does not ask for each one.
const leap = 32

// reach extends the chain back to an epoch, if it begins later. Each member list contains the
// hash of the one before it, so the servers cannot show other ones. The caller holds turn.
func (r *roomKeys) reach(ctx context.Context, epoch uint64) error {
	if len(r.chain) == 0 || epoch == 0 || epoch >= r.chain[0].Epoch {
		return nil
	}
	older, envelopes, err := r.before(ctx, epoch, r.chain[0].Epoch, r.chain[0].Previous)
	if err != nil {
		return err
	}
	r.chain = append(older, r.chain...)
	maps.Copy(r.secrets, r.unseal(envelopes, bus.UserKey{}, r.keys.private))
	r.copyEpochs()
	return nil
}

// before reads the member lists before the epoch end, back to the epoch first or further, with
// this user's keys. The last one must have that hash.
func (r *roomKeys) before(ctx context.Context, first, end uint64, hash seal.Hash) (older chain, envelopes map[uint64][]byte, err error) {
	if end > leap {
		first = min(first, end-leap)
	} else {
		first = 1
	}
	envelopes = map[uint64][]byte{}
	for answer, err := range r.pages(ctx, bus.UserKey{}, first-1) {
		if err != nil {
			return nil, nil, err
		}
		for _, e := range answer.Epochs {
			roster, err := r.parse(e)
			if err != nil {
				return nil, nil, r.alarmed(err)
			}
			if e.Epoch < end {
				older, envelopes[e.Epoch] = append(older, roster), e.Envelope
			}
		}
		if older.newest().Epoch+1 >= end {
			break
		}
	}
	for _, roster := range slices.Backward(older) {
		if roster.Room != r.id || roster.Epoch+1 != end || roster.Hash() != hash {
			return nil, nil, r.alarmed(r.another(roster.Epoch))
		}
		end, hash = roster.Epoch, roster.Previous
	}
	if end != first {
		return nil, nil, r.alarmed(bus.E(bus.Forbidden, "the servers do not show epoch %d of room %s any more", first, r.id).WithHint(afterRestore, r.id))
	}
	return older, envelopes, nil
}

// checkSkipped verifies the history that the user's first program has skipped, so that the room's
// number stands for all of it. The servers have said that it has no appointment. It goes back leap
// by leap and remembers each, because years of a large room fit neither into memory nor into the
// time of a request. The caller holds turn.
func (r *roomKeys) checkSkipped(ctx context.Context) error {
	for {
		var at Skipped
		if err := r.keys.trust(func(t *Trust) { at = t.Rooms[r.id].Skipped }); err != nil || at.Epoch == 0 {
			return err
		}
		older, _, err := r.before(ctx, at.Epoch, at.Epoch+1, at.Roster)
		if bus.CodeOf(err) == bus.Unavailable {
			return bus.E(bus.Unavailable, "%d epochs of the history of room %s are still to be verified: %w", at.Epoch, r.id, err).WithHint("the same command goes on")
		}
		if err != nil {
			return err
		}
		var before *seal.Roster
		for _, roster := range older {
			if roster.Appointed != nil {
				return r.alarmed(bus.E(bus.Forbidden, "the servers have hidden that admin %s appointed %s as an owner of room %s", roster.Appointed.Admin.NKey(), roster.Signer.NKey(), r.id).
					WithHint("find out who controls the servers; unibusctl room members %s shows who is in the room", r.id))
			}
			if before != nil || roster.Epoch == 1 { // or the next leap comes to it
				if err := roster.Follows(before, r.id, r.answer.Creator, nil); err != nil {
					return r.alarmed(err)
				}
			}
			before = roster
		}
		var next Skipped
		if older[0].Epoch > 1 {
			next = Skipped{older[0].Epoch, older[0].Hash()}
		}
		if err := r.keys.trust(func(t *Trust) {
			if room := t.Rooms[r.id]; room.Skipped == at {
				room.Skipped = next
				t.Rooms[r.id] = room
			}
		}); err != nil {
			return err
		}
	}
}
