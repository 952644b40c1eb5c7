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

	// One worker takes all messages of a sender, so that a signature that several of them share is verified only once.
	d := &decryption{sub: r, message: m, matchesTopic: matchesTopic, done: make(chan struct{})}
	select {
	case r.decryptQueues[int(m.Sender[0])%len(r.decryptQueues)] <- d.tryCachedKeys:
	case <-ctx.Done():
		return
	}
	r.runInOrder(ctx, func() { d.deliver(ctx) })
}

// decryption is one message of an encrypted room on its way to the handler.
type decryption struct {
	sub          *RoomSubscription
	message      Message
	matchesTopic bool // otherwise the message is only checked

	done      chan struct{} // closed once tryCachedKeys has set the next two fields
	decrypted seal.Message
	err       error
}

// tryCachedKeys decrypts the message without asking the servers. It runs on a worker.
func (d *decryption) tryCachedKeys() {
	defer close(d.done)
	decryptor := d.sub.decryptor
	d.decrypted, d.err = decryptor.decrypt(d.message.Sender, d.message.Topic, d.message.Data, decryptor.roomKeys.cachedEpoch)
}

// deliver finishes the decryption and calls the handler. It runs on the delivery goroutine, after all earlier messages.
func (d *decryption) deliver(ctx context.Context) {
	select {
	case <-d.done:
	case <-ctx.Done(): // the next subscription receives the message again
		return
	}

	// If the key wasn't cached, fetch it and try again. In a durable room, do so after any failure, because a skipped
	// message is gone for good.
	sub, m := d.sub, d.message
	if errors.Is(d.err, errNoKey) || (d.err != nil && sub.room.durable) {
		d.decrypted, d.err = sub.waitForKeyAndDecrypt(ctx, m)
	}
	if ctx.Err() != nil {
		return
	}
	if d.err != nil {
		d.reportUndecryptable(sub.decryptor.reject(m.Sender, d.err))
		return
	}

	payload, err := sub.decryptor.checkOrder(m.Sender, d.decrypted)
	if err != nil {
		d.reportUndecryptable(err)
		return
	}
	if d.matchesTopic {
		m.Data = payload
		sub.callHandler(m)
	}
}

// reportUndecryptable logs and counts the message as dropped, and tells the application of the gap.
func (d *decryption) reportUndecryptable(why error) {
	sub, m := d.sub, d.message
	sub.room.conn.log.Warn("a message cannot be opened", "room", sub.room.id, "sender", m.Sender, "seq", m.Seq, "err", why)
	sub.undecryptable.Add(1)
	sub.inner.countUndecryptable()
	if sub.room.durable && sub.opts.OnGap != nil && d.matchesTopic {
		sub.opts.OnGap(Gap{sub.room.id, m.Seq, m.Seq, GapUndecryptable})
	}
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
