package client

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/pace"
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

		if !pace.Sleep(ctx, wait) {
			return bus.E(bus.Unavailable, "the key of epoch %d of room %s is not known yet: %w", epoch, r.roomID, ctx.Err())
		}
	}
}

// tryRefetchKeys asks the servers again for the room's key of wantedEpoch (a key generation), while avoiding needless
// requests. It does nothing if a request that began after the time since has covered that epoch. If the last request
// was too recent, it returns how long to wait instead. The caller holds the lock.
func (r *roomKeys) tryRefetchKeys(ctx context.Context, wantedEpoch uint64, since time.Time) (wait time.Duration, err error) {
	// A request returns all epochs after afterEpoch, so subtract 1 from the first one that is needed. That is the
	// newest known epoch (or 1 if none is known), or wantedEpoch if that is older and its key is missing. For example,
	// with 7 as the newest and key 5 missing, afterEpoch is 4.
	afterEpoch := max(r.newestRoster().Epoch, 1) - 1
	if _, hasKey := r.keysByEpoch[wantedEpoch]; !hasKey {
		afterEpoch = min(afterEpoch, wantedEpoch-1)
	}

	// Was the last request recent enough, and did it reach back far enough?
	if r.lastRefetchAt.After(since) && r.lastRefetchAfterEpoch <= afterEpoch {
		return 0, nil
	}
	if wait = keyRequestInterval - time.Since(r.lastRefetchAt); wait > 0 {
		return wait, nil
	}

	began := time.Now()
	if err := r.refreshAfter(ctx, afterEpoch); err != nil {
		return 0, err
	}
	r.lastRefetchAt = began
	r.lastRefetchAfterEpoch = afterEpoch
	return 0, nil
}

// arrivalWatermark provides a local time by which a received message is known to have been stored, without keeping an
// arrival time for each message. observe is safe for concurrent use; only one goroutine may call storedByLocalTime.
type arrivalWatermark struct {
	newestStoredAt atomic.Int64 // when the newest received message was stored, in Unix nanoseconds

	markCoversUpTo int64 // the value of newestStoredAt at markedAt
	markedAt       time.Time
}

// observe records that a message was received that a server stored at the given time. It keeps the latest such time.
func (w *arrivalWatermark) observe(stored time.Time) {
	for nanos := stored.UnixNano(); ; {
		if current := w.newestStoredAt.Load(); nanos <= current || w.newestStoredAt.CompareAndSwap(current, nanos) {
			return
		}
	}
}

// storedByLocalTime returns a time on the local clock by which a received message had certainly been stored. serverTime
// is when a server stored it, but that comes from another clock.
//
// The current time would always be right, because the message has arrived. An earlier time is more useful, though, so
// the function reuses its last answer (the mark) for as long as that is valid. For example, if 100 messages had arrived
// when the mark was taken, the same mark serves for all of them.
func (w *arrivalWatermark) storedByLocalTime(serverTime time.Time) time.Time {
	// The mark covers the messages up to the newest that had arrived at the time. If this one is newer, take a new
	// mark.
	if w.markedAt.IsZero() || serverTime.UnixNano() > w.markCoversUpTo {
		w.markCoversUpTo = w.newestStoredAt.Load()
		w.markedAt = time.Now()
	}
	return w.markedAt
}

// lookupEpoch returns the key and member list of the epoch (key generation) that a message or file names, and fetches
// them if necessary. The caller holds the room's lock.
//
// A malicious member could name epochs that don't exist, to cause endless requests. So requests that find no key are
// rate-limited by a token bucket. chargedTo, the sender of the message, selects the bucket.
//
// It returns a bus.Unavailable error if this user's copy of the key may still arrive. It returns a bus.NotFound error
// if the user was not a member in that epoch, which is normal for a new member and does not indicate an attack.
func (r *roomKeys) lookupEpoch(ctx context.Context, chargedTo bus.UserKey, epoch uint64) (seal.Epoch, error) {
	// If the epoch is older than the cached ones, load the history back to it.
	if err := r.extendChainTo(ctx, epoch); err != nil {
		return seal.Epoch{}, keyLookupError{err}
	}

	if _, hasKey := r.keysByEpoch[epoch]; !hasKey && epoch >= 1 {
		if err := r.requestMissingKey(ctx, chargedTo, epoch); err != nil {
			return seal.Epoch{}, keyLookupError{err}
		}
	}

	key, hasKey := r.keysByEpoch[epoch]
	if !hasKey {
		return seal.Epoch{}, r.explainMissingKey(epoch)
	}
	return seal.Epoch{Roster: r.rosters.At(epoch), Key: key}, nil
}

// requestMissingKey asks the servers for the key of epoch, if the token bucket of chargedTo allows a request. The token
// is spent only if the servers have no such key. Neither that nor an empty bucket is an error.
func (r *roomKeys) requestMissingKey(ctx context.Context, chargedTo bus.UserKey, epoch uint64) error {
	// If the epoch is known to exist, a missing key isn't the sender's fault. Charge a shared bucket instead, which has
	// the zero key.
	if epoch <= r.newestRoster().Epoch {
		chargedTo = bus.UserKey{}
	}
	if !r.allowKeyRequest(chargedTo) {
		return nil
	}

	err := r.fetchFromEpoch(ctx, epoch)
	_, hasKey := r.keysByEpoch[epoch]
	if err != nil || hasKey {
		// Give the token back, because the sender didn't cause the failure, or the request was justified.
		r.rateLimits[chargedTo].tokens++
		return err
	}

	// The token is spent. Restart the refill from now, or a slow request would earn the token for the next one.
	r.rateLimits[chargedTo].updatedAt = r.userKeys.cfg.Now()
	return nil
}

// fetchFromEpoch fetches everything after the newest known epoch, or from the given one on if that is earlier.
func (r *roomKeys) fetchFromEpoch(ctx context.Context, epoch uint64) error {
	if err := r.refreshAfter(ctx, min(r.newestRoster().Epoch, epoch-1)); err != nil {
		return err
	}
	return r.extendChainTo(ctx, epoch) // if the cache was empty, the fetch may have begun at a later epoch
}

// explainMissingKey returns the error that says why this user has no key for epoch.
func (r *roomKeys) explainMissingKey(epoch uint64) error {
	if roster := r.rosters.At(epoch); roster != nil {
		me := r.userKeys.cfg.Identity.Key()
		if _, isMember := roster.Member(me); !isMember {
			return bus.E(bus.NotFound,
				"you have no key for epoch %d of room %s, because you weren't on the room's signed member list when that key was created",
				epoch, r.roomID).
				WithHint("to share earlier keys with you, a room owner runs: unibusctl room grant %s %s", r.roomID, me.NKey())
		}
	}

	// If the newest epoch was first seen only moments ago, this user's copy of its key may still be uploading.
	if roster := r.newestRoster(); roster.Epoch == epoch && epoch > 0 &&
		r.userKeys.cfg.Now().Sub(r.newestSeenAt) < keyUploadTimeout {
		return r.errMissingKey(roster)
	}
	return bus.E(bus.Forbidden, "a message of room %s is encrypted for epoch %d, for which you have no key", r.roomID, epoch)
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
