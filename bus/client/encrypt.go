package client

import (
	"context"
	"io"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
)

// currentEpoch returns the room's newest key and member list, for encrypting. It fails if this user does not have the
// newest key. It never falls back to an older key, which a removed member might know. The caller holds the room's lock.
func (r *roomKeys) currentEpoch(ctx context.Context) (seal.Epoch, error) {
	// Check for a newer key from time to time. If no node responds, keep using the cached key for up to maxKeyAge.
	now := r.userKeys.cfg.Now()
	age := now.Sub(r.refreshedAt)
	isRefreshDue := age > keyRefreshInterval && now.Sub(r.refreshFailedAt) > keyRetryInterval
	if age > maxKeyAge || isRefreshDue {
		err := r.refresh(ctx)
		switch {
		case err == nil:
		case bus.CodeOf(err) == bus.Unavailable && age <= maxKeyAge:
			r.refreshFailedAt = r.userKeys.cfg.Now() // not "now": the request may have taken longer than keyRetryInterval
		default:
			return seal.Epoch{}, err
		}
	}

	roster := r.newestRoster()
	if roster.Epoch == 0 { // epochs number the room's keys, starting at 1
		return seal.Epoch{}, bus.E(bus.Conflict, "room %s has no key yet: its creator must make the first one", r.roomID).
			WithHint("unibusctl room rekey %s", r.roomID)
	}

	// This user's copy of the key may have been uploaded since the last refresh. Ask again, if the rate limit allows
	// it.
	key, hasKey := r.keysByEpoch[roster.Epoch]
	if !hasKey && r.allowKeyRequest(r.userKeys.cfg.Identity.Key()) {
		if err := r.refresh(ctx); err != nil {
			return seal.Epoch{}, err
		}
		roster = r.newestRoster()
		key, hasKey = r.keysByEpoch[roster.Epoch]
	}

	if !hasKey {
		return seal.Epoch{}, r.errMissingKey(roster)
	}
	return seal.Epoch{Roster: roster, Key: key}, nil
}

// errMissingKey returns the error for a user who lacks the room key that belongs to roster (a signed member list). It
// is bus.Forbidden if the user isn't in the roster, and bus.Unavailable if the key may still arrive.
func (r *roomKeys) errMissingKey(roster *seal.Roster) error {
	if _, isMember := roster.Member(r.userKeys.cfg.Identity.Key()); !isMember {
		return bus.E(bus.Forbidden, "no owner of room %s has admitted you to epoch %d yet", r.roomID, roster.Epoch).
			WithHint("an owner runs: unibusctl room rekey %s --admit %s", r.roomID, r.userKeys.cfg.Identity.Key().NKey())
	}
	return bus.E(bus.Unavailable, "your key for epoch %d of room %s is not there yet", roster.Epoch, r.roomID).
		WithHint("if it does not arrive within ten seconds, an owner runs: unibusctl room rekey %s", r.roomID)
}

// encrypt encrypts and signs messages with the room's current key. It accepts at most seal.MaxBatchSize messages.
func (r *roomKeys) encrypt(ctx context.Context, messages ...seal.Plaintext) ([][]byte, error) {
	if err := r.lock(ctx); err != nil {
		return nil, err
	}
	defer r.unlock()

	epoch, err := r.currentEpoch(ctx)
	if err != nil {
		return nil, err
	}

	// The sender numbers and signs this user's messages. Create it on first use.
	if r.encrypter == nil {
		if r.encrypter, err = seal.NewSender(r.userKeys.cfg.Identity, r.userKeys.cfg.Rand, r.userKeys.cfg.Now); err != nil {
			return nil, err
		}
	}
	return r.encrypter.Seal(epoch, messages...)
}

// newEncryptedFile prepares to encrypt the named file with the current key of room id.
func (k *Keys) newEncryptedFile(ctx context.Context, id bus.RoomID, name bus.BlobName) (*seal.File, error) {
	r := k.keysForRoom(id)
	if err := r.lock(ctx); err != nil {
		return nil, err
	}
	defer r.unlock()

	epoch, err := r.currentEpoch(ctx) // the room's current key and member list
	if err != nil {
		return nil, err
	}
	return seal.NewFile(epoch, k.cfg.Identity, name, k.cfg.Rand, k.cfg.Now())
}

// newFileDecryptor returns a writer that decrypts a file into w.
func (k *Keys) newFileDecryptor(ctx context.Context, id bus.RoomID, name bus.BlobName, w io.Writer) *seal.Opener {
	r := k.keysForRoom(id)
	return seal.NewOpener(name, w,
		func(epoch uint64) (seal.Epoch, error) { return r.fetchEpoch(ctx, k.cfg.Identity.Key(), epoch) })
}

// checkEncrypted reports whether a room is encrypted. It returns a bus.Forbidden error if the servers claim that the
// room is unencrypted but the trust store knows it as encrypted. Without this check, the servers could trick a sender
// into publishing plaintext. k may be nil.
func (k *Keys) checkEncrypted(id bus.RoomID, serversSayEncrypted bool) (bool, error) {
	if serversSayEncrypted || k == nil {
		return serversSayEncrypted, nil
	}

	// The trust store contains only encrypted rooms.
	knownAsEncrypted := false
	err := k.updateTrust(func(t *Trust) { _, knownAsEncrypted = t.Rooms[id] }) // only reads the trust store
	if err != nil || !knownAsEncrypted {
		return false, err
	}

	err = bus.E(bus.Forbidden, "the servers say that room %s is not encrypted, but this client has previously seen it as encrypted", id)
	k.raiseAlert(id, bus.UserKey{} /* no particular user */, err)
	return false, err
}
