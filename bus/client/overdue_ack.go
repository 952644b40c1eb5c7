package client

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus/wire/line"
)

// This file gets messages to a durable room past a frozen node. Such a node keeps its connections open and never
// responds. The servers go on sending a third of all messages to that node to be stored, and a client that is connected
// to it receives nothing at all.
//
// While an ack is overdue, the client opens a publish stream (a direct connection) to the room's leader, pings its own
// server and leaves it if it is silent, and resends the message. The room stores the message once, because all copies
// have the same id.

const (
	// overdueInterval is the time between recovery attempts, such as pinging the server or resending, for a message
	// whose acknowledgement is overdue.
	overdueInterval = 500 * time.Millisecond
	// pingTimeout is how long the connected server may take to answer a ping while an ack is overdue.
	pingTimeout = 750 * time.Millisecond
	// minFailoverInterval is the minimum time between two moves away from an unresponsive server. It keeps a client on
	// a slow link from switching servers constantly.
	minFailoverInterval = 30 * time.Second
	// silentFlushTimeout limits the final flush of a connection whose server has stopped responding. It is used instead
	// of the longer handoverTimeout.
	silentFlushTimeout = 50 * time.Millisecond
)

// natsCopiesPerStep is how many copies of an unacknowledged message to publish over NATS at each retry step. If one of
// the three nodes is frozen, each copy goes to it with a chance of one in three, so fewer than one message in 10,000
// loses the original and all copies.
//
// natsCopiesPerStepIfMadeDurable is for rooms that were made durable after their creation. Its copies start later,
// because subscribers from before that change receive every copy.
var (
	natsCopiesPerStep              = [...]int{0, 2, 2, 3, 3}
	natsCopiesPerStepIfMadeDurable = [...]int{0, 0, 1, 3, 4}
)

// elapsed returns the time since Dial. It serves as a timestamp that, unlike a time.Time, fits into an atomic integer.
func (c *Conn) elapsed() time.Duration { return time.Since(c.dialedAt) }

// latestTime is an atomic timestamp that only moves forward. Its values come from Conn.elapsed.
type latestTime struct{ at atomic.Int64 }

func (l *latestTime) load() time.Duration { return time.Duration(l.at.Load()) }

// advance sets l to the given time, unless l is already later.
func (l *latestTime) advance(to time.Duration) {
	for current := l.at.Load(); current < int64(to) && !l.at.CompareAndSwap(current, int64(to)); {
		current = l.at.Load()
	}
}

// resender sends extra copies of a message while the acknowledgement of a publish attempt is overdue.
type resender struct {
	room    *Room
	message *nats.Msg
	number  uint64 // the message's number in the session
	attempt *pendingAck

	steps      int
	lastCopyAt time.Duration      // when the last copy was sent; 0: none was
	waitCtx    context.Context    // context of the goroutines that wait for the acks of copies
	cancel     context.CancelFunc // nil before the first copy
}

// step is called every overdueInterval while the acknowledgement of a published message is overdue. It checks that the
// NATS server is alive, and sends copies of the message if that seems lost. The room stores only one of the copies.
func (r *resender) step(ctx context.Context) {
	room := r.room
	c := r.room.conn
	stepIndex := r.steps
	r.steps++
	isLarge := len(r.message.Data) > line.MaxPayload // it may simply be slow to send

	// Get the publish stream, a direct connection to the node that leads the room. If there is none, this returns nil
	// and starts opening one for a later step.
	leader, _ := room.leader.Load().(string)
	directStream := c.streams.streamToOrStartOpening(leader)
	if !c.publishMu.TryRLock() { // the Conn is switching to a new NATS connection
		return
	}
	defer c.publishMu.RUnlock()

	// The server is usable if the Conn has moved to it since the message was sent, or if it has answered a later ping.
	// Otherwise ping it, and send no copies through it for now.
	server := c.liveConn()
	isServerUsable := server != r.attempt.server || server.lastPong.load() > r.attempt.sentAt
	if !isServerUsable {
		c.ping(server, !isLarge /* failover */)
	}

	// Send no copies in the first step, or after the last planned one.
	if stepIndex == 0 || stepIndex >= len(natsCopiesPerStep) || !r.seemsLost() {
		return
	}

	// One copy is enough on the publish stream, which leads to a known node.
	if directStream != nil {
		if copyAck := directStream.send(room.id, r.message); copyAck != nil {
			r.awaitCopyAck(ctx, copyAck)
			return
		}
	}

	// Otherwise use NATS. There any copy may go to a frozen node, so send several, as many as a table gives for this
	// step. In a room that was converted to durable, the copies start later, because subscribers from before the
	// conversion receive every one.
	copies := natsCopiesPerStepIfMadeDurable[stepIndex]
	if room.alwaysDurable {
		copies = natsCopiesPerStep[stepIndex]
	}
	if isLarge {
		copies = min(copies, 1)
	}

	// Send none at all if the server hasn't proved usable.
	for ; isServerUsable && copies > 0; copies-- {
		r.awaitCopyAck(ctx, c.sendForAck(r.message))
	}
}

// seemsLost reports whether the unacknowledged message is worth resending: either a message sent after it has been
// acknowledged, or it is the oldest one in flight. If all messages are late, the room is merely slow. Only the oldest
// is then resent, because more copies would slow the room further.
func (r *resender) seemsLost() bool {
	room := r.room
	if room.lastAckedSend.load() > max(r.attempt.sentAt, r.lastCopyAt) {
		return true
	}

	room.mu.Lock()
	defer room.mu.Unlock()
	return room.lowestUnacked() == r.number
}

// awaitCopyAck waits in the background for the acknowledgement of a resent copy, and delivers it as the result of the
// original attempt. It ignores errors, because a room rejects a copy while it is storing another copy of the same
// message.
func (r *resender) awaitCopyAck(ctx context.Context, copyAck *pendingAck) {
	if r.cancel == nil {
		r.waitCtx, r.cancel = context.WithCancel(ctx)
	}

	c := r.room.conn
	result := r.attempt.result
	waitCtx := r.waitCtx
	sentAt := c.elapsed() // when the copy was sent, on the Conn's clock
	r.lastCopyAt = sentAt
	lastAckedSend := &r.room.lastAckedSend

	go func() {
		if ack, err := copyAck.await(waitCtx, c, nil /* no resends */); err == nil && ack.Seq > 0 {
			lastAckedSend.advance(sentAt) // evidence for seemsLost that earlier messages were overtaken
			select {
			case result <- ackResult{ack: ack}:
			default: // another ack was faster
			}
		}
	}()
}

// stop stops waiting for the acknowledgements of resent copies. It reports whether any copies were sent.
func (r *resender) stop() bool {
	if r.cancel != nil {
		r.cancel()
	}
	return r.cancel != nil
}

// ping checks in the background whether server responds, unless a ping is already in progress. If the server doesn't
// respond and failover is true, the Conn moves to another server, at most once per minFailoverInterval.
func (c *Conn) ping(server *serverConn, failover bool) {
	if !server.pinging.CompareAndSwap(false, true) {
		return
	}

	// Close must not wait for this goroutine, because nats.go can block for longer than the timeout.
	go func() {
		defer server.pinging.Store(false)
		sentAt := c.elapsed()
		err := server.nc.FlushTimeout(pingTimeout)

		lastFailover := c.lastFailover.load()
		hasMovedRecently := lastFailover != 0 && sentAt-lastFailover <= minFailoverInterval
		switch {
		case err == nil:
			server.lastPong.advance(sentAt)
			server.unresponsive.Store(false)
		case failover && errors.Is(err, nats.ErrTimeout) && c.transport.hasOtherServers() && !hasMovedRecently:
			c.lastFailover.advance(sentAt)
			server.unresponsive.Store(true)
			c.log.Warn("the server does not respond; connecting to another one")
			c.requestHandover(server)
		}
	}()
}
