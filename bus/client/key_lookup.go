package client

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
)

// This file decides when a stored message counts as undecryptable. A reader's cursor moves past such a message
// permanently, so the decision must not rest on a rate limit or a failed request. It may only rest on keys that were
// fetched after the message existed.

// keyLookupError is a failure to fetch or verify the keys of a room. It says nothing about the
// message that needed them.
type keyLookupError struct{ error }

func (e keyLookupError) Unwrap() error { return e.error }

// mayDecryptLater reports whether the decryption error err may be temporary, so that the message must be tried again.
func mayDecryptLater(err error) bool {
	return bus.CodeOf(err) == bus.Unavailable || errors.As(err, new(keyLookupError))
}

// decryptStored decrypts a message of a durable room, and fetches its key if needed. storedBy is a local time at which
// the message was already stored. The message is rejected as invalid only on the basis of keys fetched after that time.
// An error is permanent unless mayDecryptLater reports true for it.
func (d *decryptor) decryptStored(
	ctx context.Context, sender bus.UserKey, topic string, raw []byte, storedBy time.Time,
) (seal.Message, error) {
	lookupEpoch := func(epoch uint64) (seal.Epoch, error) { return d.roomKeys.fetchEpoch(ctx, sender, epoch) }
	m, err := d.decrypt(sender, topic, raw, lookupEpoch)
	if err == nil || mayDecryptLater(err) || bus.CodeOf(err) == bus.NotFound { // NotFound: the message is from before the user joined
		return m, err
	}

	// A message that names no valid epoch (key generation) can't be decrypted with any key.
	epoch, parseErr := seal.MessageEpoch(raw)
	if parseErr != nil || epoch == 0 {
		return m, err
	}
	// Fetch the key again before giving up. The sender's rate limit may have prevented the request, or a restore may
	// have replaced the cached key.
	if err := d.roomKeys.refetchKeys(ctx, epoch, storedBy); err != nil {
		return seal.Message{}, keyLookupError{err}
	}
	return d.decrypt(sender, topic, raw, lookupEpoch)
}

// refetchKeys ensures that the key of an epoch (key generation) has been requested from the servers after the time
// since. It makes at most one request per keyRequestInterval, and one request serves all queued messages. A flood of
// invalid messages therefore delays other messages by only about that interval, and costs the servers little.
func (r *roomKeys) refetchKeys(ctx context.Context, epoch uint64, since time.Time) error {
	for {
		if err := r.lock(ctx); err != nil {
			return err
		}
		wait, err := r.tryRefetchKeys(ctx, epoch, since)
		r.unlock()
		if wait <= 0 {
			return err
		}

		if !sleep(ctx, wait) {
			return bus.E(bus.Unavailable, "the key of epoch %d of room %s is not known yet: %w", epoch, r.roomID, ctx.Err())
		}
	}
}

// tryRefetchKeys requests the room's keys from the servers, unless a request made after the time since has already
// covered epoch (a key generation). If the previous request was too recent, it instead returns how long to wait. The
// caller holds the lock.
func (r *roomKeys) tryRefetchKeys(ctx context.Context, epoch uint64, since time.Time) (wait time.Duration, err error) {
	// The request fetches the epochs after afterEpoch. Make it include the newest known epoch, and the wanted epoch if
	// its key is missing.
	afterEpoch := max(r.newestRoster().Epoch, 1) - 1
	if _, hasKey := r.keysByEpoch[epoch]; !hasKey {
		afterEpoch = min(afterEpoch, epoch-1)
	}

	if r.recheckedAt.After(since) && r.recheckedAfter <= afterEpoch { // recheckedAt and recheckedAfter describe the previous request
		return 0, nil
	}
	if wait = keyRequestInterval - time.Since(r.recheckedAt); wait > 0 {
		return wait, nil
	}

	began := time.Now()
	if err := r.refreshAfter(ctx, afterEpoch); err != nil {
		return 0, err
	}
	r.recheckedAt = began
	r.recheckedAfter = afterEpoch
	return 0, nil
}

// arrivalWatermark provides a local time by which a received message is known to have been stored, without keeping an
// arrival time for each message. observe is safe for concurrent use; only one goroutine may call knownSince.
type arrivalWatermark struct {
	newestStoredAt atomic.Int64 // when the newest received message was stored, in Unix nanoseconds

	newestAtMark int64 // the value of newestStoredAt at markedAt
	markedAt     time.Time
}

// observe records that a message was received that a server stored at the given time. It keeps the latest such time.
func (w *arrivalWatermark) observe(stored time.Time) {
	for nanos := stored.UnixNano(); ; {
		if current := w.newestStoredAt.Load(); nanos <= current || w.newestStoredAt.CompareAndSwap(current, nanos) {
			return
		}
	}
}

// knownSince returns a time on the local clock by which a received message had certainly been stored. stored is the
// message's Time, which comes from a server's clock.
func (w *arrivalWatermark) knownSince(stored time.Time) time.Time {
	// A mark is a local time, together with the storage time of the newest message received by then. It covers all
	// those messages. Take a new mark if this message was stored later.
	if w.markedAt.IsZero() || stored.UnixNano() > w.newestAtMark {
		w.newestAtMark = w.newestStoredAt.Load()
		w.markedAt = time.Now()
	}
	return w.markedAt
}

// lookupEpoch returns the key and member list of the epoch (key generation) that a message or file from sender names,
// and fetches them if necessary. The caller holds the room's lock.
//
// It returns a bus.Unavailable error if this user's copy of the key may still arrive. It returns a bus.NotFound error
// if the user was not a member in that epoch, which is normal for a new member and does not indicate an attack.
func (r *roomKeys) lookupEpoch(ctx context.Context, sender bus.UserKey, epoch uint64) (seal.Epoch, error) {
	if err := r.extendChainTo(ctx, epoch); err != nil {
		return seal.Epoch{}, keyLookupError{err}
	}
	key, hasKey := r.keysByEpoch[epoch]
	// If the key is missing, ask the servers, subject to the sender's rate limit. If the epoch exists, the missing key
	// isn't the sender's fault, so use a shared limit instead.
	if epoch <= r.newestRoster().Epoch {
		sender = bus.UserKey{} // the zero key selects the shared limit
	}
	if !hasKey && epoch >= 1 && r.allowKeyRequest(sender) {
		err := r.refreshAfter(ctx, min(r.newestRoster().Epoch, epoch-1))
		if err == nil {
			err = r.extendChainTo(ctx, epoch) // a new process has loaded only the newest epochs
		}
		if err != nil {
			r.rateLimits[sender].tokens++ // refund the token, because the sender did not cause this failure
			return seal.Epoch{}, keyLookupError{err}
		}
		if key, hasKey = r.keysByEpoch[epoch]; hasKey {
			r.rateLimits[sender].tokens++ // refund the token, because only unsuccessful requests count
		} else {
			// Don't count the request's duration, or each slow request would refill the bucket for the next.
			r.rateLimits[sender].updatedAt = r.userKeys.cfg.Now()
		}
	}
	if hasKey {
		return seal.Epoch{Roster: r.rosters.at(epoch), Key: key}, nil
	}

	// There is no key for this user. Work out why.
	if roster := r.rosters.at(epoch); roster != nil {
		me := r.userKeys.cfg.Identity.Key()
		if _, isMember := roster.Member(me); !isMember {
			return seal.Epoch{}, bus.E(bus.NotFound,
				"you have no key for epoch %d of room %s, because you weren't on the room's signed member list when that key was created",
				epoch, r.roomID).
				WithHint("to share earlier keys with you, a room owner runs: unibusctl room grant %s %s", r.roomID, me.NKey())
		}
	}

	// If the newest epoch was first seen only moments ago, this user's copy of its key may still be uploading.
	if roster := r.newestRoster(); roster.Epoch == epoch && epoch > 0 &&
		r.userKeys.cfg.Now().Sub(r.newestSeenAt) < keyUploadTimeout {
		return seal.Epoch{}, r.errMissingKey(roster)
	}
	return seal.Epoch{}, bus.E(bus.Forbidden, "a message of room %s is encrypted for epoch %d, for which you have no key", r.roomID, epoch)
}

// tokenBucket rate limits the key requests that one sender can trigger.
type tokenBucket struct {
	tokens    float64 // available tokens, as of updatedAt
	updatedAt time.Time
}

// allowKeyRequest reports whether sender's rate limit allows another request for the room's keys, and takes a token if
// so. The caller holds the room's lock.
func (r *roomKeys) allowKeyRequest(sender bus.UserKey) bool {
	now := r.userKeys.cfg.Now()
	bucket := r.rateLimits[sender]
	if bucket == nil {
		if len(r.rateLimits) > seal.MaxMembers { // some entries must belong to removed members, so start afresh
			clear(r.rateLimits)
		}
		bucket = &tokenBucket{keyRequestBurst, now}
		r.rateLimits[sender] = bucket
	}

	// Refill the bucket by one token per keyRequestInterval.
	bucket.tokens = min(keyRequestBurst, bucket.tokens+float64(now.Sub(bucket.updatedAt))/float64(keyRequestInterval))
	bucket.updatedAt = now

	if bucket.tokens < 1 {
		return false
	}
	bucket.tokens--
	return true
}
