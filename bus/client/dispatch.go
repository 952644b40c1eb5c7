package client

import (
	"context"
	"errors"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/pace"
	"unibus.internal/bus/seal"
)

// dispatch passes a message to the handler if it matches the subscription's topic filter, decrypting it first if the
// room is encrypted.
//
// Decryption takes longer than everything else, so several goroutines decrypt messages at the same time. A single
// goroutine then calls the handler in the order in which the messages arrived.
func (r *RoomSubscription) dispatch(ctx context.Context, m Message) {
	// A message on another topic is normally dropped at once. In an encrypted room, though, each sender numbers their
	// messages inside the encryption, which reveals any that the servers withhold. That check needs every message, so
	// it is made only if the subscription has no topic filter (isFiltered), and nothing is dropped here then.
	matchesTopic := TopicMatches(r.opts.Topic, m.Topic)
	checksForGaps := r.decryptor != nil && !r.decryptor.isFiltered
	if ctx.Err() != nil || (!matchesTopic && !checksForGaps) {
		return
	}
	if r.decryptor == nil { // the room isn't encrypted
		r.callHandler(m)
		return
	}
	// Step 1 runs on a worker: decrypt, using only cached keys. Step 2 reads the two results once decryptDone is
	// closed.
	var decrypted seal.Message
	var decryptErr error
	decryptDone := make(chan struct{})
	decrypt := func() {
		defer close(decryptDone)
		decrypted, decryptErr = r.decryptor.decrypt(m.Sender, m.Topic, m.Data, r.decryptor.roomKeys.cachedEpoch)
	}

	// One worker takes all messages of a sender, so that a signature that several of them share is verified only once.
	select {
	case r.decryptQueues[int(m.Sender[0])%len(r.decryptQueues)] <- decrypt:
	case <-ctx.Done():
		return
	}

	// Step 2 runs on the delivery goroutine, after all earlier messages.
	r.runInOrder(ctx, func() {
		select {
		case <-decryptDone:
		case <-ctx.Done(): // the next subscription receives the message again
			return
		}

		// If the key wasn't cached, fetch it and try again. In a durable room, do so after any failure, because a
		// skipped message is gone for good.
		if errors.Is(decryptErr, errNoKey) || (decryptErr != nil && r.room.durable) {
			decrypted, decryptErr = r.waitForKeyAndDecrypt(ctx, m)
		}
		if ctx.Err() != nil {
			return
		}

		// checkOrder returns the payload, or else the reason to reject the message: either decryptErr, or that it is
		// stale or replayed.
		data, err := r.decryptor.checkOrder(m.Sender, decrypted, decryptErr)
		if err != nil {
			r.room.conn.log.Warn("a message cannot be opened", "room", r.room.id, "sender", m.Sender, "seq", m.Seq, "err", err)
			r.undecryptable.Add(1)
			r.inner.countUndecryptable()
			if r.room.durable && r.opts.OnGap != nil && matchesTopic {
				r.opts.OnGap(Gap{r.room.id, m.Seq, m.Seq, GapUndecryptable})
			}
			return
		}

		if matchesTopic {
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

// waitForKeyAndDecrypt fetches the room key that m needs, and decrypts m. Fetching can fail in two ways that may pass:
// an outage (bus.Unavailable), or the servers reject the request, for example because the user has been removed. What
// happens then depends on the room:
//
//   - In a durable room, it keeps retrying after both. If the message were skipped, an application that saves its
//     cursor would never receive it.
//   - In other rooms, it retries only after an outage, and for about liveKeyTimeout. After that, messages with a
//     missing key fail at once for an equally long period, so that a member who uses unknown keys can't block the
//     messages of others.
func (r *RoomSubscription) waitForKeyAndDecrypt(ctx context.Context, m Message) (seal.Message, error) {
	began := time.Now()
	if began.Before(r.skipKeyWaitUntil) {
		return seal.Message{}, errNoKey
	}

	// A key exists before the messages that use it. So a request for keys that was made after m was stored needn't be
	// repeated for m.
	storedBy := r.watermark.storedByLocalTime(m.Time)
	lastReportedCode := bus.Code("") // the kind of error that the application was last told about

	// If a stall was reported, report its end too.
	defer func() {
		if lastReportedCode != "" && r.opts.OnStall != nil && ctx.Err() == nil {
			r.opts.OnStall(nil)
		}
	}()

	for attempt := 0; ; attempt++ {
		decrypted, err := r.decryptor.fetchAndDecrypt(ctx, m.Sender, m.Topic, m.Data, storedBy)

		// Return on success or on a permanent error, for both of which mayDecryptLater is false. Any other error that
		// isn't an outage is a rejection. Return that too, unless the room is durable and the subscription isn't being
		// drained.
		isNotOutage := bus.CodeOf(err) != bus.Unavailable
		retriesRejections := r.room.durable && !r.isDraining()
		if !mayDecryptLater(err) || (isNotOutage && !retriesRejections) {
			return decrypted, err
		}

		if waited := time.Since(began); !r.room.durable && waited > liveKeyTimeout {
			r.skipKeyWaitUntil = time.Now().Add(waited)
			return decrypted, err
		}

		// Tell the application that delivery has stalled, once for each kind of error. Report a rejection at once, and
		// an outage only after a few retries.
		if (attempt >= keyRetriesBeforeReport || isNotOutage) && lastReportedCode != bus.CodeOf(err) {
			lastReportedCode = bus.CodeOf(err)
			stallErr := keyStallError(r.room.id, err)
			r.room.conn.reportMissed(r.room.id, stallErr)
			if r.opts.OnStall != nil {
				r.opts.OnStall(stallErr)
			}
		}

		// Back off. During an outage the delay stays short. After rejections it keeps growing, because the audit log
		// records each of them.
		backoffRounds := min(attempt, maxKeyBackoffRounds)
		if isNotOutage {
			backoffRounds = attempt
		}
		if !pace.Sleep(ctx, backoffAfter(backoffRounds)) {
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
