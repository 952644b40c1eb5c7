package client

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/ordering"
	"unibus.internal/bus/wire/protocol"
)

const (
	// missedReportInterval is the shortest time between two reports of missed messages.
	missedReportInterval = time.Second
	// maxPendingMessages and maxPendingBytes limit the messages queued for the handler of a Subscription.
	maxPendingMessages = 512 << 10
	maxPendingBytes    = 64 << 20
)

// Subscription receives the messages of a room that is not durable, or a room's live requests (requests that are not
// stored). Conn.Subscribe and Room.SubscribeRequests return it. It is safe for concurrent use.
type Subscription struct {
	conn       *Conn
	subject    string
	room       bus.RoomID
	handler    func(Message)
	rawHandler func(*nats.Msg) // if set, it is called instead of handler
	senders    bus.Senders

	queue       string // the queue group; may be empty
	isResponder bool   // the messages are live requests, whose reply subjects a node has chosen

	topic   string   // the topic filter that the application has asked for; empty: all
	filters []string // the result of currentFilters at the last subscribeOn; guarded by Conn.mu

	// filtersChanged is signaled once the Subscription has moved to other filters. Only durable rooms set it.
	filtersChanged chan struct{}
	hasNewFilters  atomic.Bool // the next handover has to signal filtersChanged

	// A handover is the Conn's move to a new NATS connection. Conn.mu guards these three fields.
	next       natsSubscriptions // the NATS subscriptions on the new connection during a handover
	natsSubs   natsSubscriptions // the NATS subscriptions on the current connection
	generation int               // incremented for each connection that it subscribes on

	mu             sync.Mutex
	nextGeneration int         // generation of the new connection during a handover; else 0
	held           []*nats.Msg // messages from the new connection, held until the old one is drained
	ended          bool

	pending      messageQueue  // messages that wait for the handler
	pendingBytes int           // total size of pending
	workerDone   chan struct{} // closed when handlerLoop ends; nil if it is not running

	acceptMu     sync.Mutex // held during enqueue; also guards the fields below
	dedup        ordering.Deduplicator
	flushingHeld bool // completeHandover is enqueuing the held messages

	subscribedAt    time.Time // when the subscription began
	hadAccess       bool      // the user was known to be allowed some of its messages; guarded by Conn.mu
	dropped         atomic.Uint64
	undecryptable   uint64
	reportedCounts  [2]uint64 // the numbers of dropped and undecryptable messages that were last reported to OnMissed
	reportScheduled bool      // a call of Err is scheduled
	missedErr       error     // the newest reason why messages were missed: see Err
}

// pendingMessage is a message that waits for the handler.
type pendingMessage struct {
	Message
	size int
}

// Subscribe receives every new message of a room, including the user's own. It is for rooms that are neither durable
// nor encrypted; Room.Subscribe works in all rooms.
//
// The handler is called with one message at a time. It must return quickly. If messages wait for too long, the client
// drops them, or a server closes the connection. DialConfig.OnMissed and Subscription.Err report this.
//
// The subscription moves with the Conn from server to server. While the user is not a member of the room, it receives
// nothing. Subscribe returns a bus.Invalid error for a malformed room id, bus.Unavailable if the Conn is closed, and
// bus.Unauthenticated if the user is revoked.
func (c *Conn) Subscribe(room bus.RoomID, handler func(Message)) (*Subscription, error) {
	room, err := bus.ParseRoomID(string(room))
	if err != nil {
		return nil, err
	}
	return c.subscribe(&Subscription{conn: c, subject: protocol.RoomSubscribe(room), room: room, handler: handler})
}

// subscribe subscribes s on the current NATS connection, and registers it so that it moves to later connections.
func (c *Conn) subscribe(s *Subscription) (*Subscription, error) {
	var err error
	s.subscribedAt = time.Now()

	c.mu.Lock()
	defer c.mu.Unlock()
	if c.connState.status == Closed {
		return nil, bus.E(bus.Unavailable, "the connection is closed")
	}
	if c.connState.status == Revoked {
		return nil, errRevoked(c.key)
	}

	if s.natsSubs, err = s.subscribeOn(c.live.nc); err != nil {
		return nil, bus.E(bus.Unavailable, "not subscribed: %w", err)
	}
	c.subs[s] = struct{}{}
	return s, nil
}

// Unsubscribe ends the subscription. A handler call may still run or begin while
// Unsubscribe returns.
func (s *Subscription) Unsubscribe() {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	delete(s.conn.subs, s)
	s.end()
	s.natsSubs.unsubscribe() // those on the current connection
	s.next.unsubscribe()     // those on the new connection, if the Conn is moving to one
}

// end marks the subscription as ended. It discards the messages queued for the handler, and later messages are dropped
// too.
func (s *Subscription) end() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ended = true
	s.pending = messageQueue{}
	s.pendingBytes = 0
}

// drain waits until the handler has processed all messages or ctx is canceled. Then it ends the subscription.
func (s *Subscription) drain(ctx context.Context) {
	select {
	case <-s.idle():
	case <-ctx.Done():
	}
	s.end()
}

// idle returns a channel that is closed when the handler has processed all messages.
func (s *Subscription) idle() chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.workerDone != nil {
		return s.workerDone
	}

	alreadyIdle := make(chan struct{})
	close(alreadyIdle)
	return alreadyIdle
}

// prepareHandover subscribes on nc, the NATS connection that is about to replace the current one. Messages from nc are
// buffered until completeHandover. The caller holds Conn.mu.
func (s *Subscription) prepareHandover(nc *nats.Conn) (err error) {
	s.mu.Lock()
	s.nextGeneration = s.generation + 1
	s.held = nil
	s.mu.Unlock()

	s.next, err = s.subscribeOn(nc)
	return err
}

// subscribeOn creates the underlying NATS subscriptions on nc, for the topics that the user may currently read. It tags
// their messages with a new generation number, which tells the connections apart. The caller holds Conn.mu.
func (s *Subscription) subscribeOn(nc *nats.Conn) (natsSubscriptions, error) {
	s.generation++
	generation := s.generation

	if filters := s.currentFilters(); !slices.Equal(filters, s.filters) {
		s.filters = filters
		s.hasNewFilters.Store(generation > 1) // the first subscription isn't a change
	}

	subs, err := s.subscribeFilters(nc, func(m *nats.Msg) { s.receive(m, generation) })
	if err != nil || s.rawHandler != nil {
		return subs, err
	}
	for _, sub := range subs {
		// No limit here: enqueue limits the queue, and counts what it drops.
		if err := sub.SetPendingLimits(-1, -1); err != nil {
			return subs, err
		}
	}
	return subs, nil
}

// oldConnDrained returns a channel that is closed when the NATS connection being replaced has delivered all its
// messages for this subscription. The caller holds Conn.mu.
func (s *Subscription) oldConnDrained() <-chan struct{} {
	done := make(chan struct{})
	var closedCount atomic.Int64
	total := int64(len(s.natsSubs))

	for _, sub := range s.natsSubs {
		sub.SetClosedHandler(func(string) {
			if closedCount.Add(1) == total {
				close(done)
			}
		})
	}
	return done
}

// cancelHandover abandons the subscription's move to a new NATS connection, and discards the messages buffered from
// that connection. The caller holds Conn.mu.
func (s *Subscription) cancelHandover() {
	s.next = nil
	s.mu.Lock()
	s.nextGeneration = 0
	s.held = nil
	s.mu.Unlock()
}

// completeHandover finishes the subscription's move to a new NATS connection, by queuing the messages buffered from
// that connection for the handler. It is called once the old connection is drained.
func (s *Subscription) completeHandover() {
	s.acceptMu.Lock()
	defer s.acceptMu.Unlock()
	s.mu.Lock()
	held := s.held
	generation := s.nextGeneration
	s.nextGeneration = 0
	s.held = nil
	s.mu.Unlock()

	s.flushingHeld = true    // stops the duplicate detector from evicting entries meanwhile
	for _, m := range held { // acceptMu is locked, so newer messages wait for these
		s.enqueue(m, generation)
	}
	s.flushingHeld = false

	// If the new connection subscribed to different topics, tell the reader of a durable room.
	if s.hasNewFilters.Swap(false) {
		notify(s.filtersChanged)
	}
}

// Err returns the most recent reason why messages were missed, or nil. DialConfig.OnMissed lists the possible errors.
// Err may be called after Unsubscribe.
func (s *Subscription) Err() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.reportCounts()
	return s.missedErr
}

// Dropped returns how many messages the client has dropped because they came faster
// than the handler took them.
func (s *Subscription) Dropped() uint64 { return s.dropped.Load() }

// countUndecryptable counts a message of an encrypted room that cannot be decrypted.
func (s *Subscription) countUndecryptable() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.undecryptable++
	s.scheduleReport()
}

// scheduleReport schedules a report of missed messages, at most one per missedReportInterval. The
// caller holds mu.
func (s *Subscription) scheduleReport() {
	if !s.reportScheduled {
		s.reportScheduled = true
		time.AfterFunc(missedReportInterval, func() { _ = s.Err() }) // Err makes the report
	}
}

// reportCounts calls DialConfig.OnMissed if more messages were dropped or could not be decrypted since the last report.
// The caller holds mu.
func (s *Subscription) reportCounts() {
	s.reportScheduled = false

	// reportedCounts has the totals at the last report: dropped messages first, then undecryptable ones.
	if dropped := s.dropped.Load(); dropped > s.reportedCounts[0] {
		s.reportedCounts[0] = dropped
		s.reportMissed(bus.E(bus.Unavailable,
			"%d messages of room %s were dropped so far, because this program reads them too slowly", dropped, s.room).
			WithHint("read them faster, or use another room that stores messages: unibusctl room create NAME --durable"))
	}

	if s.undecryptable > s.reportedCounts[1] {
		s.reportedCounts[1] = s.undecryptable
		s.reportMissed(errUndecryptable(s.room, s.undecryptable))
	}
}

func errUndecryptable(room bus.RoomID, n uint64) error {
	format := pluralForm(n, "%d message of room %s cannot be decrypted, and is left out",
		"%d messages of room %s cannot be decrypted, and are left out")
	return bus.E(bus.Invalid, format, n, room).
		WithHint("unibusctl room check %s", room)
}

// reportMissed saves why as the result of Err and passes it to DialConfig.OnMissed. The caller holds mu.
func (s *Subscription) reportMissed(why error) {
	s.missedErr = why
	s.conn.reportMissed(s.room, why)
}

// reportMissed calls DialConfig.OnMissed.
func (c *Conn) reportMissed(room bus.RoomID, why error) {
	if c.cfg.OnMissed != nil {
		c.queueCallback(func() { c.cfg.OnMissed(room, why) })
	}
}

// reportRemovals reports a bus.Forbidden error, once, on each subscription that has lost access to all its messages.
// requestedAt is when c.rooms was requested from the API; subscriptions created since then are skipped. The caller
// holds mu.
func (c *Conn) reportRemovals(requestedAt time.Time) {
	for s := range c.subs {
		if !requestedAt.After(s.subscribedAt) {
			continue
		}

		accessErr := s.checkAccess(c.rooms)
		if accessErr != nil && s.hadAccess {
			s.mu.Lock()
			s.reportMissed(accessErr)
			s.mu.Unlock()
		}
		s.hadAccess = accessErr == nil
	}
}

// checkAccess returns a bus.Forbidden error if a user with these memberships gets none of the subscription's messages.
func (s *Subscription) checkAccess(rooms []bus.RoomGrant) error {
	i := slices.IndexFunc(rooms, func(g bus.RoomGrant) bool { return g.Room == s.room })
	topic := cmp.Or(s.topic, ">") // no topic filter means all topics
	switch {
	case s.isResponder && (i < 0 || !rooms[i].Role.MayPublish()): // answering requests needs permission to publish
		return bus.E(bus.Forbidden, "you are no longer a writer of room %s", s.room).WithHint("unibusctl room list")
	case i < 0:
		return bus.E(bus.Forbidden, "you are no longer a member of room %s", s.room).WithHint("unibusctl room list")
	case len(rooms[i].Topics.Readable(topic)) == 0:
		return bus.E(bus.Forbidden, "you may no longer subscribe to %s in room %s, where your membership allows: %s",
			topic, s.room, rooms[i].Topics).WithHint("unibusctl room members %s", s.room)
	}
	return nil
}

// receive queues a message from NATS for the handler. generation identifies the connection that delivered it. While the
// Conn moves to a new connection, that connection's messages are buffered until the old one is drained.
func (s *Subscription) receive(m *nats.Msg, generation int) {
	s.mu.Lock()
	if generation == s.nextGeneration {
		s.held = append(s.held, m)
		s.mu.Unlock()
		return
	}
	s.mu.Unlock()

	s.acceptMu.Lock()
	defer s.acceptMu.Unlock()
	s.enqueue(m, generation)
}

// enqueue takes a message from NATS and queues it for the application's handler. generation identifies the NATS
// connection that it came from. The caller holds acceptMu. The Subscription has its own queue because nats.go drops its
// pending messages when it closes a connection.
//
// The message is dropped if its subject is malformed, if it has already arrived over another connection, or if the
// queue is full.
//
// A durable room's subscription bypasses all that. It sets rawHandler, which gets each message at once and does its own
// checks.
func (s *Subscription) enqueue(m *nats.Msg, generation int) {
	s.mu.Lock()
	ended := s.ended
	isHandingOver := s.nextGeneration != 0 // the Conn is moving to a new NATS connection
	s.mu.Unlock()

	if s.rawHandler != nil {
		if !ended {
			s.rawHandler(m)
		}
		return
	}

	senderToken, topic, ok := cutSenderAndTopic(m.Subject)
	if ended || !ok {
		return
	}

	// Work out the id for detecting duplicates. A subscription that answers live requests (isResponder) uses the end of
	// the reply subject, which is random. It also needs that subject and the request's expiry, in order to respond.
	id := m.Header.Get(messageIDHeader)
	replySubject := ""
	var expiry requestExpiry
	if s.isResponder {
		id = m.Reply[max(0, len(m.Reply)-ordering.MaxDedupIDLength):]
		replySubject = m.Reply
		expiry = s.conn.extractExpiryHeader(m)
	}

	// During a handover, and while the messages that were held back during one are being queued (flushingHeld),
	// duplicates are likely. The last argument then tells the deduplicator not to forget any entries.
	sender, err := s.senders.Key(senderToken)
	if err != nil || s.dedup.IsDuplicate(ordering.MessageKey{Sender: sender, ID: id}, generation, time.Now(), isHandingOver || s.flushingHeld) {
		return
	}

	// Queue the message unless the queue is full, and start the handler's goroutine if it isn't running.
	s.mu.Lock()
	defer s.mu.Unlock()
	size := m.Size()
	switch {
	case s.ended:
		return
	case s.pending.len >= maxPendingMessages, s.pendingBytes+size > maxPendingBytes:
		s.dropped.Add(1)
		s.scheduleReport()
		return
	}

	s.pending.push(pendingMessage{Message{
		Room: s.room, Sender: sender,
		Topic: protocol.ReceivedTopic(topic), Data: m.Data, Header: m.Header, replySubject: replySubject, expiry: expiry,
	}, size})
	s.pendingBytes += size
	if s.workerDone == nil {
		s.workerDone = make(chan struct{})
		go s.handlerLoop()
	}
}

// cutSenderAndTopic splits a subject of the form KIND.ROOM.SENDER.TOPIC.
func cutSenderAndTopic(subject string) (sender, topic string, ok bool) {
	_, rest, _ := strings.Cut(subject, ".")
	_, rest, _ = strings.Cut(rest, ".")
	return strings.Cut(rest, ".")
}

// handlerLoop calls the handler for each queued message, and returns when the queue is empty.
func (s *Subscription) handlerLoop() {
	for {
		s.mu.Lock()
		if s.pending.len == 0 {
			close(s.workerDone)
			s.workerDone = nil
			s.mu.Unlock()
			return
		}
		m := s.pending.pop()
		s.pendingBytes -= m.size
		s.mu.Unlock()
		s.handler(m.Message)
	}
}
