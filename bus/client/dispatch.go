package client

import (
	"context"
	"errors"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
)

// dispatch passes a message to the handler if its topic is selected.
//
// In an encrypted room, decryption takes longer than everything else. So several
// goroutines decrypt messages at the same time, and one goroutine calls the handler in
// the order in which the messages came.
func (r *RoomSubscription) dispatch(ctx context.Context, m Message) {
	selected := TopicMatches(r.opts.Topic, m.Topic)
	needsAllTopics := r.decryptor != nil && !r.decryptor.isFiltered
	if ctx.Err() != nil || (!selected && !needsAllTopics) {
		return
	}
	if r.decryptor == nil {
		r.callHandler(m)
		return
	}
	// Messages of other topics are decrypted too, because only a sender's complete sequence shows
	// whether a message is missing.
	var opened seal.Message
	var err error
	ready := make(chan struct{})
	decrypt := func() {
		defer close(ready)
		opened, err = r.decryptor.decrypt(m.Sender, m.Topic, m.Data, r.decryptor.roomKeys.cachedEpoch)
	}
	// One worker takes all messages of a sender, so that a signature that several of them share is verified once.
	select {
	case r.decryptQueues[int(m.Sender[0])%len(r.decryptQueues)] <- decrypt:
	case <-ctx.Done():
		return
	}
	r.runInOrder(ctx, func() {
		select {
		case <-ready:
		case <-ctx.Done(): // the next subscription receives the message again
			return
		}
		if errors.Is(err, errNoKey) || (err != nil && r.room.durable) {
			opened, err = r.waitForKeyAndDecrypt(ctx, m)
		}
		if ctx.Err() != nil {
			return
		}
		data, err := r.decryptor.checkOrder(m.Sender, opened, err)
		if err != nil {
			r.room.conn.log.Warn("a message cannot be opened", "room", r.room.id, "sender", m.Sender, "seq", m.Seq, "err", err)
			r.undecryptable.Add(1)
			r.sub.countUndecryptable()
			if r.room.durable && r.opts.OnGap != nil && selected {
				r.opts.OnGap(Gap{r.room.id, m.Seq, m.Seq, GapUndecryptable})
			}
			return
		}
		if selected {
			m.Data = data
			r.callHandler(m)
		}
	})
}

// startQueue starts a worker that runs the functions sent to the returned channel, in order, until ctx ends.
func (r *RoomSubscription) startQueue(ctx context.Context) chan func() {
	queue := make(chan func(), decryptQueueSize)
	r.startWorker(func() {
		for ctx.Err() == nil {
			select {
			case do := <-queue:
				do()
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

// runInOrder runs do after all messages received earlier have been delivered. In an unencrypted room it calls do
// directly. In an encrypted room it queues the call, and blocks if decryptQueueSize calls are already queued.
func (r *RoomSubscription) runInOrder(ctx context.Context, do func()) {
	if r.deliveryQueue == nil {
		do()
		return
	}
	select {
	case r.deliveryQueue <- do:
	case <-ctx.Done():
	}
}

// maxKeyBackoffRounds limits the delay between attempts to fetch a key. The longest delay exceeds keyRequestInterval, so
// that the rate limit allows the next request.
const maxKeyBackoffRounds = 6

// waitForKeyAndDecrypt fetches the key of m, retrying as needed, and decrypts m. In a durable room it waits
// indefinitely: if the message were skipped, a program that saves its cursor would never receive it.
//
// In other rooms it waits for about liveKeyTimeout at most. After such a timeout, messages with a missing key fail at
// once for an equally long period, so that a member who uses unknown keys cannot block the messages of others.
func (r *RoomSubscription) waitForKeyAndDecrypt(ctx context.Context, m Message) (seal.Message, error) {
	began := time.Now()
	if began.Before(r.skipKeyWaitUntil) {
		return seal.Message{}, errNoKey
	}
	existed := r.watermark.knownSince(m.Time)
	reported := bus.Code("")
	defer func() {
		if reported != "" && r.opts.OnStall != nil && ctx.Err() == nil {
			r.opts.OnStall(nil)
		}
	}()
	for n := 0; ; n++ {
		opened, err := r.decryptor.fetchAndDecrypt(ctx, m.Sender, m.Topic, m.Data, existed)
		refused := bus.CodeOf(err) != bus.Unavailable
		outwaitsRefusal := r.room.durable && !r.isDraining()
		if !mayDecryptLater(err) || (refused && !outwaitsRefusal) {
			return opened, err
		}
		if waited := time.Since(began); !r.room.durable && waited > liveKeyTimeout {
			r.skipKeyWaitUntil = time.Now().Add(waited)
			return opened, err
		}
		if (n >= keyRetriesBeforeReport || refused) && reported != bus.CodeOf(err) {
			reported = bus.CodeOf(err)
			why := keyStallError(r.room.id, err)
			r.room.conn.reportMissed(r.room.id, why)
			if r.opts.OnStall != nil {
				r.opts.OnStall(why)
			}
		}
		rounds := min(n, maxKeyBackoffRounds)
		if refused {
			rounds = n // the audit log records each refused request
		}
		if !sleep(ctx, backoffAfter(rounds)) {
			return opened, err
		}
	}
}

// keyStallError returns the error reported when delivery has stalled because a room key cannot be fetched. It wraps why
// and keeps its hint.
func keyStallError(room bus.RoomID, why error) error {
	e := bus.E(bus.Unavailable, "messages of room %s wait for their key: %w", room, why)
	if cause := new(bus.Error); errors.As(why, &cause) {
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
