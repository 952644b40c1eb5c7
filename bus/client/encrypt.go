package client

import (
	"context"
	"io"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
)

// currentEpoch returns the room's newest key and member list, for encrypting. It fails if this user does not have the
// newest key. It never falls back to an older key, which a removed member might know.
func (r *roomKeys) currentEpoch(ctx context.Context) (seal.Epoch, error) {
	now := r.keys.cfg.Now()
	age := now.Sub(r.refreshedAt)
	isRefreshDue := age > keyRefreshInterval && now.Sub(r.refreshFailedAt) > keyRetryInterval
	if age > maxKeyAge || isRefreshDue {
		err := r.refresh(ctx)
		switch {
		case err == nil:
		case bus.CodeOf(err) == bus.Unavailable && age <= maxKeyAge:
			r.refreshFailedAt = r.keys.cfg.Now() // the request may have taken longer than keyRetryInterval
		default:
			return seal.Epoch{}, err
		}
	}
	roster := r.newest()
	if roster.Epoch == 0 {
		return seal.Epoch{}, bus.E(bus.Conflict, "room %s has no key yet: its creator must make the first one", r.id).
			WithHint("unibusctl room rekey %s", r.id)
	}
	key, ok := r.secrets[roster.Epoch]
	if !ok && r.allowKeyRequest(r.keys.cfg.Identity.Key()) {
		if err := r.refresh(ctx); err != nil {
			return seal.Epoch{}, err
		}
		roster = r.newest()
		key, ok = r.secrets[roster.Epoch]
	}
	if !ok {
		return seal.Epoch{}, r.errMissingKey(roster)
	}
	return seal.Epoch{Roster: roster, Key: key}, nil
}

func (r *roomKeys) errMissingKey(roster *seal.Roster) error {
	if _, isMember := roster.Member(r.keys.cfg.Identity.Key()); !isMember {
		return bus.E(bus.Forbidden, "no owner of room %s has admitted you to epoch %d yet", r.id, roster.Epoch).
			WithHint("an owner runs: unibusctl room rekey %s --admit %s", r.id, r.keys.cfg.Identity.Key().NKey())
	}
	return bus.E(bus.Unavailable, "your key for epoch %d of room %s is not there yet", roster.Epoch, r.id).
		WithHint("if it does not arrive within ten seconds, an owner runs: unibusctl room rekey %s", r.id)
}

// seal encrypts and signs messages with the room's current key. It accepts at most seal.MaxBatchSize messages.
func (r *roomKeys) seal(ctx context.Context, messages ...seal.Plaintext) ([][]byte, error) {
	if err := r.lock(ctx); err != nil {
		return nil, err
	}
	defer r.unlock()
	epoch, err := r.currentEpoch(ctx)
	if err != nil {
		return nil, err
	}
	if r.sender == nil {
		if r.sender, err = seal.NewSender(r.keys.cfg.Identity, r.keys.cfg.Rand, r.keys.cfg.Now); err != nil {
			return nil, err
		}
	}
	return r.sender.Seal(epoch, messages...)
}

// newEncryptedFile prepares the encryption of a file.
func (k *Keys) newEncryptedFile(ctx context.Context, id bus.RoomID, name bus.BlobName) (*seal.File, error) {
	r := k.keysForRoom(id)
	if err := r.lock(ctx); err != nil {
		return nil, err
	}
	defer r.unlock()
	epoch, err := r.currentEpoch(ctx)
	if err != nil {
		return nil, err
	}
	return seal.NewFile(epoch, k.cfg.Identity, name, k.cfg.Rand, k.cfg.Now())
}

// newFileDecryptor returns a writer that decrypts a file into w.
func (k *Keys) newFileDecryptor(ctx context.Context, id bus.RoomID, name bus.BlobName, w io.Writer) *seal.Opener {
	r := k.keysForRoom(id)
	return seal.NewOpener(name, w, func(epoch uint64) (seal.Epoch, error) { return r.fetchEpoch(ctx, k.cfg.Identity.Key(), epoch) })
}

// checkEncrypted reports whether a room is encrypted. reported is what the servers claim. It returns a bus.Forbidden
// error if they claim that the room is unencrypted but the trust store knows it as encrypted. Without this check, the
// servers could trick a sender into publishing plaintext. k may be nil.
func (k *Keys) checkEncrypted(id bus.RoomID, reported bool) (bool, error) {
	if reported || k == nil {
		return reported, nil
	}
	known := false
	err := k.updateTrust(func(t *Trust) { _, known = t.Rooms[id] })
	if err == nil && known {
		err = bus.E(bus.Forbidden, "the servers say that room %s is not encrypted, but this client has previously seen it as encrypted", id)
		k.raiseAlert(id, bus.UserKey{}, err)
	}
	return false, err
}
