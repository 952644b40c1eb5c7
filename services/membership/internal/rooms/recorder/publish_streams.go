package recorder

import (
	"bufio"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/line"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/access"
)

const (
	streamReadBufferSize = 16 << 10
	// maxQueuedPerStream is how many messages of one publish stream may wait for their batch.
	maxQueuedPerStream = 512
	// maxUnreadAckBytes is how many bytes of acks may be buffered for a client.
	maxUnreadAckBytes = 256 << 10
	// streamIdleTimeout closes an idle publish stream. Clients close theirs earlier.
	streamIdleTimeout = 5 * time.Minute
	// maxStreamLifetime is how long a publish stream may stay open. It mirrors the session limit of a NATS connection.
	maxStreamLifetime = 12 * time.Hour
	// firstCID is the base from which the connection IDs of publish streams are numbered. It is higher than any
	// nats-server connection ID, so the two never collide.
	firstCID = 1 << 40
)

// PublishStreams tracks a Recorder's open publish streams, the direct connections over which clients publish to durable
// rooms (see package line). Each message on a stream is authorized and rate limited like any other, so a stream that
// stays open after a revocation does no harm. It is closed only so that the client learns that it has lost access.
type PublishStreams struct {
	r *Recorder

	mu      sync.Mutex
	conns   map[*streamConn]struct{}
	lastCID uint64
	closed  bool // the recorder has stopped

	queuedBytes int // size of all messages that wait for a batch; guarded by the recorder's mu
}

// Caller is the user who signed the request for a publish stream.
type Caller struct {
	Key    bus.UserKey
	Access *access.Access // at the time of authentication
	From   string         // address with the port
	Name   string         // connection name chosen by the client
}

// streamConn is the connection of one publish stream.
type streamConn struct {
	caller   Caller
	session  access.Session
	conn     net.Conn
	out      *line.Outbox
	cid      uint64
	closed   chan struct{} // closed when the stream ends
	close    func()
	slots    chan struct{} // semaphore: one slot per queued message
	queuedWG sync.WaitGroup

	messages, bytes, acks atomic.Int64
	lastActive            atomic.Int64 // Unix time in ns
}

func newPublishStreams(r *Recorder) *PublishStreams {
	return &PublishStreams{r: r, conns: map[*streamConn]struct{}{}, lastCID: firstCID}
}

// Serve accepts a publish stream on conn and stores its messages until it is closed. The caller must have read the HTTP
// upgrade request from conn, and nothing beyond it.
func (s *PublishStreams) Serve(conn net.Conn, caller Caller) {
	now := s.r.cfg.Now()
	c := &streamConn{
		caller: caller, conn: conn, out: line.NewOutbox(conn, maxUnreadAckBytes), closed: make(chan struct{}),
		slots:   make(chan struct{}, maxQueuedPerStream),
		session: access.Session{Start: now, Revision: caller.Access.Newest, Ends: caller.Access.CredentialExpiry(), Rooms: caller.Access.Rooms}, // Ends is in Unix seconds, or 0 for no expiry
	}
	c.lastActive.Store(now.UnixNano())
	c.close = sync.OnceFunc(func() {
		close(c.closed)
		line.ForceClose(conn)
	})
	defer c.close()

	if !s.addConn(c) {
		return
	}
	defer s.removeConn(c)
	// From here on, Changed closes this stream if its user loses access. Check for access changes between the
	// authentication of the request and now.
	if err := s.r.cfg.View.Recheck(func(state access.State) error {
		if s.exceedsAccess(state, c) {
			return errWriteForbidden
		}
		return nil
	}); err != nil {
		return
	}

	// Close the stream when it reaches its maximum age, or when the user's credential expires.
	lifetime := maxStreamLifetime
	if c.session.Ends != 0 {
		lifetime = min(lifetime, time.Unix(c.session.Ends, 0).Sub(now))
	}
	defer time.AfterFunc(lifetime, c.close).Stop()

	if _, err := conn.Write([]byte("HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: " + line.Protocol + "\r\n\r\n")); err != nil {
		return
	}
	s.readLoop(c)
}

// addConn registers c and assigns its connection ID. It returns false if the recorder has shut down.
func (s *PublishStreams) addConn(c *streamConn) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return false
	}

	s.lastCID++
	c.cid = s.lastCID
	s.conns[c] = struct{}{}
	s.r.metrics.publishStreams.Inc()
	return true
}

func (s *PublishStreams) removeConn(c *streamConn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.conns, c)
	s.r.metrics.publishStreams.Dec()
}

// exceedsAccess reports whether a stream has a permission that its user has lost.
func (s *PublishStreams) exceedsAccess(state access.State, c *streamConn) bool {
	a, _ := s.r.cfg.View.Access(c.caller.Key) // nil after an error
	return state.Exceeds(c.session, a)
}

// Changed closes the publish streams of users who lost a permission in a change. A publish stream is a sender's direct
// connection to this service, which bypasses nats-server. Call Changed after the View has applied the change, and
// before the change is acknowledged.
func (s *PublishStreams) Changed(change access.Change) {
	state := s.r.cfg.View.State()

	// A publish stream may exceed the rate limits as long as all recent messages came from one sender and went to one
	// room. Such a flood could slow down the change. So pretend that another sender and room have just had a message,
	// which turns the limits back on for a while.
	s.r.mu.Lock()
	s.r.contention.roomSwitchedAt = state.Now
	s.r.contention.senderSwitchedAt = state.Now
	s.r.mu.Unlock()

	s.closeMatching(func(c *streamConn) bool {
		isAffected := change.User == bus.UserKey{} || change.User == c.caller.Key // a change without a user may affect anybody
		return isAffected && s.exceedsAccess(state, c)
	})
}

// closeMatching closes the streams for which match returns true.
func (s *PublishStreams) closeMatching(match func(*streamConn) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.conns {
		select {
		case <-c.closed: // already closed; waiting for its last messages
		default:
			if match(c) {
				c.close()
			}
		}
	}
}

// shutdown closes all streams, and accepts no new ones.
func (s *PublishStreams) shutdown() {
	s.mu.Lock()
	s.closed = true
	s.mu.Unlock()
	s.closeMatching(func(*streamConn) bool { return true })
}

// listConns returns the publish streams (direct connections from clients) that match q. If q.Close is set, it also
// closes them.
func (s *PublishStreams) listConns(q line.Query) []bus.ConnectionInfo {
	out := []bus.ConnectionInfo{}

	// closeMatching visits every open stream, and closes it if the callback returns true.
	s.closeMatching(func(c *streamConn) bool {
		isOtherUser := q.User != nil && *q.User != c.caller.Key
		isOtherConn := q.CID != 0 && q.CID != c.cid
		if isOtherUser || isOtherConn {
			return false
		}

		out = append(out, bus.ConnectionInfo{
			Server: s.r.cfg.View.Config().Node, CID: c.cid, SignPub: c.caller.Key, NKey: c.caller.Key.NKey(), Line: true,
			Address: c.caller.From, Since: c.session.Start.UTC(), LastActivity: time.Unix(0, c.lastActive.Load()).UTC(),
			Name:   c.caller.Name,
			InMsgs: c.messages.Load(), InBytes: c.bytes.Load(), OutMsgs: c.acks.Load(),
		})
		return q.Close
	})
	return out
}

// readLoop reads messages from a publish stream and queues them for storing, until the connection closes or is idle for
// too long.
func (s *PublishStreams) readLoop(c *streamConn) {
	in := bufio.NewReaderSize(c.conn, streamReadBufferSize)
	var readDeadline time.Time
	for {
		// Extend the idle timeout, but not for every message.
		now := s.r.cfg.Now()
		if readDeadline.Sub(now) < streamIdleTimeout/2 {
			readDeadline = now.Add(streamIdleTimeout)
			_ = c.conn.SetReadDeadline(readDeadline) // fails only if the connection is closed
		}

		m, size, err := line.NextMessage(in)
		if limitErr, ok := errors.AsType[*line.LimitError](err); ok {
			// The message is too large, but the stream is still usable.
			(&queuedMessage{conn: c, id: limitErr.ID}).sendAck(*s.r.reject("malformed", bus.Invalid, limitErr.Reason))
			continue
		}
		if err != nil {
			c.queuedWG.Wait() // store the queued messages even if the client has disconnected
			return
		}

		// Wait for a free slot in this connection's queue.
		select {
		case c.slots <- struct{}{}:
		case <-c.closed: // drop the messages that are still buffered
			return
		}

		c.lastActive.Store(now.UnixNano())
		c.messages.Add(1)
		c.bytes.Add(int64(len(m.Data)))
		c.queuedWG.Add(1)
		message := Message{
			Sender: c.caller.Key, RateKey: c.caller.Key, Topic: m.Topic, Header: m.Header, Data: m.Data,
			viaStream: true, wireSize: size,
		}
		s.enqueue(&queuedMessage{conn: c, id: m.ID, receivedAt: now, Message: message}, m.Room)
	}
}

// queuedMessage is a message received on a publish stream.
type queuedMessage struct {
	Message
	conn       *streamConn
	id         uint64
	receivedAt time.Time
}

func (q *queuedMessage) sendAck(result protocol.Recorded) {
	q.conn.acks.Add(1)
	if !q.conn.out.Put(line.Ack{ID: q.id, Recorded: result}) {
		q.conn.close() // the client is not reading its acks
	}
}

// batch groups the messages that publish streams send to one room, so that the servers handle several per wakeup. While
// one group is in flight to JetStream, new messages wait. They are sent together when the last message in flight is
// acked or times out. A batch is guarded by Recorder.mu.
type batch struct {
	lastInFlight *pendingMessage // nil if nothing is in flight
	waiting      []*queuedMessage
	flushing     bool // flushBatch is running
}

// complete is called when message p, which a publish stream sent to JetStream, is acked or times out. If p was the
// batch's last message in flight and others are waiting, complete marks the batch as flushing and returns true. The
// caller must then run flushBatch to send those.
func (b *batch) complete(p *pendingMessage) bool {
	if p != b.lastInFlight {
		return false
	}

	b.lastInFlight = nil
	if b.flushing || len(b.waiting) == 0 {
		return false
	}
	b.flushing = true
	return true
}

// enqueue handles a message that arrived on a publish stream, a sender's direct connection to this service. Each room
// sends such messages to JetStream in batches, one batch at a time. So there are four outcomes:
//   - No batch is in flight: the message is sent at once.
//   - A batch is in flight: the message waits for the next one.
//   - Too much is waiting already: it is rejected.
//   - This node can't take messages for the room: it is rejected.
func (s *PublishStreams) enqueue(q *queuedMessage, id bus.RoomID) {
	r := s.r
	r.mu.Lock()
	room := r.rooms[id]
	if room != nil && room.wasOncePlain {
		// The room began as a plain (non-durable) room. Its old subscribers still listen on the NATS subjects, and
		// would miss messages that bypass those. Treat it as unavailable.
		room = nil
	}
	mustWait := room != nil && (room.batch.lastInFlight != nil || room.batch.flushing) // a batch is in flight, or is being sent
	isQueueFull := mustWait && s.queuedBytes+q.size() > maxPendingBytes
	if mustWait && !isQueueFull {
		room.batch.waiting = append(room.batch.waiting, q)
		s.queuedBytes += q.size()
	}
	r.mu.Unlock()

	// A waiting message is dealt with later. In the other cases, deal with it now, and free its slot in the
	// connection's queue.
	switch {
	case room == nil:
		s.runThenFreeSlot(q, func() {
			q.sendAck(protocol.Recorded{Code: bus.Unavailable, Detail: "this node cannot take messages for the room on a publish stream now"})
		})
	case isQueueFull:
		s.runThenFreeSlot(q, func() { q.sendAck(*r.rejectWithReason(reasonRateLimited, "quota", bus.Unavailable, roomOverloadText)) })
	case !mustWait:
		s.runThenFreeSlot(q, func() {
			s.sendQueued(room, q, new(time.Time) /* hasn't waited yet */, func() bool { return false } /* no more follow */)
		})
	}
}

// runThenFreeSlot calls do, which sends or rejects q, and then frees q's slot in its publish stream's queue.
func (s *PublishStreams) runThenFreeSlot(q *queuedMessage, do func()) {
	do()
	<-q.conn.slots
	q.conn.queuedWG.Done()
}

// flushBatch sends all of a room's waiting messages to JetStream, as one batch. More messages can arrive meanwhile.
// They normally wait for the ack of the batch's last message, which triggers the next flush. If no such ack is
// outstanding, flushBatch sends them itself.
func (s *PublishStreams) flushBatch(room *room) {
	r := s.r

	// blockedSince is when the first of these messages had to wait for capacity, or zero. They share it, so that they
	// share one time limit.
	var blockedSince time.Time
	for again := true; again; {
		// Take the waiting messages.
		r.mu.Lock()
		messages := room.batch.waiting
		room.batch.waiting = nil
		for _, q := range messages {
			s.queuedBytes -= q.size()
		}
		r.mu.Unlock()

		// Send each message, and then free its slot in the connection's queue.
		for i, q := range messages {
			s.runThenFreeSlot(q, func() {
				s.sendQueued(room, q, &blockedSince, func() bool { return i < len(messages)-1 } /* more follow */)
			})
		}

		// Go round again if more are waiting and no ack is outstanding.
		r.mu.Lock()
		again = room.batch.lastInFlight == nil && len(room.batch.waiting) > 0
		room.batch.flushing = again
		r.mu.Unlock()
	}
}

// sendQueued stores one message from a publish stream (a sender's direct connection), and sends the sender the result.
// If the connection has been closed meanwhile, it drops the message.
//
// The sender's permission is checked in the last step, by storeMessage. Checking that late, rather than on receipt,
// means that access changes never wait for queued messages.
func (s *PublishStreams) sendQueued(room *room, q *queuedMessage, blockedSince *time.Time, hasMore func() bool) {
	r := s.r
	select {
	case <-q.conn.closed:
		return // the sender republishes it over NATS
	default:
	}

	if _, err := bus.ParseTopic(q.Topic); err != nil {
		q.sendAck(*r.reject("malformed", bus.Invalid, err.Error()))
		return
	}

	// Wait while too many messages are in flight. The wait has one time limit for a whole batch: *blockedSince is when
	// the batch began to wait, and hasMore reports whether more of its messages follow.
	r.waitForCapacity(room, q.size(), blockedSince, hasMore)
	if r.cfg.Now().Sub(q.receivedAt) > maxQueueWait { // the sender has already retried it
		q.sendAck(*r.rejectWithReason(reasonRateLimited, "quota", bus.Unavailable, roomOverloadText))
		return
	}
	r.storeMessage(room, q.Message, q.sendAck)
}

// subscribeQueries subscribes to the requests that list or close publish streams.
func (s *PublishStreams) subscribeQueries() (stop func(), err error) {
	cfg := s.r.cfg.View.Config()
	sub, err := line.ServeQueries(cfg.Conn, cfg.Node, s.listConns)
	return func() { _ = sub.Unsubscribe() }, err
}
