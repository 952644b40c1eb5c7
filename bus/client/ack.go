package client

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

var errAckTimeout = errors.New("no node has confirmed it")

// pendingAck tracks a sent message until a node acknowledges that it is stored.
type pendingAck struct {
	result  chan ackResult
	stream  *publishStream // the stream that carried the message; nil if it went over NATS
	release func()
	err     error // why the message could not be sent; nil if it was sent

	queuedAt time.Time // when the message was given to its stream

	// These are set only if the message was sent over NATS.
	server  *serverConn // the connection that carried the message
	subject string
	sentAt  time.Duration // when the message was sent, as a value of Conn.elapsed
}

// sendForAck publishes a message over NATS once, and returns a handle for awaiting its acknowledgement. If publishing
// fails, awaiting the handle returns the error. The caller holds publishMu.
func (c *Conn) sendForAck(m *nats.Msg) *pendingAck {
	server := c.liveConn()
	token, result, unregister := server.acks.register()
	err := server.nc.PublishMsg(&nats.Msg{
		Subject: m.Subject, Reply: server.acks.prefix + token,
		Header: m.Header, Data: m.Data,
	})

	// A user who may publish nowhere gets a connection with a tiny payload limit.
	if server.isReadOnlyError(err) {
		err = errDenied // the real cause is a missing permission, and not the message's size
	}
	return &pendingAck{result: result, release: unregister, err: err, server: server, subject: m.Subject, sentAt: c.elapsed()}
}

// await waits up to attemptTimeout for a node to acknowledge the message. The returned ack either has a sequence number
// or says why the message was rejected. An error means that no ack arrived.
//
// A message is sent either over NATS or over a publish stream (a direct connection to a node). While the ack of a
// message sent over NATS is overdue, resends is asked to send extra copies, unless it is nil.
func (a *pendingAck) await(ctx context.Context, c *Conn, resends *resender) (ack protocol.Recorded, err error) {
	defer a.release()

	switch {
	case errors.Is(a.err, nats.ErrMaxPayload):
		return protocol.Recorded{Code: bus.Invalid, Detail: "it is larger than the servers accept"}, nil
	case a.err != nil:
		return ack, a.err
	}

	// Choose how often to check on an overdue ack, and from when its wait counts.
	checkInterval := overdueInterval
	sentAt := time.Now()
	if a.stream != nil {
		checkInterval = streamSilenceTimeout
		sentAt = a.queuedAt
	}
	overdueTimer := time.NewTimer(checkInterval - time.Since(sentAt))
	defer overdueTimer.Stop()

	for {
		// The server reports a missing publish permission asynchronously. Check for that now, and again whenever
		// denialsChanged fires. An ack that has already arrived takes precedence.
		var denialsChanged <-chan struct{}
		if a.server != nil {
			var denied bool
			denied, denialsChanged = a.server.denials.isDenied(a.subject)
			if denied && len(a.result) == 0 {
				return ack, errDenied
			}
		}

		select {
		case r := <-a.result:
			return r.ack, r.err
		case <-overdueTimer.C:
			switch now := time.Now(); {
			case len(a.result) > 0: // the ack has arrived together with the timer
			case a.stream == nil && now.Sub(sentAt) >= attemptTimeout: // sent over NATS, and out of time
				return ack, errAckTimeout
			case a.stream == nil: // sent over NATS, and overdue
				if resends != nil {
					resends.step(ctx)
				}
			case a.stream.isSilent(now), now.Sub(sentAt) > attemptTimeout: // sent over a publish stream
				return ack, errStreamLost
			}
			overdueTimer.Reset(checkInterval)
		case <-denialsChanged: // check again at the top of the loop
		case <-c.activeCtx.Done():
			return ack, nats.ErrConnectionClosed
		case <-ctx.Done():
			return ack, ctx.Err()
		}
	}
}

// replyWaiters routes replies to the goroutines that wait for them.
type replyWaiters[T any] struct {
	mu         sync.Mutex
	waiting    map[string]chan T
	registered sync.WaitGroup // counts the registered waiters
}

// register adds a waiter. It returns the waiter's id, a channel that receives the first reply, and a function that
// removes the waiter.
func (w *replyWaiters[T]) register() (id string, reply chan T, unregister func()) {
	id = nuid.Next()
	reply = make(chan T, 1)

	w.mu.Lock()
	defer w.mu.Unlock()
	w.waiting[id] = reply
	w.registered.Add(1)

	return id, reply, func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		delete(w.waiting, id)
		w.registered.Done()
	}
}

// deliver passes reply to the waiter with this id. It never blocks, and drops the reply if the waiter is gone or
// already has an unread one.
func (w *replyWaiters[T]) deliver(id string, reply T) {
	w.mu.Lock()
	defer w.mu.Unlock()
	select {
	case w.waiting[id] <- reply: // a nil channel if there is no waiter
	default: // no waiter, or another reply came first
	}
}

// ackInbox is the NATS inbox on which one connection receives the acknowledgements of its messages to durable rooms.
type ackInbox struct {
	replyWaiters[ackResult]
	prefix string
}

// ackResult is a node's acknowledgement of a published message, or the reason why none can arrive.
type ackResult struct {
	ack protocol.Recorded
	err error
}

// parseAck decodes a node's reply to a message that was published to a durable room.
func parseAck(m *nats.Msg) (r ackResult) {
	// An empty message with a status is the NATS server's "no responders" reply.
	if len(m.Data) == 0 && m.Header.Get("Status") != "" {
		return ackResult{err: errors.New("no node is available to store the room's messages")}
	}
	if err := json.Unmarshal(m.Data, &r.ack); err != nil || (r.ack.Seq == 0 && r.ack.Code == "") {
		return ackResult{err: errors.New("cannot read the node's acknowledgement")}
	}
	return r
}

// subscribeAcks creates the inbox on which nc receives acknowledgements, and routes each one to its waiter.
func subscribeAcks(nc *nats.Conn) (*ackInbox, error) {
	inbox := &ackInbox{replyWaiters[ackResult]{waiting: map[string]chan ackResult{}}, nc.NewInbox() + "."}
	_, err := nc.Subscribe(inbox.prefix+"*", func(m *nats.Msg) {
		// Parse here, because parsing would grow the stack of each waiting goroutine.
		inbox.deliver(strings.TrimPrefix(m.Subject, inbox.prefix), parseAck(m))
	})
	return inbox, err
}

// waitIdle returns when no ack is outstanding, or when ctx is canceled. The caller must not register new waiters during
// the call.
func (a *ackInbox) waitIdle(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	go func() {
		defer cancel()
		a.registered.Wait()
	}()
	<-ctx.Done()
}
