package client

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/ordering"
	"unibus.internal/bus/seal"
	"unibus.internal/bus/wire/protocol"
)

// OutgoingMessage is a message to send.
type OutgoingMessage struct {
	Topic string // one or more tokens, such as log.n1
	Data  []byte
	// ID is an optional deduplication key, which lets an application resend a message after a restart. Within two minutes,
	// the room stores only one message per user and ID. An ID has up to 64 characters from a-z A-Z 0-9 _ - . and the
	// colon. If ID is empty, PublishAsync generates one.
	//
	// In a durable room, the first message with a caller-supplied ID is sent alone, with no other message in flight. So
	// is the next such message after a duplicate or an error.
	ID string
	// Header may contain headers whose names begin with Unibus-, and traceparent, tracestate and
	// Content-Type. Each has one value, which is a line of ASCII. It is not encrypted.
	Header nats.Header
	// IfLast, if not nil, makes the publish conditional, as described at Room.CompareAndPublish. A conditional message
	// is sent with no other message in flight.
	IfLast *uint64
}

// Publish sends a message to the room. It returns a bus.Forbidden error if the user may not write there.
//
// In a durable room, Publish returns the message's sequence number once a majority of the nodes has stored it. It
// resends the message until it gets a response or ctx is done. If ctx is done first, it returns a bus.Unavailable
// error, and the message may or may not be stored. A bus.Conflict error means that the message was not stored: the
// message is too large for the room, the room or the sender's share of it is full, or the room has lost its messages.
// See ErrRoomFull.
//
// In other rooms, Publish returns 0 once a server has received the message, and never sends it twice. See Conn.Publish.
func (r *Room) Publish(ctx context.Context, topic string, data []byte) (seq uint64, err error) {
	return r.PublishAsync(ctx, OutgoingMessage{Topic: topic, Data: data}).Wait(ctx)
}

// ErrRoomFull is wrapped in the bus.Conflict error returned when a durable room temporarily rejects messages. Either
// the room or the sender's share of it is full, or the room is waiting for a restore. Test for it with errors.Is. A
// later attempt can succeed.
var ErrRoomFull = errors.New("the room accepts no more messages for now")

// PublishFuture is the pending result of Room.PublishAsync.
type PublishFuture struct {
	room        *Room
	topic       string
	conditional bool   // see OutgoingMessage.IfLast
	hasCallerID bool   // the caller has chosen the ID
	duplicate   bool   // the room had already stored the message
	number      uint64 // the message's number in the sender's order (see ordering.Header); only in a durable room
	sendsAlone  bool   // no other message may be in flight; see acquireWindow
	done        chan struct{}
	seq         uint64
	err         error
	lastErr     atomic.Pointer[error] // the reason why the last attempt failed; nil: none has
}

// Wait blocks until the publish has finished, and returns the same results as Room.Publish. If ctx is done first, Wait
// returns a bus.Unavailable error, and the message may still be sent.
func (f *PublishFuture) Wait(ctx context.Context) (seq uint64, err error) {
	// Check without blocking first, which is much cheaper if the result is already known.
	select {
	case <-f.done:
		return f.seq, f.err
	default:
	}

	select {
	case <-f.done:
	case <-ctx.Done():
		select { // prefer the result if both are ready
		case <-f.done:
		default:
			return 0, f.errUnconfirmed(ctx.Err())
		}
	}
	return f.seq, f.err
}

// Done returns a channel that is closed when the result is known and Wait returns immediately.
func (f *PublishFuture) Done() <-chan struct{} { return f.done }

// WasAlreadyStored reports whether the room already had a message with this OutgoingMessage.ID, and so has not stored
// another. Wait then returns the sequence number of the earlier message. WasAlreadyStored is false until Done is
// closed, and for a message without an ID.
func (f *PublishFuture) WasAlreadyStored() bool {
	select {
	case <-f.done:
		return f.hasCallerID && f.duplicate
	default:
		return false
	}
}

// complete records the result and wakes the callers of Wait. In a state room, it also lets the next message with the
// same topic be sent.
func (f *PublishFuture) complete(seq uint64, err error) {
	f.seq = seq
	f.err = err
	if f.room.isState {
		f.room.topicsInFlight.CompareAndDelete(f.topic, f)
	}
	close(f.done)
}

// errUnconfirmed returns the error for a message that was neither acknowledged nor rejected before the context was
// canceled or the connection closed. ctxErr is the context's error, and may be nil.
func (f *PublishFuture) errUnconfirmed(ctxErr error) error {
	if !f.room.durable {
		return errNotReceived(f.room.id, f.withLastError(ctxErr))
	}

	cause := errAckTimeout
	if last := f.lastErr.Load(); last != nil {
		cause = *last
	}
	e := bus.E(bus.Unavailable, "the message may or may not be stored: %w", cause).WithHint("unibusctl room history %s", f.room.id)
	e.Err = errors.Join(ctxErr, cause) // so that errors.Is matches both
	return e
}

// withLastError returns ctxErr, combined with the error of the last failed attempt if there was one.
func (f *PublishFuture) withLastError(ctxErr error) error {
	if last := f.lastErr.Load(); last != nil {
		return fmt.Errorf("%w: %w", *last, ctxErr)
	}
	return ctxErr
}

// PublishAsync starts to send a message, and keeps trying until ctx is done. Call Wait to know the result. If the
// application exits before Wait has returned, the message may be lost.
//
// Up to 256 messages can be in flight, but a message that is conditional or may be a duplicate is sent alone: see
// OutgoingMessage.ID. At that limit, PublishAsync blocks until the oldest one has a result. Subscriptions receive the
// messages of one Room in the order of the calls of PublishAsync, even if nodes fail and the messages are stored in
// another order. In a room that is not durable, this order holds only for messages of one connection.
//
// In a state room, PublishAsync also blocks while another message of the same topic is in flight.
//
// In an encrypted room, messages that are sent in quick succession share a signature, which makes them much faster.
func (r *Room) PublishAsync(ctx context.Context, o OutgoingMessage) *PublishFuture {
	if durable := r.durableSender.Load(); durable != nil { // the room was made durable after it was opened
		return durable.PublishAsync(ctx, o)
	}

	future := &PublishFuture{
		room: r, topic: o.Topic, conditional: o.IfLast != nil, hasCallerID: o.ID != "",
		done: make(chan struct{}),
	}
	topic, m, err := r.prepareMessage(ctx, o)
	if err != nil {
		future.complete(0, err)
		return future
	}
	if err := r.awaitTurn(ctx, future); err != nil {
		future.complete(0, bus.E(bus.Unavailable, "not sent: %w", err))
		return future
	}

	if !r.encrypted {
		r.startSend(ctx, m, future)
		return future
	}

	// Wait for a connection here, using this message's context, and not later in the shared queue. The messages behind
	// this one have other contexts.
	if !r.durable {
		if err := r.conn.retryWhileDisconnected(ctx, func() error { return r.conn.checkConnected(ctx) }); err != nil {
			r.finishUnsent(future, err)
			return future
		}
	}

	// Queue the message for encryption, and start the goroutine that encrypts and sends, unless it is running.
	r.mu.Lock()
	r.toEncrypt = append(r.toEncrypt, unencryptedMessage{ctx, seal.Plaintext{Topic: topic, Payload: bytes.Clone(m.Data)}, m, future})
	wasEncrypting := r.isEncrypting
	r.isEncrypting = true
	r.mu.Unlock()
	if !wasEncrypting {
		r.conn.runInBackground(r.encryptQueued)
	}
	return future
}

// acquireWindow waits until the message may be sent. The send window, a channel with one slot for each message in
// flight, limits their number. It returns an error if ctx is canceled first.
//
// A message that the room may decline to store, because it is conditional or may be a duplicate, takes all slots and so
// is sent alone. The reason is that subscribers restore each sender's order by message numbers. If 6 were sent while 5
// is in flight, it would tell them to expect 5. Should 5 then be declined, they would hold 6 back for reorderTimeout.
func (r *Room) acquireWindow(ctx context.Context, future *PublishFuture) error {
	// An ID that the application chose may be a duplicate, unless its recent IDs were all new.
	mayBeDuplicate := future.hasCallerID && r.durable && !r.expectsFreshIDs.Load()
	future.sendsAlone = future.conditional || mayBeDuplicate
	if future.sendsAlone {
		select {
		case r.exclusiveLock <- struct{}{}: // two messages with half of the slots each would deadlock
			defer func() { <-r.exclusiveLock }()
		case <-ctx.Done():
			return ctx.Err()
		}
	}

	// Take the slots one by one. acquired counts those taken so far.
	for acquired := range future.slotsNeeded() {
		// Try without blocking first, which is much cheaper. This fast path doesn't watch ctx, so skip it once ctx is
		// canceled.
		if ctx.Err() == nil {
			select {
			case r.window <- struct{}{}:
				continue
			default:
			}
		}
		select {
		case r.window <- struct{}{}:
		case <-ctx.Done():
			r.releaseWindow(acquired)
			return ctx.Err()
		}
	}
	return nil
}

// slotsNeeded returns how many slots of the send window the message needs.
func (f *PublishFuture) slotsNeeded() int {
	if f.sendsAlone {
		return cap(f.room.window)
	}
	return 1
}

// releaseWindow frees slots of the send window.
func (r *Room) releaseWindow(slots int) {
	for range slots {
		<-r.window
	}
}

// unencryptedMessage is a message passed to PublishAsync that is waiting to be encrypted.
type unencryptedMessage struct {
	ctx       context.Context
	plaintext seal.Plaintext
	message   *nats.Msg
	future    *PublishFuture
}

// maxSharedSignatureSize is the size above which a message gets its own signature. Smaller messages
// benefit from a shared one, but a message near the servers' size limit must not grow.
const maxSharedSignatureSize = 8 << 10

// maxEncryptBackoffRounds limits the delay between attempts to get a room's key to 1.6 s, because publishers are waiting.
const maxEncryptBackoffRounds = 4

// encryptionBatchSize returns how many messages from the front of waiting to encrypt next, under one shared signature. A
// message larger than maxSharedSignatureSize is encrypted alone.
func encryptionBatchSize(waiting []unencryptedMessage) int {
	n := min(len(waiting), seal.MaxBatchSize)
	isLarge := func(u unencryptedMessage) bool { return len(u.plaintext.Payload) > maxSharedSignatureSize }
	if firstLarge := slices.IndexFunc(waiting[:n], isLarge); firstLarge >= 0 {
		return max(firstLarge, 1)
	}
	return n
}

// encryptQueued encrypts and sends all queued messages, in order, and returns when the queue is empty. Only one call
// may run at a time.
func (r *Room) encryptQueued() {
	// closeCtx is canceled handoverTimeout after Conn.Close, which limits how long Close waits for the room's keys.
	closeCtx, cancel := context.WithCancel(context.WithoutCancel(r.conn.openCtx))
	defer cancel()
	defer context.AfterFunc(r.conn.openCtx, func() { time.AfterFunc(handoverTimeout, cancel) })()

	for {
		// Take the next batch from the queue.
		r.mu.Lock()
		batchSize := encryptionBatchSize(r.toEncrypt)
		batch := slices.Clone(r.toEncrypt[:batchSize])
		clear(r.toEncrypt[:batchSize]) // don't keep the messages in memory
		r.toEncrypt = r.toEncrypt[batchSize:]
		if len(r.toEncrypt) == 0 {
			r.toEncrypt = nil
		}
		r.isEncrypting = batchSize > 0
		r.mu.Unlock()
		if batchSize == 0 {
			return
		}

		// Retry while the room's key is unavailable.
		for tries := 0; len(batch) > 0; tries++ {
			batch = r.encryptAndSend(closeCtx, batch)
			if len(batch) > 0 {
				select {
				case <-batch[0].ctx.Done():
				case <-closeCtx.Done():
				case <-time.After(backoffAfter(min(tries, maxEncryptBackoffRounds))):
				}
			}
		}
	}
}

// finishUnsent releases the send window slots of future and completes it with err. It is for messages that have not been
// given a number in the sender's order.
func (r *Room) finishUnsent(future *PublishFuture, err error) {
	r.releaseWindow(future.slotsNeeded())
	future.complete(0, err)
}

// encryptAndSend encrypts a batch of messages and starts to send them. Each message ends up in one of three ways: it is
// sent, its future fails, or it is returned for the caller to retry. closeCtx is canceled shortly after the Conn is
// closed.
func (r *Room) encryptAndSend(closeCtx context.Context, messages []unencryptedMessage) (toRetry []unencryptedMessage) {
	// Fail the messages whose context has been canceled.
	messages = slices.DeleteFunc(messages, func(u unencryptedMessage) bool {
		err := u.ctx.Err()
		if err != nil {
			r.finishUnsent(u.future, bus.E(bus.Unavailable, "not sent: %w", u.future.withLastError(err)))
		}
		return err != nil
	})
	if len(messages) == 0 {
		return nil
	}

	// Encrypt the batch in one call, which may have to fetch the room's key. The call is canceled with the first
	// message's context, or with closeCtx.
	plaintexts := make([]seal.Plaintext, len(messages))
	for i, u := range messages {
		plaintexts[i] = u.plaintext
	}
	firstCtx := messages[0].ctx
	ctx, cancel := context.WithCancel(firstCtx)
	defer cancel()
	defer context.AfterFunc(closeCtx, cancel)()
	ciphertexts, encryptErr := r.keys.encrypt(ctx, plaintexts...)

	// Two kinds of failure deserve a retry. After any other, the whole batch fails in the loop below.
	switch {
	// The first message's context has ended the call. That isn't the others' fault, so leave only the first to fail.
	case encryptErr != nil && firstCtx.Err() != nil:
		toRetry = messages[1:]
		messages = messages[:1]
	// The room's key isn't available yet. Retry all, and note the error in case they time out.
	case bus.CodeOf(encryptErr) == bus.Unavailable && closeCtx.Err() == nil:
		keyErr := encryptErr // taking the address of err itself would cost an allocation in each call
		for _, u := range messages {
			u.future.lastErr.Store(&keyErr)
		}
		return messages
	}

	// Fail or send the messages that are left.
	for i, u := range messages {
		if encryptErr != nil {
			r.finishUnsent(u.future, encryptErr)
			continue
		}

		// The context may have ended while earlier messages waited for a connection. In a durable room, send the
		// message anyway: encryption has given it a number, which readers would otherwise report as missing.
		if ctxErr := u.ctx.Err(); ctxErr != nil && !r.durable {
			r.finishUnsent(u.future, bus.E(bus.Unavailable, "not sent: %w", ctxErr))
			continue
		}
		u.future.lastErr.Store(nil)
		u.message.Data = ciphertexts[i]
		r.startSend(u.ctx, u.message, u.future)
	}
	return toRetry
}

// startSend makes the first attempt to send m, and completes future in the background, retrying if necessary. future
// must already hold its slot in the send window.
//
// It takes two locks. A read lock on the Conn's publishMu keeps it from switching NATS connections during the send.
// r.mu guards the room's numbering, and is released separately in each of the three outcomes below.
func (r *Room) startSend(ctx context.Context, m *nats.Msg, future *PublishFuture) {
	if !r.durable {
		r.sendNonDurable(ctx, m, future)
		return
	}

	// Read-lock publishMu, which waits while the Conn is switching. Don't give up on an encrypted message: it has used
	// up a number in the sender's encrypted sequence, so readers would report it as missing.
	lockCtx := ctx
	if r.encrypted {
		lockCtx = context.WithoutCancel(ctx)
	}
	if err := r.conn.lockForPublish(lockCtx); err != nil {
		r.finishUnsent(future, bus.E(bus.Unavailable, "not sent: %w", err))
		return
	}
	// Number the message, so that subscribers can restore the sender's order. Send it under the same lock, so that
	// messages go out in the order of their numbers.
	r.mu.Lock()
	r.lastNumber++
	number := r.lastNumber
	future.number = number
	r.unacked[number] = struct{}{}
	m.Header.Set(protocol.OrderHeader, ordering.Header{Session: r.session, Number: number, Base: r.lowestUnacked()}.Encode())
	ack := r.sendFirstAttempt(m)
	r.conn.publishMu.RUnlock() // taken by lockForPublish

	// Outcome 1: the message is too large, and wasn't sent. Take its number back.
	if errors.Is(ack.err, nats.ErrMaxPayload) {
		delete(r.unacked, number)
		r.lastNumber--
		r.mu.Unlock()
		_, err := r.retryUntilStored(ctx, m, ack, future) // doesn't retry this error, but only converts it for the caller
		r.finishUnsent(future, err)
		return
	}

	// Outcome 2: it went over a "publish stream", a direct connection to a node that bypasses NATS. One goroutine
	// collects the acks of all such messages, so queue it, and start that goroutine if needed.
	pending := firstAttempt{ctx, m, ack, future}
	if ack.stream != nil {
		r.sentOnStream = append(r.sentOnStream, pending)
		wasCollecting := r.isCollectingAcks
		r.isCollectingAcks = true
		r.mu.Unlock()
		if !wasCollecting {
			r.conn.runInBackground(r.collectAcks)
		}
		return
	}

	// Outcome 3: it went over NATS, and gets a goroutine of its own to wait for the ack.
	r.mu.Unlock()
	if !r.conn.startWorker(func() { r.awaitAndComplete(pending) }) {
		ack.release()
		r.finishSent(future, 0, bus.E(bus.Unavailable, "the connection is closed"))
	}
}

// awaitAndComplete waits until a message is stored or abandoned, resending it as needed, and then completes its future.
func (r *Room) awaitAndComplete(attempt firstAttempt) {
	seq, err := r.retryUntilStored(attempt.ctx, attempt.message, attempt.ack, attempt.future)
	r.finishSent(attempt.future, seq, err)
}

// finishSent completes future, a message that was sent, with the given result, and frees slots in the send window.
//
// Slots are freed in the order of the messages' numbers. If 5, 6 and 7 are in flight and 6 finishes first, nothing is
// freed. When 5 finishes, the slots of 5 and 6 are.
func (r *Room) finishSent(future *PublishFuture, seq uint64, err error) {
	r.mu.Lock()
	delete(r.unacked, future.number)
	oldestInFlight := r.lowestUnacked()
	messagesToRelease := int(oldestInFlight - r.releasedBelow)
	r.releasedBelow = oldestInFlight

	// Update the guess of whether the application's next message ID will be new. If it may be a duplicate, that message
	// has to be sent alone, which is slower.
	//
	//   - After a duplicate, or an error that may make the application send again, expect a duplicate.
	//   - After a message that was sent alone and turned out to be new, expect new IDs.
	//   - After any other message, leave the guess as it is.
	expectsDuplicate := future.duplicate || err != nil
	if future.hasCallerID && (future.sendsAlone || expectsDuplicate) {
		r.expectsFreshIDs.Store(!expectsDuplicate)
	}
	r.mu.Unlock()

	// An ordinary message has one slot, and a message that was sent alone has all of them. The two kinds are never in
	// flight together, so all the messages to release have as many slots as this one.
	r.releaseWindow(messagesToRelease * future.slotsNeeded())
	future.complete(seq, err)
}

// recordStored records what the ack of a stored message says: whether the message was a duplicate, and which node leads
// the room.
func (r *Room) recordStored(future *PublishFuture, attempt *pendingAck, ack protocol.Recorded) {
	future.duplicate = ack.Duplicate
	r.lastAckedSend.advance(attempt.sentAt)
	if ack.Leader != "" && ack.Leader != r.leader.Load() {
		r.leader.Store(ack.Leader)
	}
}

// sendFirstAttempt sends m to a durable room and returns its pending acknowledgement. It uses a publish stream (a
// direct connection to a node) if one is open, and NATS otherwise.
func (r *Room) sendFirstAttempt(m *nats.Msg) *pendingAck {
	// Use the publish stream to the node that leads the room's JetStream stream, if that node is known.
	leader, _ := r.leader.Load().(string)
	if stream := r.conn.streams.streamTo(leader); stream != nil {
		if attempt := stream.send(r.id, m); attempt != nil {
			return attempt
		}
	}
	return r.conn.sendForAck(m)
}

// lowestUnacked returns the sender-assigned number of the oldest message that is still in flight, that is, neither
// stored nor abandoned. If there is none, it returns the number that the next message will get. The caller holds mu.
func (r *Room) lowestUnacked() uint64 {
	for ; r.oldestUnacked <= r.lastNumber; r.oldestUnacked++ {
		if _, inFlight := r.unacked[r.oldestUnacked]; inFlight {
			break
		}
	}
	return r.oldestUnacked
}

// prepareMessage checks that o is valid and may be published, and returns its topic and its unencrypted NATS message,
// including any condition.
func (r *Room) prepareMessage(ctx context.Context, o OutgoingMessage) (topic string, m *nats.Msg, err error) {
	topic, m, err = r.buildMessage(o)
	if err != nil {
		return "", nil, err
	}
	if err := r.conn.checkPublishTopic(ctx, r.id, topic); err != nil {
		return "", nil, err
	}
	if o.IfLast != nil {
		if err := r.addCondition(ctx, m, topic, *o.IfLast); err != nil {
			return "", nil, err
		}
	}
	return topic, m, nil
}

// awaitTurn waits until the message of future may be in flight.
func (r *Room) awaitTurn(ctx context.Context, future *PublishFuture) error {
	if r.isState {
		if err := r.lockTopic(ctx, future); err != nil {
			return err
		}
	}
	return r.acquireWindow(ctx, future)
}

// buildMessage validates o, and returns its topic and the unencrypted NATS message for it.
func (r *Room) buildMessage(o OutgoingMessage) (topic string, m *nats.Msg, err error) {
	if topic, err = bus.ParseTopic(o.Topic); err != nil {
		return "", nil, err
	}

	if o.ID == "" {
		o.ID = nuid.Next()
	} else if _, err := bus.ParseMessageID(o.ID); err != nil {
		return "", nil, err
	}

	m = nats.NewMsg(r.subjectPrefix + topic)
	for name, values := range o.Header {
		if !protocol.IsKeptHeader(name) || len(values) != 1 {
			return "", nil, bus.E(bus.Invalid, "invalid header %.64q: it must have one value, and its name must begin with %s "+
				"or be traceparent, tracestate or Content-Type", name, bus.HeaderPrefix)
		}
		m.Header[name] = values
	}
	m.Header.Set(protocol.MessageIDHeader, o.ID)

	if r.durable && len(o.Header) > 0 {
		// Check the headers' limits with a placeholder for the order header. startSend sets the real numbers.
		m.Header.Set(protocol.OrderHeader, ordering.Header{Session: r.session, Number: 1, Base: 1}.Encode())
		if err := bus.CheckHeaders(m.Header); err != nil {
			return "", nil, err
		}
	}
	m.Data = o.Data
	return topic, m, nil
}
