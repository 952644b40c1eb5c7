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
)

var errAckTimeout = errors.New("no node has confirmed it")

// pendingAck tracks a sent message until a node acknowledges that it is stored.
type pendingAck struct {
	result  chan ackResult
	stream  *publishStream // the stream that carried the message; nil if it went over NATS
	release func()
	err     error

	queuedAt time.Time // when the message was given to its stream

	// These are set only if the message was sent over NATS.
	server  *serverConn // the connection that carried the message
	subject string
	sentAt  time.Duration // when the message was sent, as a value of Conn.elapsed
}

// sendForAck publishes a message once, without waiting for the ack. The caller holds publishMu.
func (c *Conn) sendForAck(m *nats.Msg) *pendingAck {
	server := c.liveConn()
	token, answer, forget := server.acks.register()
	err := server.nc.PublishMsg(&nats.Msg{Subject: m.Subject, Reply: server.acks.prefix + token, Header: m.Header, Data: m.Data})
	if server.isReadOnlyError(err) {
		err = errDenied
	}
	return &pendingAck{result: answer, release: forget, err: err, server: server, subject: m.Subject, sentAt: c.elapsed()}
}

// await waits up to attemptTimeout for the message's acknowledgement. If repeats is not nil, await uses it to resend a
// message sent over NATS while the acknowledgement is overdue.
func (a *pendingAck) await(ctx context.Context, c *Conn, repeats *repeater) (ack bus.Recorded, err error) {
	defer a.release()
	switch {
	case errors.Is(a.err, nats.ErrMaxPayload):
		return bus.Recorded{Code: bus.Invalid, Detail: "it is larger than the servers accept"}, nil
	case a.err != nil:
		return ack, a.err
	}
	interval := overdueInterval
	started := time.Now()
	if a.stream != nil {
		interval = streamSilenceTimeout
		started = a.queuedAt
	}
	overdue := time.NewTimer(interval - time.Since(started))
	defer overdue.Stop()
	for {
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
		case <-overdue.C:
			switch now := time.Now(); {
			case len(a.result) > 0: // the ack has arrived together with the timer
			case a.stream == nil && now.Sub(started) >= attemptTimeout:
				return ack, errAckTimeout
			case a.stream == nil:
				if repeats != nil {
					repeats.step(ctx)
				}
			case a.stream.isSilent(now), now.Sub(started) > attemptTimeout:
				return ack, errStreamLost
			}
			overdue.Reset(interval)
		case <-denialsChanged:
		case <-c.activeCtx.Done():
			return ack, nats.ErrConnectionClosed
		case <-ctx.Done():
			return ack, ctx.Err()
		}
	}
}

// replyWaiters routes replies to the goroutines that wait for them.
type replyWaiters[T any] struct {
	mu      sync.Mutex
	waiting map[string]chan T
	open    sync.WaitGroup // counts the registered waiters
}

// register adds a waiter. It returns the waiter's id, a channel that receives the first reply, and a function that
// removes the waiter.
func (w *replyWaiters[T]) register() (id string, answer chan T, forget func()) {
	id = nuid.Next()
	answer = make(chan T, 1)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.waiting[id] = answer
	w.open.Add(1)
	return id, answer, func() {
		w.mu.Lock()
		defer w.mu.Unlock()
		delete(w.waiting, id)
		w.open.Done()
	}
}

func (w *replyWaiters[T]) deliver(id string, with T) {
	w.mu.Lock()
	defer w.mu.Unlock()
	select {
	case w.waiting[id] <- with: // a nil channel if there is no waiter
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
	ack bus.Recorded
	err error
}

func parseAck(m *nats.Msg) (r ackResult) {
	if len(m.Data) == 0 && m.Header.Get("Status") != "" {
		return ackResult{err: errors.New("no node is available to store the room's messages")}
	}
	if err := json.Unmarshal(m.Data, &r.ack); err != nil || (r.ack.Seq == 0 && r.ack.Code == "") {
		return ackResult{err: errors.New("cannot read the node's acknowledgement")}
	}
	return r
}

func subscribeAcks(nc *nats.Conn) (*ackInbox, error) {
	a := &ackInbox{replyWaiters[ackResult]{waiting: map[string]chan ackResult{}}, nc.NewInbox() + "."}
	_, err := nc.Subscribe(a.prefix+"*", func(m *nats.Msg) {
		// parsed here, because parsing would grow the stack of each waiting goroutine
		a.deliver(strings.TrimPrefix(m.Subject, a.prefix), parseAck(m))
	})
	return a, err
}

// waitIdle returns when no ack is outstanding, or when ctx ends. No waiter may be registered
// meanwhile.
func (a *ackInbox) waitIdle(ctx context.Context) {
	ctx, answered := context.WithCancel(ctx)
	go func() {
		defer answered()
		a.open.Wait()
	}()
	<-ctx.Done()
}
