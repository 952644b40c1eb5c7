package client

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
)

// This file decides when a stored message counts as undecryptable. A reader's cursor moves past
// such a message permanently, so neither a rate limit nor a failed request may decide it: only
// keys that were fetched after the message existed.

// keyLookupError is a failure to fetch or verify the keys of a room. It says nothing about the
// message that needed them.
type keyLookupError struct{ error }

func (e keyLookupError) Unwrap() error { return e.error }

// mayDecryptLater reports whether the decryption error err may be temporary, so that the message must be tried again.
func mayDecryptLater(err error) bool {
	return bus.CodeOf(err) == bus.Unavailable || errors.As(err, new(keyLookupError))
}

// decryptStored decrypts a message of a durable room, and fetches its key if needed. existed is a local time at which
// the message was already stored. The message is rejected as invalid only on the basis of keys fetched after that time.
// An error is permanent unless mayDecryptLater reports true for it.
func (d *decryptor) decryptStored(
	ctx context.Context, sender bus.UserKey, topic string, raw []byte, existed time.Time,
) (seal.Message, error) {
	key := func(epoch uint64) (seal.Epoch, error) { return d.roomKeys.fetchEpoch(ctx, sender, epoch) }
	m, err := d.decrypt(sender, topic, raw, key)
	if err == nil || mayDecryptLater(err) || bus.CodeOf(err) == bus.NotFound { // NotFound: from before the user joined
		return m, err
	}
	epoch, malformed := seal.MessageEpoch(raw)
	if malformed != nil || epoch == 0 {
		return m, err
	}
	// The sender's rate limit may have prevented the request, or a restore has replaced the cached epoch.
	if err := d.roomKeys.refetchKeys(ctx, epoch, existed); err != nil {
		return seal.Message{}, keyLookupError{err}
	}
	return d.decrypt(sender, topic, raw, key)
}

// refetchKeys ensures that the key of an epoch (key generation) has been requested from the servers since the time
// existed. It makes at most one request per keyRequestInterval, and one request serves all queued messages. A flood of
// invalid messages therefore delays other messages by only about that interval, and costs the servers little.
func (r *roomKeys) refetchKeys(ctx context.Context, epoch uint64, existed time.Time) error {
	for {
		if err := r.lock(ctx); err != nil {
			return err
		}
		wait, err := r.tryRefetchKeys(ctx, epoch, existed)
		r.unlock()
		if wait <= 0 {
			return err
		}
		if !sleep(ctx, wait) {
			return bus.E(bus.Unavailable, "the key of epoch %d of room %s is not known yet: %w", epoch, r.id, ctx.Err())
		}
	}
}

// tryRefetchKeys requests the room's keys from the servers, unless a request made after existed has already covered
// epoch. If the previous request was too recent, it instead returns how long to wait. The caller holds the lock.
func (r *roomKeys) tryRefetchKeys(ctx context.Context, epoch uint64, existed time.Time) (wait time.Duration, err error) {
	after := max(r.newest().Epoch, 1) - 1
	if _, has := r.secrets[epoch]; !has {
		after = min(after, epoch-1)
	}
	if r.recheckedAt.After(existed) && r.recheckedAfter <= after {
		return 0, nil
	}
	if wait = keyRequestInterval - time.Since(r.recheckedAt); wait > 0 {
		return wait, nil
	}
	began := time.Now()
	if err := r.refreshAfter(ctx, after); err != nil {
		return 0, err
	}
	r.recheckedAt = began
	r.recheckedAfter = after
	return 0, nil
}

// arrivalWatermark provides a local time by which a received message is known to have been stored, without keeping an
// arrival time for each message. observe is safe for concurrent use; only one goroutine may call knownSince.
type arrivalWatermark struct {
	newest atomic.Int64 // when the newest received message was stored, in Unix nanoseconds

	marked   int64 // the value of newest at markedAt
	markedAt time.Time
}

// observe records that a message with this Message.Time was received.
func (w *arrivalWatermark) observe(stored time.Time) {
	for at := stored.UnixNano(); ; {
		if was := w.newest.Load(); at <= was || w.newest.CompareAndSwap(was, at) {
			return
		}
	}
}

// knownSince returns a time on the local clock by which a received message had certainly been stored. stored is the
// message's Time, which comes from a server's clock.
func (w *arrivalWatermark) knownSince(stored time.Time) time.Time {
	if w.markedAt.IsZero() || stored.UnixNano() > w.marked {
		w.marked = w.newest.Load()
		w.markedAt = time.Now()
	}
	return w.markedAt
}

// lookupEpoch returns the key and member list of the epoch (key generation) that a message or file from sender names.
// It fetches them if necessary. It returns a bus.Unavailable error if this user's copy of the key may still arrive. It
// returns a bus.NotFound error if the user was not a member in that epoch. That is normal for a new member and does not
// indicate an attack.
func (r *roomKeys) lookupEpoch(ctx context.Context, sender bus.UserKey, epoch uint64) (seal.Epoch, error) {
	if err := r.extendChainTo(ctx, epoch); err != nil {
		return seal.Epoch{}, keyLookupError{err}
	}
	key, ok := r.secrets[epoch]
	// An existing epoch without a key for this user is not the fault of the sender.
	if epoch <= r.newest().Epoch {
		sender = bus.UserKey{}
	}
	if !ok && epoch >= 1 && r.allowKeyRequest(sender) {
		err := r.refreshAfter(ctx, min(r.newest().Epoch, epoch-1))
		if err == nil {
			err = r.extendChainTo(ctx, epoch) // a new program begins with the newest epochs
		}
		if err != nil {
			r.rateLimits[sender].tokens++ // the sender did not cause this failure, so it does not count
			return seal.Epoch{}, keyLookupError{err}
		}
		if key, ok = r.secrets[epoch]; ok {
			r.rateLimits[sender].tokens++ // the epoch exists, and only unsuccessful requests count
		} else {
			r.rateLimits[sender].updatedAt = r.keys.cfg.Now() // otherwise each slow request would refill the bucket for the next
		}
	}
	if ok {
		return seal.Epoch{Roster: r.chain.at(epoch), Key: key}, nil
	}
	if at := r.chain.at(epoch); at != nil {
		me := r.keys.cfg.Identity.Key()
		if _, isMember := at.Member(me); !isMember {
			return seal.Epoch{}, bus.E(bus.NotFound,
				"you have no key for epoch %d of room %s, because you weren't on the room's signed member list when that key was created",
				epoch, r.id).
				WithHint("to share earlier keys with you, a room owner runs: unibusctl room grant %s %s", r.id, me.NKey())
		}
	}
	if roster := r.newest(); roster.Epoch == epoch && epoch > 0 && r.keys.cfg.Now().Sub(r.newestSeenAt) < keyUploadTimeout {
		return seal.Epoch{}, r.errMissingKey(roster)
	}
	return seal.Epoch{}, bus.E(bus.Forbidden, "a message of room %s is encrypted for epoch %d, for which you have no key", r.id, epoch)
}

// tokenBucket rate limits the key requests that one sender can trigger.
type tokenBucket struct {
	tokens    float64 // available tokens, as of updatedAt
	updatedAt time.Time
}

func (r *roomKeys) allowKeyRequest(sender bus.UserKey) bool {
	now := r.keys.cfg.Now()
	bucket := r.rateLimits[sender]
	if bucket == nil {
		if len(r.rateLimits) > seal.MaxMembers { // some entries belong to removed members
			clear(r.rateLimits)
		}
		bucket = &tokenBucket{keyRequestBurst, now}
		r.rateLimits[sender] = bucket
	}
	bucket.tokens = min(keyRequestBurst, bucket.tokens+float64(now.Sub(bucket.updatedAt))/float64(keyRequestInterval))
	bucket.updatedAt = now
	if bucket.tokens < 1 {
		return false
	}
	bucket.tokens--
	return true
}
