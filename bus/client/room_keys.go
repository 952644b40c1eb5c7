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
	"unibus.internal/bus/internal/rosters"
	"unibus.internal/bus/seal"
)

// RoomKeyStatus describes the current key and the members of an encrypted room. The client has verified all fields
// except RekeyRequired, Why and Waiting, which are as the servers report them.
type RoomKeyStatus struct {
	Room   bus.RoomID `json:"room"`
	Epoch  uint64     `json:"epoch" doc:"The version number of the room's key, or 0 if it has none yet."`
	Roster seal.Hash  `json:"roster" doc:"The hash of the signed member list."`
	Number string     `json:"number" doc:"A fingerprint to compare with other members."`
	// Verified is when the room's fingerprint was compared with other members, under the current key or an earlier one.
	// It is nil if that never happened.
	Verified *time.Time   `json:"verified" doc:"When you last confirmed the fingerprint."`
	Signer   *bus.UserKey `json:"signer" doc:"Who signed the member list."`
	Members  int          `json:"members" doc:"The number of members in the signed list."`
	HasKey   bool         `json:"has_key" doc:"True if you have the key needed to read and publish."`
	// Owner reports whether this user is an owner in the signed member list. If the room has no such list yet, it
	// reports whether this user created the room.
	Owner         bool                `json:"owner" doc:"True if you can create the next key."`
	RekeyRequired bool                `json:"rekey_required"`
	Why           []bus.RekeyReason   `json:"why" doc:"The reasons why the key that encrypts the room's messages must be replaced."`
	Waiting       []bus.WaitingMember `json:"waiting" doc:"Members whose new role won't take effect until an owner signs the member list again."`
	Promised      int                 `json:"promised" doc:"How many of the waiting members an owner has already approved."`
	Appointed     []Appointed         `json:"appointed" doc:"Owners that an admin has appointed since you confirmed the fingerprint. If there are any, the exit code is 1."`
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
	if err := r.lock(ctx); err != nil {
		return nil, err
	}
	if err := r.refresh(ctx); err != nil {
		r.unlock()
		return nil, err
	}
	return r, nil
}

// keysForRoom returns the key cache of room id, and creates it on first use.
func (k *Keys) keysForRoom(id bus.RoomID) *roomKeys {
	cached, ok := k.rooms.Load(id)
	if !ok {
		r := &roomKeys{
			userKeys: k, roomID: id, lockCh: make(chan struct{}, 1), keysByEpoch: map[uint64]seal.Key{},
			rateLimits: map[bus.UserKey]*tokenBucket{},
		}
		r.publishKeysToDecryptors()
		cached, _ = k.rooms.LoadOrStore(id, r)
	}
	return cached.(*roomKeys)
}

// roomKeys holds the verified rosters (signed member lists) and keys of one encrypted room. Its methods require the
// lock, which is also held during API requests, so that no goroutine acts on a partial response.
type roomKeys struct {
	userKeys *Keys
	roomID   bus.RoomID
	lockCh   chan struct{}

	rosters         rosters.Chain
	keysByEpoch     map[uint64]seal.Key // the room keys that this user has, by epoch (key generation)
	lastResponse    bus.RoomKeys        // the newest response of the servers, without epochs
	refreshedAt     time.Time           // when the newest response came
	refreshFailedAt time.Time           // when a refresh in currentEpoch last failed
	rateLimits      map[bus.UserKey]*tokenBucket
	newestSeenAt    time.Time // when the newest epoch was first seen
	alertedEpoch    uint64    // appointments up to this epoch have raised an alert in this process
	encrypter       *seal.Sender

	lastRefetchAt         time.Time // when the last successful request of refetchKeys began, by the real clock
	lastRefetchAfterEpoch uint64    // that request fetched the epochs after this one

	snapshot atomic.Pointer[knownEpochs]
}

// knownEpochs is a read-only snapshot of what decryption needs, so that readers do not block while
// another goroutine fetches keys.
type knownEpochs struct {
	epochs       map[uint64]seal.Epoch // the epochs whose key this user has
	newest       uint64
	newestSeenAt time.Time
}

// publishKeysToDecryptors replaces the snapshot of the room's keys that decryption reads without locking. The caller holds the
// lock.
func (r *roomKeys) publishKeysToDecryptors() {
	snapshot := &knownEpochs{epochs: map[uint64]seal.Epoch{}, newest: r.newestRoster().Epoch, newestSeenAt: r.newestSeenAt}
	for epoch, key := range r.keysByEpoch {
		snapshot.epochs[epoch] = seal.Epoch{Roster: r.rosters.At(epoch), Key: key}
	}
	r.snapshot.Store(snapshot)
}

// lock takes the room's lock. It returns a bus.Unavailable error if ctx is canceled first.
func (r *roomKeys) lock(ctx context.Context) error {
	select {
	case r.lockCh <- struct{}{}:
		return nil
	case <-ctx.Done():
		return bus.E(bus.Unavailable, "the keys of room %s are still being fetched: %w", r.roomID, ctx.Err())
	}
}

func (r *roomKeys) unlock() { <-r.lockCh }

func (r *roomKeys) newestRoster() *seal.Roster { return r.rosters.Newest() }

// status describes the room's current key and members, from the cached state and the trust store. The caller holds the
// lock.
func (r *roomKeys) status(ctx context.Context) (RoomKeyStatus, error) {
	// The servers' last response supplies the fields that can't be verified. Until the room has a roster (signed member
	// list), its creator counts as the owner.
	status := RoomKeyStatus{
		Room: r.roomID, RekeyRequired: r.lastResponse.RekeyRequired, Why: r.lastResponse.Why,
		Waiting: r.lastResponse.Waiting, Owner: r.lastResponse.Creator == r.userKeys.cfg.Identity.Key(), Appointed: []Appointed{},
	}

	roster := r.newestRoster()
	if roster.Epoch == 0 { // the room has no key yet
		return status, nil
	}

	_, status.HasKey = r.keysByEpoch[roster.Epoch]
	status.Epoch = roster.Epoch
	status.Roster = roster.Hash()
	status.Number = seal.RoomFingerprint(roster) // the fingerprint that members compare
	status.Members = len(roster.Members)
	status.Signer = &roster.Signer

	preAdmitted, err := r.preAdmitted(ctx)
	if err != nil {
		return status, err
	}
	status.Owner = roster.IsOwner(r.userKeys.cfg.Identity.Key())
	status.Promised = len(preAdmitted) // waiting members who are already approved for the next key

	// Read from the trust store when the user last compared the fingerprint, and list the owners that admins have
	// appointed since.
	err = r.userKeys.updateTrust(func(t *Trust) {
		trusted := t.Rooms[r.roomID]
		status.Verified = trusted.Verified
		status.Appointed = appointmentsAfter(r.rosters, trusted.Appointed)
	})
	return status, err
}

// preAdmitted returns the members who are waiting for an encrypted room's key, and may be given it because they have an
// admission (a signed approval). Two kinds are accepted:
//
//   - One that an owner has signed.
//   - One that a member has signed with their old key, for the key that replaces it. Each old key can name only one
//     successor.
//
// Each member gets the lower of the role in the admission and the role that the servers report.
func (r *roomKeys) preAdmitted(ctx context.Context) (admitted []Admission, err error) {
	hasNamedSuccessor := map[bus.UserKey]bool{} // the old keys whose admission has been accepted
	for _, waiting := range r.lastResponse.Waiting {
		admission, err := seal.ParseAdmission(waiting.Admission)

		// Skip a member who has no admission, or hasn't published an encryption key (the flag Key).
		if err != nil || !waiting.Key {
			continue
		}

		// Fetch the signed member lists back to the admission's epoch (key generation), to check its signer against
		// them.
		if err := r.extendChainTo(ctx, admission.Epoch); err != nil {
			return nil, err
		}

		// IsValid tests for the first kind. If that fails, test for the second. admission.Owner is then the old key
		// that signed it, which needn't be an owner's.
		if !admission.IsValid(r.roomID, waiting.User, r.rosters, r.userKeys.cfg.Now()) {
			if hasNamedSuccessor[admission.Owner] || !r.isSuccessor(admission, waiting.User) {
				continue
			}
			hasNamedSuccessor[admission.Owner] = true
		}

		admitted = append(admitted, Admission{waiting.User, lowerRole(admission.Role, waiting.Role)})
	}
	return admitted, nil
}

// lowerRole returns the role with fewer permissions.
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
	return r.refreshAfter(ctx, max(r.newestRoster().Epoch, 1)-1)
}

// errTrustChanged means that another process of this user changed the room's entry in the trust store while the room's
// keys were being fetched. The fetch must be repeated.
var errTrustChanged = errors.New("another program has changed the trust store")

// refreshAfter fetches and verifies the room's epochs (key generations) that follow afterEpoch. If one is invalid, it
// changes nothing and returns an error. It starts over if another process changes the room's entry in the trust store
// meanwhile.
func (r *roomKeys) refreshAfter(ctx context.Context, afterEpoch uint64) error {
	for {
		// Check the response against the trust store as it was before the request: the response cannot
		// contain an epoch that another process of this user creates meanwhile.
		var trusted TrustedRoom
		if err := r.userKeys.updateTrust(func(t *Trust) { trusted = t.Rooms[r.roomID] }); err != nil { // only reads the trust store
			return err
		}

		// If nothing is cached yet, resume from the epoch in the trust store, or from epoch 1 if it has none. Subtract
		// 1 so that the fetch includes that epoch.
		if len(r.rosters) == 0 {
			afterEpoch = max(trusted.startEpoch(), 1) - 1
		}

		if err := r.fetchEpochsAfter(ctx, afterEpoch, trusted); !errors.Is(err, errTrustChanged) {
			return err
		}
	}
}

// fetchEpochsAfter fetches the room's epochs (key generations) that follow afterEpoch, verifies them, and caches their
// rosters (signed member lists) and keys. trusted is what the local trust store knew about the room before the request.
// If verification fails, it raises an alert and caches nothing.
func (r *roomKeys) fetchEpochsAfter(ctx context.Context, afterEpoch uint64, trusted TrustedRoom) (err error) {
	now := r.userKeys.cfg.Now()
	chain := slices.Clone(r.rosters)
	envelopes := map[uint64][]byte{} // the room keys, encrypted for this user, by epoch
	var page bus.RoomKeys            // declared here so that the last page outlives the loop

	for page, err = range r.epochPages(ctx, bus.UserKey{} /* current identity */, afterEpoch) {
		if err != nil {
			return err
		}

		// A client that has never seen the room must take its first roster on trust anyway, so it can skip a long
		// history and verify that later. The servers suggest an epoch to start at (Begin). If that saves pages, start
		// over from there. The new call has a nonzero afterEpoch, so it can't get here again.
		isNewRoom := len(chain) == 0 && trusted.Epoch == 0 && afterEpoch == 0
		savesPages := page.Next > 0 && page.Begin > page.Next // the next page would begin after epoch Next
		if isNewRoom && savesPages {
			return r.fetchEpochsAfter(ctx, page.Begin-1, trusted)
		}

		for _, e := range page.Epochs {
			chain, err = r.verifyAndAppend(chain, page.Creator, e, afterEpoch)
			if err != nil {
				return r.raiseAlertFor(err)
			}
			envelopes[e.Epoch] = e.Envelope
		}
	}

	// Check the result against the trust store, and save it there. page.Epoch is the room's newest epoch, according to
	// the servers.
	if err := r.pinChain(chain, page.Epoch, trusted, now); err != nil {
		if errors.Is(err, errTrustChanged) {
			return err
		}
		return r.raiseAlertFor(err)
	}

	// Everything is verified, so update the cache.
	if chain.Newest().Epoch > r.newestRoster().Epoch {
		r.newestSeenAt = now
	}
	page.Epochs = nil // lastResponse needs only the room's status
	r.rosters = chain
	r.lastResponse = page
	r.refreshedAt = now

	// Warn the user about any owners that an admin has appointed, and then decrypt the new room keys.
	if err := r.alertAppointments(ctx); err != nil {
		return err
	}
	maps.Copy(r.keysByEpoch, r.openEnvelopes(envelopes, bus.UserKey{} /* current identity */, r.userKeys.privateKey))
	r.publishKeysToDecryptors()
	return nil
}

// epochPages returns an iterator over the unverified pages of the room's epochs (key generations) that follow
// afterEpoch. The pages include the room keys encrypted for this user or, if former is not zero, for that previous
// identity of the user.
func (r *roomKeys) epochPages(ctx context.Context, former bus.UserKey, afterEpoch uint64) iter.Seq2[bus.RoomKeys, error] {
	return func(yield func(bus.RoomKeys, error) bool) {
		for {
			page, err := r.userKeys.cfg.API.FormerRoomKeys(ctx, r.roomID, former, afterEpoch)

			// Stop at the last page, and also at a page that makes no progress.
			if !yield(page, err) || err != nil || page.Next <= afterEpoch || len(page.Epochs) == 0 {
				return
			}
			afterEpoch = page.Next
		}
	}
}

// raiseAlertFor raises an alert for err and returns err. It raises none for a bus.Invalid error, which indicates a
// problem with the user's local files.
func (r *roomKeys) raiseAlertFor(err error) error {
	if bus.CodeOf(err) != bus.Invalid {
		r.userKeys.raiseAlert(r.roomID, bus.UserKey{} /* no particular user */, err)
	}
	return err
}

// verifyAndAppend verifies that the roster (signed member list) in e follows the last one in chain, and returns chain
// with the roster appended. creator is the room's creator, and afterEpoch is the epoch after which the fetch began.
func (r *roomKeys) verifyAndAppend(chain rosters.Chain, creator bus.UserKey, e bus.RoomEpoch, afterEpoch uint64) (rosters.Chain, error) {
	roster, err := rosters.Parse(r.roomID, e)
	if err != nil {
		return nil, err
	}

	// A roster that we already have must not have changed.
	if known := chain.At(e.Epoch); known != nil {
		if roster.Room != r.roomID || roster.Hash() != known.Hash() {
			return nil, rosters.ChangedError(r.roomID, e.Epoch)
		}
		return chain, nil
	}

	// If the fetch began in the middle of the history, the first roster has no predecessor to check. pinChain later
	// compares the chain with the hash in the trust store, this client's local record of what it has accepted. If the
	// room has no hash there, the roster is trusted on first use.
	if len(chain) == 0 && afterEpoch > 0 && e.Epoch == afterEpoch+1 && roster.Room == r.roomID {
		return append(chain, roster), nil
	}

	var previous *seal.Roster
	if len(chain) > 0 {
		previous = chain.Newest()
	}

	// If an admin has appointed the roster's signer, the user must trust that admin.
	var admins map[bus.UserKey]TrustedAdmin
	if roster.Appointed != nil {
		if err := r.userKeys.updateTrust(func(t *Trust) { admins = t.Admins }); err != nil { // only reads the trust store
			return nil, err
		}
	}
	isTrustedAdmin := func(k bus.UserKey) bool { _, ok := admins[k]; return ok }
	if err := roster.VerifySuccessor(previous, r.roomID, creator, isTrustedAdmin); err != nil {
		return nil, err
	}
	return append(chain, roster), nil
}

// pinChain detects servers that roll back or rewrite an encrypted room's history. That history is a hash chain of
// rosters (signed member lists), one for each epoch (key generation). The local trust store has a "pin" for the room:
// the number and hash of the newest roster that this client has accepted.
//
// pinChain checks that chain contains the pinned roster and ends at reportedEpoch, the newest epoch according to the
// servers. It then moves the pin to the end of chain. If another process has moved the pin since chain was fetched, it
// returns errTrustChanged instead.
func (r *roomKeys) pinChain(chain rosters.Chain, reportedEpoch uint64, entryBeforeFetch TrustedRoom, now time.Time) error {
	return r.userKeys.cfg.Trust.Update(func(t *Trust) error {
		entry := t.Rooms[r.roomID]
		if entry.Epoch != entryBeforeFetch.Epoch || entry.Roster != entryBeforeFetch.Roster {
			return errTrustChanged
		}
		if err := chain.VerifyAgainstPin(r.roomID, entry.Epoch, entry.Roster, reportedEpoch); err != nil {
			return err
		}

		if reportedEpoch > 0 { // otherwise the room has no key yet, so there is nothing to save
			t.Rooms[r.roomID] = movePin(entry, chain, now)
		}
		return nil
	})
}

// movePin returns a room's entry in the trust store after the client has accepted chain, which must not be empty.
func movePin(entry TrustedRoom, chain rosters.Chain, now time.Time) TrustedRoom {
	newest := chain.Newest()
	updated := entry
	if entry.Epoch != newest.Epoch {
		updated.Epoch = newest.Epoch
		updated.Roster = newest.Hash()
		updated.Seen = now.UTC().Truncate(time.Second)
	}

	// The user must be warned whenever an admin has appointed an owner. Appointed is the epoch up to which no such
	// warning is outstanding. Advance it to the newest epoch, or if the user has yet to confirm an appointment,
	// only to the epoch before that one.
	updated.Appointed = max(entry.Appointed, newest.Epoch)
	if unconfirmed := appointmentsAfter(chain, entry.Appointed); len(unconfirmed) > 0 {
		updated.Appointed = unconfirmed[0].Epoch - 1
	}

	// If this is the first time that we see the room and the early history was skipped, remember to verify it
	// later.
	if first := chain[0]; entry.Epoch == 0 && first.Epoch > 1 {
		updated.Skipped = Skipped{first.Epoch, first.Hash()}
	}
	return updated
}

// openEnvelopes decrypts envelopes, which are room keys encrypted for one user, and returns the keys by epoch (key
// generation). It skips keys that are already cached. privateKey looks up that user's decryption keys. An envelope that
// cannot be decrypted is skipped, and raises an alert about alertUser, which may be zero.
func (r *roomKeys) openEnvelopes(
	envelopes map[uint64][]byte, alertUser bus.UserKey, privateKey func(keyNumber uint64) (*seal.PrivateKey, error),
) map[uint64]seal.Key {
	keys := map[uint64]seal.Key{}
	for _, epoch := range slices.Sorted(maps.Keys(envelopes)) {
		// Also skip an epoch that has no envelope, or no known roster (signed member list) to check the key against.
		if _, hasKey := r.keysByEpoch[epoch]; hasKey || envelopes[epoch] == nil || r.rosters.At(epoch) == nil {
			continue
		}

		key, err := r.openEnvelope(epoch, envelopes[epoch], privateKey)
		if err != nil {
			r.userKeys.raiseAlert(r.roomID, alertUser, err) // continue without this key
			continue
		}
		keys[epoch] = key
	}
	return keys
}

// openEnvelope decrypts the room key of one epoch, and checks it against that epoch's roster (signed member list).
func (r *roomKeys) openEnvelope(
	epoch uint64, envelope []byte, privateKey func(keyNumber uint64) (*seal.PrivateKey, error),
) (seal.Key, error) {
	keyNumber, err := seal.EnvelopeKeyNumber(envelope)
	if err != nil {
		return seal.Key{}, err
	}
	private, err := privateKey(keyNumber)
	if err != nil {
		return seal.Key{}, err
	}
	return seal.OpenEnvelope(envelope, private, r.rosters.At(epoch), r.newestRoster())
}
