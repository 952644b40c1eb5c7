package client

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	lines "unibus.internal/bus/line"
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
func (p *repeater) step(ctx context.Context) {
	r := p.room
	c := p.room.conn
	step := p.steps
	p.steps++
	large := len(p.message.Data) > lines.MaxPayload // it may simply be slow to send
	leader, _ := r.leader.Load().(string)
	stream := c.streams.streamToNow(leader)
	if !c.publishMu.TryRLock() { // a handover is in progress
		return
	}
	defer c.publishMu.RUnlock()
	server := c.liveConn()
	received := server != p.attempt.server || server.lastPong.load() > p.attempt.sentAt
	if !received {
		c.ping(server, !large)
	}
	if step == 0 || step >= len(subjectCopies) || !p.seemsLost() {
		return
	}
	if stream != nil {
		if q := stream.send(r.id, p.message); q != nil {
			p.awaitCopyAck(ctx, q)
			return
		}
	}
	copies := subjectCopiesOncePlain[step]
	if r.alwaysDurable {
		copies = subjectCopies[step]
	}
	if large {
		copies = min(copies, 1)
	}
	for ; received && copies > 0; copies-- {
		p.awaitCopyAck(ctx, c.sendForAck(p.message))
	}
}

// seemsLost reports whether the unacknowledged message is worth resending: either a message sent after it has been
// acknowledged, or it is the oldest one in flight. If all messages are late, the room is merely slow. Only the oldest
// is then resent, because more copies would slow the room further.
func (p *repeater) seemsLost() bool {
	r := p.room
	if r.lastAckedSend.load() > max(p.attempt.sentAt, p.lastCopyAt) {
		return true
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.lowestUnacked() == p.number
}

// awaitCopyAck waits in the background for the acknowledgement of the resent copy q, and delivers it as the result of
// the original attempt. It ignores errors, because a room refuses a copy while it is storing another copy of the same
// message.
func (p *repeater) awaitCopyAck(ctx context.Context, q *pendingAck) {
	if p.cancel == nil {
		p.waitCtx, p.cancel = context.WithCancel(ctx)
	}
	c := p.room.conn
	answer := p.attempt.result
	waiting := p.waitCtx
	sent := p.room.conn.elapsed()
	p.lastCopyAt = sent
	confirmed := &p.room.lastAckedSend
	go func() {
		if ack, err := q.await(waiting, c, nil); err == nil && ack.Seq > 0 {
			confirmed.advance(sent)
			select {
			case answer <- ackResult{ack: ack}:
			default: // another answer was faster
			}
		}
	}()
}

// stop stops waiting for the acknowledgements of resent copies. It reports whether any copies were sent.
func (p *repeater) stop() bool {
	if p.cancel != nil {
		p.cancel()
	}
	return p.cancel != nil
}

// ping checks in the background whether the server of l responds. If it does not and failover is true, the Conn moves
// to another server.
func (c *Conn) ping(l *serverConn, failover bool) {
	if !l.pinging.CompareAndSwap(false, true) {
		return
	}
	go func() { // not one that Close waits for: nats.go can block for longer than the timeout
		defer l.pinging.Store(false)
		sent := c.elapsed()
		err := l.nc.FlushTimeout(pingTimeout)
		switch last := c.lastFailover.load(); {
		case err == nil:
			l.lastPong.advance(sent)
			l.unresponsive.Store(false)
		case failover && errors.Is(err, nats.ErrTimeout) && c.transport.hasOtherServers() && (last == 0 || sent-last > minFailoverInterval):
			c.lastFailover.advance(sent)
			l.unresponsive.Store(true)
			c.log.Warn("the server does not respond; connecting to another one")
			c.requestHandover(l)
		}
	}()
}
