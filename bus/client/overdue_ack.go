package client

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus/line"
)

// This file gets messages to a durable room around a frozen node. Such a node keeps its connections
// open and never responds. Servers go on sending a third of all messages to its recorder, and a
// client that is connected to it receives nothing at all.
//
// While a confirmation is overdue, the client opens a publish stream to the room's leader, pings
// its own server and leaves it if that is silent, and repeats the message. The room stores it once,
// because all copies have the same id.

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

// subjectCopies is how many copies of an unacknowledged message to publish over NATS at each retry step. If one of the
// three nodes is frozen, each copy goes to it with a chance of one in three, so fewer than one message in 10,000 loses
// the original and all copies. subjectCopiesOncePlain is for rooms that were made durable after their creation. Its
// copies start later, because subscribers from before that change receive every copy.
var (
	subjectCopies          = [...]int{0, 2, 2, 3, 3}
	subjectCopiesOncePlain = [...]int{0, 0, 1, 3, 4}
)

// elapsed returns the time since Dial. It serves as a timestamp that, unlike a time.Time, fits into an atomic integer.
func (c *Conn) elapsed() time.Duration { return time.Since(c.dialedAt) }

// latestTime is an atomic timestamp that only moves forward. Its values come from Conn.elapsed.
type latestTime struct{ at atomic.Int64 }

func (l *latestTime) load() time.Duration { return time.Duration(l.at.Load()) }

func (l *latestTime) advance(to time.Duration) {
	for was := l.at.Load(); was < int64(to) && !l.at.CompareAndSwap(was, int64(to)); {
		was = l.at.Load()
	}
}

// repeater sends extra copies of a message while the acknowledgement of a publish attempt is overdue.
type repeater struct {
	room    *Room
	message *nats.Msg
	number  uint64 // the message's number in the session
	attempt *pendingAck

	steps      int
	lastCopyAt time.Duration      // when the last copy was sent; 0: none was
	waitCtx    context.Context    // context of the goroutines that wait for the acks of copies
	cancel     context.CancelFunc // nil before the first copy
}

// step makes one attempt to recover an unacknowledged message. It pings the server if the message may not have reached
// it, and sends copies if the message seems lost. It is called every overdueInterval until the publish attempt ends.
func (r *repeater) step(ctx context.Context) {
	room := r.room
	c := r.room.conn
	step := r.steps
	r.steps++
	large := len(r.message.Data) > line.MaxPayload // it may simply be slow to send
	leader, _ := room.leader.Load().(string)
	stream := c.streams.streamToNow(leader)
	if !c.publishMu.TryRLock() { // a handover is in progress
		return
	}
	defer c.publishMu.RUnlock()
	server := c.liveConn()
	received := server != r.attempt.server || server.lastPong.load() > r.attempt.sentAt
	if !received {
		c.ping(server, !large)
	}
	if step == 0 || step >= len(subjectCopies) || !r.seemsLost() {
		return
	}
	if stream != nil {
		if copyAck := stream.send(room.id, r.message); copyAck != nil {
			r.awaitCopyAck(ctx, copyAck)
			return
		}
	}
	copies := subjectCopiesOncePlain[step]
	if room.alwaysDurable {
		copies = subjectCopies[step]
	}
	if large {
		copies = min(copies, 1)
	}
	for ; received && copies > 0; copies-- {
		r.awaitCopyAck(ctx, c.sendForAck(r.message))
	}
}

// seemsLost reports whether the unacknowledged message is worth resending: either a message sent after it has been
// acknowledged, or it is the oldest one in flight. If all messages are late, the room is merely slow. Only the oldest
// is then resent, because more copies would slow the room further.
func (r *repeater) seemsLost() bool {
	room := r.room
	if room.lastAckedSend.load() > max(r.attempt.sentAt, r.lastCopyAt) {
		return true
	}
	room.mu.Lock()
	defer room.mu.Unlock()
	return room.lowestUnacked() == r.number
}

// awaitCopyAck waits in the background for the acknowledgement of a resent copy, and delivers it as the result of
// the original attempt. It ignores errors, because a room refuses a copy while it is storing another copy of the same
// message.
func (r *repeater) awaitCopyAck(ctx context.Context, copyAck *pendingAck) {
	if r.cancel == nil {
		r.waitCtx, r.cancel = context.WithCancel(ctx)
	}
	c := r.room.conn
	result := r.attempt.result
	waiting := r.waitCtx
	sent := c.elapsed()
	r.lastCopyAt = sent
	confirmed := &r.room.lastAckedSend
	go func() {
		if ack, err := copyAck.await(waiting, c, nil); err == nil && ack.Seq > 0 {
			confirmed.advance(sent)
			select {
			case result <- ackResult{ack: ack}:
			default: // another ack was faster
			}
		}
	}()
}

// stop stops waiting for the acknowledgements of resent copies. It reports whether any copies were sent.
func (r *repeater) stop() bool {
	if r.cancel != nil {
		r.cancel()
	}
	return r.cancel != nil
}

// ping checks in the background whether server responds. If it does not and failover is true, the Conn moves
// to another server.
func (c *Conn) ping(server *serverConn, failover bool) {
	if !server.pinging.CompareAndSwap(false, true) {
		return
	}
	go func() { // not one that Close waits for: nats.go can block for longer than the timeout
		defer server.pinging.Store(false)
		sent := c.elapsed()
		err := server.nc.FlushTimeout(pingTimeout)
		last := c.lastFailover.load()
		hasMovedRecently := last != 0 && sent-last <= minFailoverInterval
		switch {
		case err == nil:
			server.lastPong.advance(sent)
			server.unresponsive.Store(false)
		case failover && errors.Is(err, nats.ErrTimeout) && c.transport.hasOtherServers() && !hasMovedRecently:
			c.lastFailover.advance(sent)
			server.unresponsive.Store(true)
			c.log.Warn("the server does not respond; connecting to another one")
			c.requestHandover(server)
		}
	}()
}
