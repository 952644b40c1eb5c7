package client

import (
	"context"
	"errors"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
)

// dispatch passes a message to the handler if it matches the subscription's topic filter, decrypting it first if the
// room is encrypted.
//
// Decryption takes longer than everything else, so several goroutines decrypt messages at the same time. A single
// goroutine then calls the handler in the order in which the messages arrived.
func (r *RoomSubscription) dispatch(ctx context.Context, m Message) {
	// In an encrypted room, a subscription that receives all topics also decrypts the messages that it doesn't deliver,
	// because only a sender's complete sequence shows whether a message is missing.
	isSelected := TopicMatches(r.opts.Topic, m.Topic)
	needsAllTopics := r.decryptor != nil && !r.decryptor.isFiltered
	if ctx.Err() != nil || (!isSelected && !needsAllTopics) {
		return
	}
	if r.decryptor == nil {
		r.callHandler(m)
		return
	}
	// Start decrypting in the background, using only cached keys.
	var decrypted seal.Message
	var err error
	decryptDone := make(chan struct{})
	decrypt := func() {
		defer close(decryptDone)
		decrypted, err = r.decryptor.decrypt(m.Sender, m.Topic, m.Data, r.decryptor.roomKeys.cachedEpoch)
	}

	// One worker takes all messages of a sender, so that a signature that several of them share is verified only once.
	select {
	case r.decryptQueues[int(m.Sender[0])%len(r.decryptQueues)] <- decrypt:
	case <-ctx.Done():
		return
	}

	// Deliver the result after all earlier messages.
	r.runInOrder(ctx, func() {
		select {
		case <-decryptDone:
		case <-ctx.Done(): // the next subscription receives the message again
			return
		}

		// If the key wasn't cached, fetch it and try again. In a durable room, do so after any failure, because a
		// skipped message is gone for good.
		if errors.Is(err, errNoKey) || (err != nil && r.room.durable) {
			decrypted, err = r.waitForKeyAndDecrypt(ctx, m)
		}
		if ctx.Err() != nil {
			return
		}

		data, err := r.decryptor.checkOrder(m.Sender, decrypted, err) // also rejects stale or replayed messages
		if err != nil {
			r.room.conn.log.Warn("a message cannot be opened", "room", r.room.id, "sender", m.Sender, "seq", m.Seq, "err", err)
			r.undecryptable.Add(1)
			r.inner.countUndecryptable()
			if r.room.durable && r.opts.OnGap != nil && isSelected {
				r.opts.OnGap(Gap{r.room.id, m.Seq, m.Seq, GapUndecryptable})
			}
			return
		}

		if isSelected {
			m.Data = data
			r.callHandler(m)
		}
	})
}

// startQueue starts a worker that runs the functions sent to the returned channel, in order, until ctx is canceled.
func (r *RoomSubscription) startQueue(ctx context.Context) chan func() {
	queue := make(chan func(), decryptQueueSize)
	r.startWorker(func() {
		for ctx.Err() == nil {
			select {
			case task := <-queue:
				task()
			case <-ctx.Done():
			}
		}
	})
	return queue
}

func (r *RoomSubscription) callHandler(m Message) {
	r.delivered.Add(1)
	r.handler(m)
}

// runInOrder runs task after all messages received earlier have been delivered. In an unencrypted room it calls task
// directly. In an encrypted room it queues the call, and blocks if decryptQueueSize calls are already queued.
func (r *RoomSubscription) runInOrder(ctx context.Context, task func()) {
	if r.deliveryQueue == nil {
		task()
		return
	}

	select {
	case r.deliveryQueue <- task:
	case <-ctx.Done():
	}
}

// maxKeyBackoffRounds limits the delay between attempts to fetch a key. The longest delay exceeds keyRequestInterval, so
// that the rate limit allows the next request.
const maxKeyBackoffRounds = 6

// waitForKeyAndDecrypt fetches the room key of m, retrying as needed, and decrypts m. In a durable room it waits
// indefinitely: if the message were skipped, an application that saves its cursor would never receive it.
//
// In other rooms it waits for about liveKeyTimeout at most. After such a timeout, messages with a missing key fail at
// once for an equally long period, so that a member who uses unknown keys cannot block the messages of others.
func (r *RoomSubscription) waitForKeyAndDecrypt(ctx context.Context, m Message) (seal.Message, error) {
	began := time.Now()
	if began.Before(r.skipKeyWaitUntil) {
		return seal.Message{}, errNoKey
	}

	storedBy := r.watermark.knownSince(m.Time) // a local time by which m was certainly stored
	reportedCode := bus.Code("")

	// If a stall was reported, report its end too.
	defer func() {
		if reportedCode != "" && r.opts.OnStall != nil && ctx.Err() == nil {
			r.opts.OnStall(nil)
		}
	}()

	for attempt := 0; ; attempt++ {
		decrypted, err := r.decryptor.fetchAndDecrypt(ctx, m.Sender, m.Topic, m.Data, storedBy)

		// Stop on success or on a permanent error. If the servers rejected the key request, keep trying only in a
		// durable room, and not while the subscription is being drained.
		isRejected := bus.CodeOf(err) != bus.Unavailable
		retriesRejections := r.room.durable && !r.isDraining()
		if !mayDecryptLater(err) || (isRejected && !retriesRejections) {
			return decrypted, err
		}

		if waited := time.Since(began); !r.room.durable && waited > liveKeyTimeout {
			r.skipKeyWaitUntil = time.Now().Add(waited)
			return decrypted, err
		}

		// Tell the application that delivery has stalled, once for each kind of error. Report a rejection at once, and
		// an outage only after a few retries.
		if (attempt >= keyRetriesBeforeReport || isRejected) && reportedCode != bus.CodeOf(err) {
			reportedCode = bus.CodeOf(err)
			stallErr := keyStallError(r.room.id, err)
			r.room.conn.reportMissed(r.room.id, stallErr)
			if r.opts.OnStall != nil {
				r.opts.OnStall(stallErr)
			}
		}

		backoffRounds := min(attempt, maxKeyBackoffRounds)
		if isRejected {
			backoffRounds = attempt // back off further, because the audit log records each rejected request
		}
		if !sleep(ctx, backoffAfter(backoffRounds)) {
			return decrypted, err
		}
	}
}

// keyStallError returns the error reported when delivery has stalled because a room key cannot be fetched. It wraps err
// and keeps its hint.
func keyStallError(room bus.RoomID, err error) error {
	e := bus.E(bus.Unavailable, "messages of room %s wait for their key: %w", room, err)
	if cause := new(bus.Error); errors.As(err, &cause) {
		e.Hint = cause.Hint
	}
	return e
}

// isDraining reports whether Drain was called.
func (r *RoomSubscription) isDraining() bool {
	select {
	case <-r.drainRequested:
		return true
	default:
		return false
	}
}
