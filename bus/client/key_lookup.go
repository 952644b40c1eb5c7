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

// mayDecryptLater reports whether a message that failed with err must be tried again.
func mayDecryptLater(err error) bool {
	return bus.CodeOf(err) == bus.Unavailable || errors.As(err, new(keyLookupError))
}

// decryptStored decrypts a message of a durable room that is known to have been stored at the time
// existed. An error is final unless mayDecryptLater reports true for it.
func (l *decryptor) decryptStored(
	ctx context.Context, sender bus.UserKey, topic string, raw []byte, existed time.Time,
) (seal.Message, error) {
	key := func(epoch uint64) (seal.Epoch, error) { return l.keys.fetchEpoch(ctx, sender, epoch) }
	m, err := l.decrypt(sender, topic, raw, key)
	if err == nil || mayDecryptLater(err) || bus.CodeOf(err) == bus.NotFound { // NotFound: from before the user joined
		return m, err
	}
	epoch, malformed := seal.MessageEpoch(raw)
	if malformed != nil || epoch == 0 {
		return m, err
	}
	// The sender's rate limit may have prevented the request, or a restore has replaced the cached epoch.
	if err := l.keys.refetchKeys(ctx, epoch, existed); err != nil {
		return seal.Message{}, keyLookupError{err}
	}
	return l.decrypt(sender, topic, raw, key)
}

// refetchKeys makes sure that the key of an epoch was looked up after the given time. It makes at most
// one request per keyRequestInterval, which covers all queued messages. So a flood of invalid
// messages delays the others by about that interval, and costs the servers little.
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

// tryRefetchKeys returns how long to wait if it is too early for a request. The caller holds the lock.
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
	r.recheckedAt, r.recheckedAfter = began, after
	return 0, nil
}

// arrivalWatermark tracks a local time by which a subscription's messages are known to have existed, without
// storing a time per message. observe is safe for concurrent use; only one goroutine calls
// knownSince.
type arrivalWatermark struct {
	newest atomic.Int64 // when the newest received message was stored, in Unix nanoseconds

	marked   int64 // the value of newest at markedAt
	markedAt time.Time
}

// observe records that a message with this Message.Time was received.
func (b *arrivalWatermark) observe(stored time.Time) {
	for at := stored.UnixNano(); ; {
		if was := b.newest.Load(); at <= was || b.newest.CompareAndSwap(was, at) {
			return
		}
	}
}

// knownSince returns a local time at which a received message was already stored.
func (b *arrivalWatermark) knownSince(stored time.Time) time.Time {
	if b.markedAt.IsZero() || stored.UnixNano() > b.marked {
		b.marked = b.newest.Load()
		b.markedAt = time.Now()
	}
	return b.markedAt
}

// lookupEpoch returns an epoch that is named in a message or a file of the sender. The error
// is Unavailable if this user's key of that epoch may still arrive. It is NotFound if
// the epoch was made without this user: a new member has no older keys, and that is no
// attack.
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
		if _, in := at.Member(me); !in {
			return seal.Epoch{}, bus.E(bus.NotFound,
				"we have no key of epoch %d of room %s, because we are not in its roster", epoch, r.id).
				WithHint("an owner runs: unibusctl room grant %s %s", r.id, me.NKey())
		}
	}
	if n := r.newest(); n.Epoch == epoch && epoch > 0 && r.keys.cfg.Now().Sub(r.newestSeenAt) < keyUploadTimeout {
		return seal.Epoch{}, r.errMissingKey(n)
	}
	return seal.Epoch{}, bus.E(bus.Forbidden, "a message of room %s is under epoch %d, of which we have no key", r.id, epoch)
}

// tokenBucket rate limits the key requests that one sender can trigger.
type tokenBucket struct {
	tokens    float64 // available tokens, as of updatedAt
	updatedAt time.Time
}

func (r *roomKeys) allowKeyRequest(sender bus.UserKey) bool {
	now := r.keys.cfg.Now()
	a := r.rateLimits[sender]
	if a == nil {
		if len(r.rateLimits) > seal.MaxMembers { // some entries belong to removed members
			clear(r.rateLimits)
		}
		a = &tokenBucket{keyRequestBurst, now}
		r.rateLimits[sender] = a
	}
	a.tokens, a.updatedAt = min(keyRequestBurst, a.tokens+float64(now.Sub(a.updatedAt))/float64(keyRequestInterval)), now
	if a.tokens < 1 {
		return false
	}
	a.tokens--
	return true
}
