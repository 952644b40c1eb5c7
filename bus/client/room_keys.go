package client

import (
	"context"
	"errors"
	"iter"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
)

// RoomKeyStatus describes the current key and the members of an encrypted room. The client has verified all fields
// except RekeyRequired, Why and Waiting, which are as the servers report them.
type RoomKeyStatus struct {
	Room   bus.RoomID `json:"room"`
	Epoch  uint64     `json:"epoch"` // 0: the room has no key yet
	Roster seal.Hash  `json:"roster"`
	Number string     `json:"number"` // the fingerprint to compare with other members; empty without an epoch
	// Verified is when the room's fingerprint was compared with other members, under the current key or an earlier one.
	// It is nil if that never happened.
	Verified *time.Time   `json:"verified"`
	Signer   *bus.UserKey `json:"signer"`
	Members  int          `json:"members"` // number of members in the signed roster
	HasKey   bool         `json:"has_key"` // this user can read and write
	// Owner reports whether this user is an owner in the signed member list. If the room has no such list yet, it
	// reports whether this user created the room.
	Owner         bool                `json:"owner"`
	RekeyRequired bool                `json:"rekey_required"`
	Why           []bus.RekeyReason   `json:"why"`
	Waiting       []bus.WaitingMember `json:"waiting"`
	Promised      int                 `json:"promised"`  // how many of Waiting get the next key because an owner has admitted them
	Appointed     []Appointed         `json:"appointed"` // owners whom admins have appointed since the fingerprints were compared
}

// RoomStatus fetches and verifies the keys of an encrypted room, and returns their status. A user's first call verifies
// the room's whole key history. If ctx is done first, the next call resumes that work.
func (k *Keys) RoomStatus(ctx context.Context, id bus.RoomID) (RoomKeyStatus, error) {
	r, err := k.lockAndRefresh(ctx, id)
	if err != nil {
		return RoomKeyStatus{}, err
	}
	defer r.unlock()
	if err := r.verifySkippedHistory(ctx); err != nil {
		return RoomKeyStatus{}, err
	}
	return r.status(ctx)
}

// lockAndRefresh locks a room's keys and refreshes them from the servers. On success the caller must
// unlock.
func (k *Keys) lockAndRefresh(ctx context.Context, id bus.RoomID) (*roomKeys, error) {
	r := k.keysForRoom(id)
	err := r.lock(ctx)
	if err == nil {
		if err = r.refresh(ctx); err != nil {
			r.unlock()
		}
	}
	return r, err
}

// keysForRoom returns the key cache of room id, and creates it on first use.
func (k *Keys) keysForRoom(id bus.RoomID) *roomKeys {
	known, ok := k.rooms.Load(id)
	if !ok {
		r := &roomKeys{
			keys: k, id: id, lockCh: make(chan struct{}, 1), secrets: map[uint64]seal.Key{},
			rateLimits: map[bus.UserKey]*tokenBucket{},
		}
		r.updateSnapshot()
		known, _ = k.rooms.LoadOrStore(id, r)
	}
	return known.(*roomKeys)
}

// roomKeys holds the verified rosters and keys of one room. Its methods require the lock, which is
// also held during API requests, so that no goroutine acts on a partial response.
type roomKeys struct {
	keys   *Keys
	id     bus.RoomID
	lockCh chan struct{}

	chain           rosterChain
	secrets         map[uint64]seal.Key // this user's room keys, by epoch
	lastResponse    bus.RoomKeys        // the newest response of the servers, without epochs
	refreshedAt     time.Time           // when the newest response came
	refreshFailedAt time.Time           // when a refresh in currentEpoch last failed
	rateLimits      map[bus.UserKey]*tokenBucket
	newestSeenAt    time.Time // when the newest epoch was first seen
	alertedEpoch    uint64    // appointments up to this epoch have raised an alert in this process
	sender          *seal.Sender

	recheckedAt    time.Time // when the last successful request of refetchKeys began, by the real clock
	recheckedAfter uint64    // that request fetched the epochs after this one

	snapshot atomic.Pointer[knownEpochs]
}

// knownEpochs is a read-only snapshot of what decryption needs, so that readers do not block while
// another goroutine fetches keys.
type knownEpochs struct {
	epochs       map[uint64]seal.Epoch // the epochs whose key this user has
	newest       uint64
	newestSeenAt time.Time
}

// updateSnapshot replaces the snapshot of the room's keys that decryption reads without locking. The caller holds the
// lock.
func (r *roomKeys) updateSnapshot() {
	s := &knownEpochs{epochs: map[uint64]seal.Epoch{}, newest: r.newest().Epoch, newestSeenAt: r.newestSeenAt}
	for epoch, key := range r.secrets {
		s.epochs[epoch] = seal.Epoch{Roster: r.chain.at(epoch), Key: key}
	}
	r.snapshot.Store(s)
}

func (r *roomKeys) lock(ctx context.Context) error {
	select {
	case r.lockCh <- struct{}{}:
		return nil
	case <-ctx.Done():
		return bus.E(bus.Unavailable, "the keys of room %s are still being fetched: %w", r.id, ctx.Err())
	}
}

func (r *roomKeys) unlock() { <-r.lockCh }

func (r *roomKeys) newest() *seal.Roster { return r.chain.newest() }

func (r *roomKeys) status(ctx context.Context) (RoomKeyStatus, error) {
	s := RoomKeyStatus{
		Room: r.id, RekeyRequired: r.lastResponse.RekeyRequired, Why: r.lastResponse.Why,
		Waiting: r.lastResponse.Waiting, Owner: r.lastResponse.Creator == r.keys.cfg.Identity.Key(), Appointed: []Appointed{},
	}
	roster := r.newest()
	if roster.Epoch == 0 {
		return s, nil
	}
	_, s.HasKey = r.secrets[roster.Epoch]
	s.Epoch = roster.Epoch
	s.Roster = roster.Hash()
	s.Number = seal.RoomFingerprint(roster)
	s.Members = len(roster.Members)
	s.Signer = &roster.Signer
	promised, err := r.preAdmitted(ctx)
	if err != nil {
		return s, err
	}
	s.Owner = roster.IsOwner(r.keys.cfg.Identity.Key())
	s.Promised = len(promised)
	err = r.keys.updateTrust(func(t *Trust) {
		known := t.Rooms[r.id]
		s.Verified = known.Verified
		s.Appointed = appointmentsAfter(r.chain, known.Appointed)
	})
	return s, err
}

// preAdmitted returns the members who are waiting for the room's key and have a valid signed admission. An admission is
// signed by an owner, or by a departed member for their own replacement key.
func (r *roomKeys) preAdmitted(ctx context.Context) (out []Admission, err error) {
	taken := map[bus.UserKey]bool{} // departed members who already have a successor
	for _, w := range r.lastResponse.Waiting {
		admission, err := seal.ParseAdmission(w.Admission)
		if err != nil || !w.Key {
			continue
		}
		if err := r.extendChainTo(ctx, admission.Epoch); err != nil {
			return nil, err
		}
		if !admission.IsValid(r.id, w.User, r.chain, r.keys.cfg.Now()) {
			if taken[admission.Owner] || !r.isSuccessor(admission, w.User) {
				continue
			}
			taken[admission.Owner] = true
		}
		out = append(out, Admission{w.User, lowerRole(admission.Role, w.Role)})
	}
	return out, nil
}

// lowerRole returns the role with fewer rights.
func lowerRole(a, b bus.RoomRole) bus.RoomRole {
	if b.Rank() < a.Rank() {
		return b
	}
	return a
}

// refresh fetches and verifies the room's new epochs (key generations). It also fetches the newest known epoch again,
// for two reasons. This user's copy of its key may have arrived since. And after a backup is restored, a different
// epoch may have the same number, so nobody could read messages encrypted with the cached key.
func (r *roomKeys) refresh(ctx context.Context) error {
	return r.refreshAfter(ctx, max(r.newest().Epoch, 1)-1)
}

// errTrustChanged means that another process of this user changed the room's entry in the trust store while the room's
// keys were being fetched. The fetch must be repeated.
var errTrustChanged = errors.New("another program has changed the trust store")

// refreshAfter fetches and verifies the room's epochs (key generations) that follow the epoch after. If one is invalid,
// it changes nothing and returns an error.
//
// A new process starts at the epoch in the trust store, not at epoch 1. If the store does not know the room, the first
// member list must be trusted on first use anyway, so a long history is skipped as far as the servers suggest.
// verifySkippedHistory verifies the skipped part later.
func (r *roomKeys) refreshAfter(ctx context.Context, after uint64) error {
	for {
		// Check the response against the trust store as it was before the request: the response cannot
		// contain an epoch that another process of this user creates meanwhile.
		var known TrustedRoom
		if err := r.keys.updateTrust(func(t *Trust) { known = t.Rooms[r.id] }); err != nil {
			return err
		}
		if len(r.chain) == 0 {
			after = max(known.startEpoch(), 1) - 1
		}
		if err := r.fetchEpochsAfter(ctx, after, known); !errors.Is(err, errTrustChanged) {
			return err
		}
	}
}

func (r *roomKeys) fetchEpochsAfter(ctx context.Context, after uint64, known TrustedRoom) (err error) {
	now := r.keys.cfg.Now()
	chain := slices.Clone(r.chain)
	envelopes := map[uint64][]byte{}
	var page bus.RoomKeys
	for page, err = range r.epochPages(ctx, bus.UserKey{}, after) {
		if err != nil {
			return err
		}
		if len(chain) == 0 && known.Epoch == 0 && after == 0 && page.Next > 0 && page.Begin > page.Next {
			return r.fetchEpochsAfter(ctx, page.Begin-1, known)
		}
		for _, e := range page.Epochs {
			if chain, err = r.verifyAndAppend(chain, page.Creator, e, after); err != nil {
				return r.raiseAlertFor(err)
			}
			envelopes[e.Epoch] = e.Envelope
		}
	}
	if err := r.pinChain(chain, page.Epoch, known, now); err != nil {
		if errors.Is(err, errTrustChanged) {
			return err
		}
		return r.raiseAlertFor(err)
	}
	if chain.newest().Epoch > r.newest().Epoch {
		r.newestSeenAt = now
	}
	page.Epochs = nil
	r.chain = chain
	r.lastResponse = page
	r.refreshedAt = now
	if err := r.alertAppointments(ctx); err != nil {
		return err
	}
	maps.Copy(r.secrets, r.openEnvelopes(envelopes, bus.UserKey{}, r.keys.privateKey))
	r.updateSnapshot()
	return nil
}

// epochPages returns an iterator over the unverified pages of the room's epochs (key generations) that follow the epoch
// after. The pages include the room keys encrypted for this user or, if former is not zero, for that previous identity
// of the user.
func (r *roomKeys) epochPages(ctx context.Context, former bus.UserKey, after uint64) iter.Seq2[bus.RoomKeys, error] {
	return func(yield func(bus.RoomKeys, error) bool) {
		for {
			page, err := r.keys.cfg.API.FormerRoomKeys(ctx, r.id, former, after)
			if !yield(page, err) || err != nil || page.Next <= after || len(page.Epochs) == 0 {
				// the last page, or pages that never end
				return
			}
			after = page.Next
		}
	}
}

// raiseAlertFor raises an alert for err and returns err. It raises none for a bus.Invalid error, which indicates a
// problem with the user's local files.
func (r *roomKeys) raiseAlertFor(err error) error {
	if bus.CodeOf(err) != bus.Invalid {
		r.keys.raiseAlert(r.id, bus.UserKey{}, err)
	}
	return err
}

// parseRoster parses the signed member list in e, and checks that it is for the epoch that e claims.
func (r *roomKeys) parseRoster(e bus.RoomEpoch) (*seal.Roster, error) {
	roster, err := seal.ParseRoster(e.Roster)
	if bus.CodeOf(err) == bus.Conflict { // of a newer release
		return nil, err
	}
	if err != nil {
		return nil, bus.E(bus.Forbidden, "the servers returned an invalid roster (signed member list) for room %s: %w", r.id, err)
	}
	if roster.Epoch != e.Epoch {
		return nil, bus.E(bus.Forbidden, "the servers returned the member list for key epoch %d of room %s when asked for epoch %d",
			roster.Epoch, r.id, e.Epoch)
	}
	return roster, nil
}

// verifyAndAppend verifies that the roster (signed member list) in e follows the last one in chain, and appends it. If
// chain is empty and after is not 0, there is no predecessor to check. That first roster is then either verified later
// by pinChain against the trust store, or trusted on first use.
func (r *roomKeys) verifyAndAppend(chain rosterChain, creator bus.UserKey, e bus.RoomEpoch, after uint64) (rosterChain, error) {
	roster, err := r.parseRoster(e)
	if err != nil {
		return nil, err
	}
	if same := chain.at(e.Epoch); same != nil {
		if roster.Room != r.id || roster.Hash() != same.Hash() {
			return nil, r.errRosterChanged(e.Epoch)
		}
		return chain, nil
	}
	if len(chain) == 0 && after > 0 && e.Epoch == after+1 && roster.Room == r.id {
		return append(chain, roster), nil
	}
	var before *seal.Roster
	if len(chain) > 0 {
		before = chain.newest()
	}
	var admins map[bus.UserKey]TrustedAdmin
	if roster.Appointed != nil {
		if err := r.keys.updateTrust(func(t *Trust) { admins = t.Admins }); err != nil {
			return nil, err
		}
	}
	trusted := func(k bus.UserKey) bool { _, ok := admins[k]; return ok }
	if err := roster.VerifySuccessor(before, r.id, creator, trusted); err != nil {
		return nil, err
	}
	return append(chain, roster), nil
}

func (r *roomKeys) errRosterChanged(epoch uint64) error {
	return bus.E(bus.Forbidden, "the servers returned a different signed member list for room %s (key epoch %d) than before", r.id, epoch).
		WithHint(restoreHint, r.id)
}

// restoreHint is the hint for errors in which the servers return an older state than the client has
// seen.
const restoreHint = "if a backup was restored: unibusctl room verify %s --accept, then restart your programs"

// pinChain checks a room's signed member lists against the trust store, and saves the newest one there. epochs is the
// number of key generations that the servers report, which must match chain. known is the trust store's entry from
// before chain was fetched. If the entry has changed since, pinChain returns errTrustChanged.
func (r *roomKeys) pinChain(chain rosterChain, epochs uint64, known TrustedRoom, now time.Time) error {
	return r.keys.cfg.Trust.Update(func(t *Trust) error {
		was := t.Rooms[r.id]
		newest := chain.newest()
		same := chain.at(known.Epoch)
		switch {
		case was.Epoch != known.Epoch || was.Roster != known.Roster:
			return errTrustChanged
		case epochs < was.Epoch:
			return bus.E(bus.Forbidden,
				"the servers returned key epoch %d of room %s, but this client has already seen epoch %d: they show an old state",
				epochs, r.id, was.Epoch).
				WithHint(restoreHint, r.id)
		case newest.Epoch != epochs:
			return bus.E(bus.Forbidden,
				"the servers report that room %s has %d key epochs, but this client knows of %d: they show an old state, or none",
				r.id, epochs, newest.Epoch).WithHint(restoreHint, r.id)
		case was.Epoch > 0 && (same == nil || same.Hash() != was.Roster):
			return bus.E(bus.Forbidden,
				"the servers show another epoch %d of room %s than before: the room's history was changed", was.Epoch, r.id).
				WithHint(restoreHint, r.id)
		case newest.Epoch == 0:
			return nil
		}
		next := was
		if was.Epoch != newest.Epoch {
			next.Epoch = newest.Epoch
			next.Roster = newest.Hash()
			next.Seen = now.UTC().Truncate(time.Second)
		}
		next.Appointed = max(was.Appointed, newest.Epoch)
		if unreported := appointmentsAfter(chain, was.Appointed); len(unreported) > 0 {
			next.Appointed = unreported[0].Epoch - 1
		}
		if first := chain[0]; was.Epoch == 0 && first.Epoch > 1 {
			next.Skipped = Skipped{first.Epoch, first.Hash()}
		}
		t.Rooms[r.id] = next
		return nil
	})
}

// openEnvelopes decrypts the room keys in envelopes that this user does not have yet, and returns them by epoch (key
// generation). private returns the decryption keys of the user's current identity, or of the former identity given by
// of. An envelope that cannot be decrypted raises an alert and is skipped.
func (r *roomKeys) openEnvelopes(
	envelopes map[uint64][]byte, of bus.UserKey, private func(n uint64) (*seal.PrivateKey, error),
) map[uint64]seal.Key {
	found := map[uint64]seal.Key{}
	for _, epoch := range slices.Sorted(maps.Keys(envelopes)) {
		if _, has := r.secrets[epoch]; has || envelopes[epoch] == nil || r.chain.at(epoch) == nil {
			continue
		}
		var key seal.Key
		var p *seal.PrivateKey
		n, err := seal.EnvelopeKeyNumber(envelopes[epoch])
		if err == nil {
			p, err = private(n)
		}
		if err == nil {
			key, err = seal.OpenEnvelope(envelopes[epoch], p, r.chain.at(epoch), r.newest())
		}
		if err != nil {
			r.keys.raiseAlert(r.id, of, err) // continue without this key
			continue
		}
		found[epoch] = key
	}
	return found
}
