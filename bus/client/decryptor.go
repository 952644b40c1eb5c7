package client

import (
	"context"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
)

// decryptor decrypts the messages of one subscription, or of one page of history.
type decryptor struct {
	roomKeys     *roomKeys
	signatures   seal.SignatureCache
	tracker      *seal.Tracker
	isNonDurable bool // the room is not durable, so messages must be recent
	isFiltered   bool // the subscription filters topics, so gaps are expected

	createdAt time.Time // the stored messages passed to decryptAndCheck existed at this time

	// deleted is the number of messages that the servers report as deleted and that have not yet been matched to a gap
	// in a sender's message counter.
	deleted uint64
}

func (r *roomKeys) newDecryptor(isNonDurable bool) *decryptor {
	return &decryptor{roomKeys: r, tracker: seal.NewTracker(), isNonDurable: isNonDurable, createdAt: time.Now()}
}

// decryptAndCheck decrypts a message and returns its payload. It rejects replayed messages, and raises an alert if one
// of the sender's messages is missing or late.
func (d *decryptor) decryptAndCheck(ctx context.Context, sender bus.UserKey, topic string, raw []byte) ([]byte, error) {
	m, err := d.fetchAndDecrypt(ctx, sender, topic, raw, d.createdAt)
	if err != nil {
		return nil, d.reject(sender, err)
	}
	return d.checkOrder(sender, m)
}

// fetchAndDecrypt decrypts a message, and fetches its key from the servers if the key is not cached. storedBy is a
// local time by which the message had been stored. It is used only in durable rooms (see decryptStored).
func (d *decryptor) fetchAndDecrypt(
	ctx context.Context, sender bus.UserKey, topic string, raw []byte, storedBy time.Time,
) (seal.Message, error) {
	if !d.isNonDurable {
		return d.decryptStored(ctx, sender, topic, raw, storedBy)
	}
	return d.decrypt(sender, topic, raw,
		func(epoch uint64) (seal.Epoch, error) { return d.roomKeys.fetchEpoch(ctx, sender, epoch) })
}

// checkOrder returns the payload of a decrypted message, unless it is stale or replayed. It raises an alert in that case,
// and also if the sender's message counter shows that a message is missing or late. It must be called in order of arrival.
func (d *decryptor) checkOrder(sender bus.UserKey, m seal.Message) ([]byte, error) {
	if err := d.checkFreshness(sender, m); err != nil {
		return nil, d.reject(sender, err)
	}
	order, err := d.tracker.Observe(sender, m)
	if err != nil {
		return nil, d.reject(sender, err)
	}

	switch {
	case order.Missing > 0 && !d.isFiltered: // gaps are expected if the subscription filters topics
		d.alertMissing(sender, order.Missing)
	case order.Late:
		d.raiseAlert(sender, bus.E(bus.Conflict, "message %d from %s arrived out of order", m.Counter, sender))
	}
	return m.Payload, nil
}

// reject raises an alert about a message that can't be accepted because of err, and returns err.
func (d *decryptor) reject(sender bus.UserKey, err error) error {
	// Don't raise an alert for a temporary failure. In a durable room, such a message is tried again.
	isFinal := d.isNonDurable || !mayDecryptLater(err)
	if bus.CodeOf(err) != bus.Unavailable && isFinal {
		d.raiseAlert(sender, err)
	}
	return err
}

// alertMissing raises alerts about a sender's missing messages. It attributes as many as possible to deletions that the
// servers have reported.
func (d *decryptor) alertMissing(sender bus.UserKey, missing uint64) {
	deleted := min(missing, d.deleted)
	d.deleted -= deleted
	if deleted > 0 { // still an alert, because nobody can prove that the deletion was authorized
		d.raiseAlert(sender, bus.E(bus.NotFound, pluralForm(deleted, "%d message of %s was deleted, according to the servers",
			"%d messages of %s were deleted, according to the servers"), deleted, sender))
	}
	if unexplained := missing - deleted; unexplained > 0 {
		d.raiseAlert(sender, bus.E(bus.Unavailable, pluralForm(unexplained, "%d message of %s has not arrived",
			"%d messages of %s have not arrived"), unexplained, sender))
	}
}

func (d *decryptor) raiseAlert(sender bus.UserKey, err error) {
	d.roomKeys.userKeys.raiseAlert(d.roomKeys.roomID, sender, err)
}

// decrypt verifies and decrypts a message. It calls lookupEpoch to get the room key for the epoch (key generation) that
// the message names. It is safe for concurrent use if lookupEpoch is.
func (d *decryptor) decrypt(
	sender bus.UserKey, topic string, raw []byte, lookupEpoch func(epoch uint64) (seal.Epoch, error),
) (seal.Message, error) {
	epoch, err := seal.MessageEpoch(raw)
	if bus.CodeOf(err) == bus.Conflict { // the message has the format of a newer release
		return seal.Message{}, err
	}
	if err != nil {
		return seal.Message{}, bus.E(bus.Forbidden, "a message in room %s is not encrypted", d.roomKeys.roomID)
	}

	epochKey, err := lookupEpoch(epoch)
	if err != nil {
		return seal.Message{}, err
	}
	return epochKey.Open(sender, topic, raw, &d.signatures)
}

// errNoKey means that the key of a message is not cached. The servers may still have it.
var errNoKey = bus.E(bus.Unavailable, "the key of a message is not known yet")

// cachedEpoch returns the cached key and member list of an epoch (key generation), or errNoKey. It does not contact the
// servers.
func (r *roomKeys) cachedEpoch(epoch uint64) (seal.Epoch, error) {
	if e, ok := r.snapshot.Load().epochs[epoch]; ok {
		return e, nil
	}
	return seal.Epoch{}, errNoKey
}

// fetchEpoch returns the key and member list of an epoch (key generation), and fetches them from the servers if the key
// is not cached. Fetches are rate limited per sender.
func (r *roomKeys) fetchEpoch(ctx context.Context, sender bus.UserKey, epoch uint64) (seal.Epoch, error) {
	if e, err := r.cachedEpoch(epoch); err == nil {
		return e, nil
	}

	if err := r.lock(ctx); err != nil {
		return seal.Epoch{}, err
	}
	defer r.unlock()
	return r.lookupEpoch(ctx, sender, epoch)
}

// checkFreshness rejects a message whose timestamp is too far from now, or that is encrypted with a room key that was
// replaced more than oldEpochGrace ago. Such a message is a replay, or comes from a removed member. The check does not
// apply in durable rooms, whose stored messages may be of any age.
func (d *decryptor) checkFreshness(sender bus.UserKey, m seal.Message) error {
	if !d.isNonDurable {
		return nil
	}

	room := d.roomKeys
	now := d.roomKeys.userKeys.cfg.Now()
	if known := room.snapshot.Load(); m.Epoch < known.newest && now.Sub(known.newestSeenAt) > oldEpochGrace {
		return bus.E(bus.Forbidden, "a message from %s in room %s is encrypted with an outdated key (epoch %d)",
			sender, room.roomID, m.Epoch)
	}

	if age := now.Sub(m.SentAt); age.Abs() > clockTolerance {
		return bus.E(bus.Forbidden, "a message of %s in room %s says that it was sent %s ago", sender, room.roomID,
			age.Round(time.Second)).
			WithHint("check the clocks on the sender's host and on this one")
	}
	return nil
}

// pluralForm returns singular if n is 1, and otherwise plural.
func pluralForm[N int | uint64](n N, singular, plural string) string {
	if n == 1 {
		return singular
	}
	return plural
}
