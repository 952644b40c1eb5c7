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

// decryptStored decrypts a message of a durable room that existed at the time existed. Unless
// mayDecryptLater, an error is final.
func (l *listener) decryptStored(ctx context.Context, sender bus.UserKey, topic string, raw []byte, existed time.Time) (seal.Message, error) {
	key := func(epoch uint64) (seal.Epoch, error) { return l.keys.ask(ctx, sender, epoch) }
	m, err := l.decrypt(sender, topic, raw, key)
	if err == nil || mayDecryptLater(err) || bus.CodeOf(err) == bus.NotFound { // NotFound: from before the user joined
		return m, err
	}
	epoch, malformed := seal.MessageEpoch(raw)
	if malformed != nil || epoch == 0 {
		return m, err
	}
	// The sender's rate limit may have prevented the request, or a restore has replaced the cached epoch.
	if err := l.keys.recheck(ctx, epoch, existed); err != nil {
		return seal.Message{}, keyLookupError{err}
	}
	return l.decrypt(sender, topic, raw, key)
}

// recheck makes sure that the key of an epoch was looked up after the time existed. It makes
// one request per askAgain at most, and one request settles the whole backlog. So a flood of
// invalid messages delays the others by about that time, and costs the servers little.
func (r *roomKeys) recheck(ctx context.Context, epoch uint64, existed time.Time) error {
	for {
		if err := r.enter(ctx); err != nil {
			return err
		}
		wait, err := r.tryRecheck(ctx, epoch, existed)
		r.leave()
		if wait <= 0 {
			return err
		}
		if !rest(ctx, wait) {
			return bus.E(bus.Unavailable, "the key of epoch %d of room %s is not known yet: %w", epoch, r.id, ctx.Err())
		}
	}
}

// tryRecheck returns how long to wait if it is too early for a request. The caller holds turn.
func (r *roomKeys) tryRecheck(ctx context.Context, epoch uint64, existed time.Time) (wait time.Duration, err error) {
	after := max(r.newest().Epoch, 1) - 1
	if _, has := r.secrets[epoch]; !has {
		after = min(after, epoch-1)
	}
	if r.rechecked.After(existed) && r.recheckedAfter <= after {
		return 0, nil
	}
	if wait = askAgain - time.Since(r.rechecked); wait > 0 {
		return wait, nil
	}
	began := time.Now()
	if err := r.refreshAfter(ctx, after); err != nil {
		return 0, err
	}
	r.rechecked, r.recheckedAfter = began, after
	return 0, nil
}

// backlog tells since when a subscription's messages are known to exist, without a timestamp
// for each. saw is safe for concurrent use; only one goroutine calls existed.
type backlog struct {
	newest atomic.Int64 // when the newest received message was stored, in Unix nanoseconds

	marked   int64 // the value of newest at markedAt
	markedAt time.Time
}

// saw records that a message with this Message.Time was received.
func (b *backlog) saw(stored time.Time) {
	for at := stored.UnixNano(); ; {
		if was := b.newest.Load(); at <= was || b.newest.CompareAndSwap(was, at) {
			return
		}
	}
}

// existed returns a time of this machine at which a received message was already stored.
func (b *backlog) existed(stored time.Time) time.Time {
	if b.markedAt.IsZero() || stored.UnixNano() > b.marked {
		b.marked = b.newest.Load()
		b.markedAt = time.Now()
	}
	return b.markedAt
}
