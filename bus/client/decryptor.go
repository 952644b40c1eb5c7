package client

import (
	"context"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
)

// decryptor decrypts the messages of one subscription, or of one page of history.
type decryptor struct {
	keys        *roomKeys
	signatures  seal.SignatureCache
	tracker     *seal.Tracker
	isPlainRoom bool // the room is not durable, so messages must be recent
	isFiltered  bool // the subscription filters topics, so gaps are expected

	createdAt time.Time // the stored messages passed to decryptAndCheck existed at this time

	// deleted is the number of messages that the servers report as deleted and that have not yet been matched to a gap
	// in a sender's message counter.
	deleted uint64
}

func (r *roomKeys) newDecryptor(isPlainRoom bool) *decryptor {
	return &decryptor{keys: r, tracker: seal.NewTracker(), isPlainRoom: isPlainRoom, createdAt: time.Now()}
}

// decryptAndCheck decrypts a message and returns its payload. It rejects replayed messages, and raises an alert if one
// of the sender's messages is missing or late.
func (d *decryptor) decryptAndCheck(ctx context.Context, sender bus.UserKey, topic string, raw []byte) ([]byte, error) {
	m, err := d.fetchAndDecrypt(ctx, sender, topic, raw, d.createdAt)
	return d.checkOrder(sender, m, err)
}

// fetchAndDecrypt decrypts a message, and fetches its key from the servers if the key is not cached. existed is a local
// time at which the message was already stored; it is used only in durable rooms (see decryptStored).
func (d *decryptor) fetchAndDecrypt(
	ctx context.Context, sender bus.UserKey, topic string, raw []byte, existed time.Time,
) (seal.Message, error) {
	if !d.isPlainRoom {
		return d.decryptStored(ctx, sender, topic, raw, existed)
	}
	return d.decrypt(sender, topic, raw, func(epoch uint64) (seal.Epoch, error) { return d.keys.fetchEpoch(ctx, sender, epoch) })
}

// checkOrder takes the result of decrypting a message, and returns the payload unless the message is stale or replayed.
// It raises an alert if one of the sender's messages is missing or late. It must be called in order of arrival.
func (d *decryptor) checkOrder(sender bus.UserKey, m seal.Message, err error) ([]byte, error) {
	if err == nil {
		err = d.checkFreshness(sender, m)
	}
	var order seal.Order
	if err == nil {
		order, err = d.tracker.Observe(sender, m)
	}
	k := d.keys.keys
	if err != nil {
		isFinal := d.isPlainRoom || !mayDecryptLater(err) // a message whose failure is not final is tried again
		if bus.CodeOf(err) != bus.Unavailable && isFinal {
			k.raiseAlert(d.keys.id, sender, err)
		}
		return nil, err
	}
	switch {
	case order.Missing > 0 && !d.isFiltered:
		deleted := min(order.Missing, d.deleted)
		d.deleted -= deleted
		if deleted > 0 { // nobody can prove that it was deleted by somebody with the right to do so
			k.raiseAlert(d.keys.id, sender, bus.E(bus.NotFound, "%d messages of %s were deleted, according to the servers", deleted, sender))
		}
		if order.Missing > deleted {
			k.raiseAlert(d.keys.id, sender, bus.E(bus.Unavailable, "%d messages of %s have not arrived", order.Missing-deleted, sender))
		}
	case order.Late:
		k.raiseAlert(d.keys.id, sender, bus.E(bus.Conflict, "message %d from %s arrived out of order", m.Counter, sender))
	}
	return m.Payload, nil
}

// decrypt verifies and decrypts a message, calling key to look up the room key that the message names. It is safe for
// concurrent use if the key function is.
func (d *decryptor) decrypt(
	sender bus.UserKey, topic string, raw []byte, key func(epoch uint64) (seal.Epoch, error),
) (seal.Message, error) {
	epoch, err := seal.MessageEpoch(raw)
	if bus.CodeOf(err) == bus.Conflict {
		return seal.Message{}, err
	}
	if err != nil {
		return seal.Message{}, bus.E(bus.Forbidden, "a message in room %s is not encrypted", d.keys.id)
	}
	e, err := key(epoch)
	if err != nil {
		return seal.Message{}, err
	}
	return e.Open(sender, topic, raw, &d.signatures)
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

// checkFreshness rejects a message whose timestamp is too far from now, or that is encrypted with an outdated room key.
// Such a message is a replay, or comes from a removed member. The check does not apply in durable rooms.
func (d *decryptor) checkFreshness(sender bus.UserKey, m seal.Message) error {
	if !d.isPlainRoom {
		return nil
	}
	r := d.keys
	now := d.keys.keys.cfg.Now()
	if s := r.snapshot.Load(); m.Epoch < s.newest && now.Sub(s.newestSeenAt) > oldEpochGrace {
		return bus.E(bus.Forbidden, "a message from %s in room %s is encrypted with an outdated key (epoch %d)", sender, r.id, m.Epoch)
	}
	if age := now.Sub(m.SentAt); age.Abs() > clockTolerance {
		return bus.E(bus.Forbidden, "a message of %s in room %s says that it was sent %s ago", sender, r.id,
			age.Round(time.Second)).
			WithHint("check the clocks on the sender's host and on this one")
	}
	return nil
}
