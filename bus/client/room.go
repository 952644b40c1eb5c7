package client

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nuid"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
)

const (
	// attemptTimeout is longer than a recorder waits for its stream, so no answer
	// comes after it.
	attemptTimeout = 3 * time.Second
	// roomWindow is how many messages a Room may send after the oldest one that is
	// still in flight. A subscription can hold that many until the oldest arrives.
	roomWindow = 256
	firstRetry = 50 * time.Millisecond
	lastRetry  = time.Second
	// maxConflicts is how often a message may be refused because the room, or the sender's share of
	// it, is full. Each node counts the share by itself, so another one may still take it.
	maxConflicts = 20
	// takenTimeout is longer than nats.go needs to notice that a server does not
	// respond.
	takenTimeout = 20 * time.Second
	// denialPatience gives a node time to learn that the user may write.
	denialPatience = 2 * time.Second
	// replies is the first token of the topics of answers: _re.<requester>.<id>.
	replies = "_re"
	// requestHeader has the id of a request, for the topic of the answer.
	requestHeader = bus.HeaderPrefix + "Request"
)

// Room publishes and subscribes in one room of the user. Conn.Room returns it. It is
// safe for concurrent use.
type Room struct {
	conn      *Conn
	id        bus.RoomID
	durable   bool
	encrypted bool
	keys      *roomKeys // of an encrypted room; else nil

	alwaysDurable bool // it was never plain, so nobody subscribes to what senders publish

	// madeDurable sends in place of this Room once the room has become durable; nil before.
	madeDurable atomic.Pointer[Room]

	session   string
	window    chan struct{} // a place for each message in flight; see enter
	gathering chan struct{} // has a value while a message takes all places
	leader    atomic.Value  // the name of the node that leads the room's stream; nil: unknown
	confirmed latest        // when the newest confirmed message was sent over the subjects, or repeated

	fresh   atomic.Bool             // the next message with an ID of the caller is no repetition
	asked   questions[Message]      // of Request
	hearing atomic.Pointer[Hearing] // receives the answers; nil before the first Request

	mu      sync.Mutex
	sent    uint64              // number of messages sent in this session
	undone  map[uint64]struct{} // sent messages that are neither stored nor given up
	base    uint64              // see undecided; never decreases
	decided uint64              // the value of undecided up to which places in window are free again

	unsealed []unsealed // messages that wait for their encryption
	sealing  bool       // sealWaiting runs
}

// Room returns a room of the user. It needs DialConfig.API, to ask whether the room is
// durable or encrypted, and DialConfig.Keys if it is encrypted. The error is NotFound
// if the user is not in the room. Each call with the same id returns the same Room.
func (c *Conn) Room(ctx context.Context, id bus.RoomID) (*Room, error) {
	id, err := bus.ParseRoomID(string(id))
	if err != nil {
		return nil, err
	}
	if r, known := c.joined.Load(id); known {
		return r.(*Room), nil
	}
	if c.cfg.API == nil {
		return nil, bus.E(bus.Invalid, "a Room needs DialConfig.API")
	}
	info, err := c.cfg.API.Room(ctx, id)
	if err != nil {
		return nil, err
	}
	encrypted, err := c.cfg.Keys.encrypted(id, info.Encrypted)
	if err != nil {
		return nil, err
	}
	r := c.newRoom(id, info.Durable, encrypted)
	r.alwaysDurable = info.Durable && info.DurableSince == nil
	if encrypted {
		if c.cfg.Keys == nil {
			return nil, bus.E(bus.Invalid, "room %s is encrypted, and this client holds no keys: see DialConfig.Keys", id)
		}
		r.keys = c.cfg.Keys.of(id)
	}
	known, _ := c.joined.LoadOrStore(id, r)
	return known.(*Room), nil
}

func (c *Conn) newRoom(id bus.RoomID, durable, encrypted bool) *Room {
	return &Room{
		conn: c, id: id, durable: durable, encrypted: encrypted, session: nuid.Next(), window: make(chan struct{}, roomWindow),
		gathering: make(chan struct{}, 1),
		undone:    map[uint64]struct{}{}, base: 1, decided: 1, asked: questions[Message]{waiting: map[string]chan Message{}},
	}
}

// ID returns the id of the room.
func (r *Room) ID() bus.RoomID { return r.id }

// Durable reports whether the room stored its messages when Conn.Room first returned it. If it
// becomes durable later, Publish and Send wait for confirmations from then on, and
// subscriptions stay those of a plain room.
func (r *Room) Durable() bool { return r.durable }

// Encrypted reports whether only members can read the messages.
func (r *Room) Encrypted() bool { return r.encrypted }

// Outgoing is a message to send.
type Outgoing struct {
	Topic string // one or more tokens, such as log.n1
	Data  []byte
	// ID lets a program repeat a message after a restart: the room stores messages of
	// one user with the same ID only once within two minutes. It has up to 64
	// characters of a-z A-Z 0-9 _ - . and a colon. If it is empty, Send makes a new
	// one. In a durable room, the first message with an ID is sent alone, and so is
	// each one after a repetition or an error.
	ID string
	// Header may contain headers whose names begin with Unibus-. Each has one value,
	// which is a line of ASCII. It is not encrypted.
	Header nats.Header
}

// Publish sends a message. In a durable room, it returns when a majority of the nodes
// has stored the message, with its sequence number. It sends the message again until
// it gets an answer or ctx ends. After that the message may or may not be stored, and
// the error is Unavailable. The error is Conflict if the message is not stored because
// the room or the sender's share of it is full, or the room has lost its messages: see ErrRoomFull.
//
// In other rooms Publish returns 0 when a server has received the message, and sends
// nothing twice: see Conn.Publish. The error is Forbidden if the user may not write in
// the room.
func (r *Room) Publish(ctx context.Context, topic string, data []byte) (seq uint64, err error) {
	return r.Send(ctx, Outgoing{Topic: topic, Data: data}).Wait(ctx)
}

// ErrRoomFull is the cause of a Conflict with which a durable room refuses a message for now: the
// room or the sender's share of it is full, or the room waits for a restore. Test for it with
// errors.Is. A later attempt can succeed.
var ErrRoomFull = errors.New("the room takes no more messages now")

// Sending is a message that Room.Send is sending.
type Sending struct {
	room   *Room
	named  bool   // the caller has chosen the ID
	known  bool   // the room had stored it before
	n      uint64 // its number in the session, in a durable room
	alone  bool   // no other message is in flight; see enter
	done   chan struct{}
	seq    uint64
	err    error
	failed atomic.Pointer[error] // the reason why the last attempt failed; nil: none has
}

// Wait waits for the message and returns the same results as Room.Publish. It returns
// Unavailable if ctx ends first; the message may still be sent then.
func (s *Sending) Wait(ctx context.Context) (seq uint64, err error) {
	select {
	case <-s.done:
	case <-ctx.Done():
		select {
		case <-s.done:
		default:
			return 0, s.unconfirmed(ctx.Err())
		}
	}
	return s.seq, s.err
}

// Done returns a channel that is closed when the result is known and Wait returns at
// once.
func (s *Sending) Done() <-chan struct{} { return s.done }

func (s *Sending) end(seq uint64, err error) {
	s.seq, s.err = seq, err
	close(s.done)
}

// unconfirmed returns the error of a message that nobody has confirmed or refused until
// ctx or the connection ended. end is the error of ctx.
func (s *Sending) unconfirmed(end error) error {
	if !s.room.durable {
		return notReceived(s.room.id, s.because(end))
	}
	why := errNotAnswered
	if last := s.failed.Load(); last != nil {
		why = *last
	}
	e := bus.E(bus.Unavailable, "the message may or may not be stored: %w", why).WithHint("unibusctl room history %s", s.room.id)
	e.Err = errors.Join(end, why)
	return e
}

// because adds the reason why the last attempt failed to the error of a context.
func (s *Sending) because(end error) error {
	if last := s.failed.Load(); last != nil {
		return fmt.Errorf("%w: %w", *last, end)
	}
	return end
}

// Send starts to send a message, and keeps trying until ctx ends. Call Wait to know
// the result. If the program ends before Wait has returned, the message may be lost.
//
// Up to 256 messages can be in flight, or one that is sent alone: see Outgoing.ID. Send
// then blocks until the oldest one has a result. Subscriptions receive the messages of
// one Room in the order of the calls of Send, even if nodes fail and the messages are
// stored in another order. In a room that is not durable, this order holds only for
// messages of one connection.
//
// In an encrypted room, messages that are sent in quick succession share a signature,
// which makes them much faster.
func (r *Room) Send(ctx context.Context, o Outgoing) *Sending {
	if durable := r.madeDurable.Load(); durable != nil {
		return durable.Send(ctx, o)
	}
	s := &Sending{room: r, named: o.ID != "", done: make(chan struct{})}
	topic, m, err := r.message(o)
	if err != nil {
		s.end(0, err)
		return s
	}
	if err := r.enter(ctx, s); err != nil {
		s.end(0, bus.E(bus.Unavailable, "not sent: %w", err))
		return s
	}
	if !r.encrypted {
		r.begin(ctx, m, s)
		return s
	}
	if !r.durable { // wait for a connection here, because the messages behind this one have other contexts
		if err := r.conn.withLive(ctx, func() error { return r.conn.connected(ctx) }); err != nil {
			r.finish(s, err)
			return s
		}
	}
	r.mu.Lock()
	r.unsealed = append(r.unsealed, unsealed{ctx, seal.Plain{Topic: topic, Payload: bytes.Clone(m.Data)}, m, s})
	busy := r.sealing
	r.sealing = true
	r.mu.Unlock()
	if !busy && !r.conn.whileOpen(r.sealWaiting) {
		r.sealWaiting()
	}
	return s
}

// enter waits until a message has its place in window. A message that may be a repetition
// gets all places. If the room knows it, its number in this session is never stored. A
// later message that was already in flight would name that number as missing, and
// subscribers would hold it back for holdTime.
func (r *Room) enter(ctx context.Context, s *Sending) error {
	if s.alone = s.named && r.durable && !r.fresh.Load(); s.alone {
		select {
		case r.gathering <- struct{}{}: // two messages with half of the places each would wait for ever
			defer func() { <-r.gathering }()
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	for n := range s.places() {
		select {
		case r.window <- struct{}{}:
		case <-ctx.Done():
			r.leave(n)
			return ctx.Err()
		}
	}
	return nil
}

// places returns how many places in window the message needs.
func (s *Sending) places() int {
	if s.alone {
		return cap(s.room.window)
	}
	return 1
}

// leave frees places in window.
func (r *Room) leave(places int) {
	for range places {
		<-r.window
	}
}

// unsealed is a message of Send that has to be encrypted.
type unsealed struct {
	ctx     context.Context
	plain   seal.Plain
	message *nats.Msg
	sending *Sending
}

// largeAlone is the size above which a message has its own signature. The others gain
// from a shared one, and a message near the limit of the servers must not grow.
const largeAlone = 8 << 10

// countToSeal returns how many of the waiting messages are sealed next.
func countToSeal(waiting []unsealed) int {
	n := min(len(waiting), seal.MaxTogether)
	if large := slices.IndexFunc(waiting[:n], func(u unsealed) bool { return len(u.plain.Payload) > largeAlone }); large >= 0 {
		return max(large, 1)
	}
	return n
}

// sealWaiting encrypts and sends all waiting messages, in their order. Only one call at
// a time may run. After Conn.Close it does not wait long for the keys of the room.
func (r *Room) sealWaiting() {
	closing, end := context.WithCancel(context.WithoutCancel(r.conn.life))
	defer end()
	defer context.AfterFunc(r.conn.life, func() { time.AfterFunc(handoverTimeout, end) })()
	for {
		r.mu.Lock()
		n := countToSeal(r.unsealed)
		next := slices.Clone(r.unsealed[:n])
		r.unsealed = slices.Delete(r.unsealed, 0, n)
		r.sealing = n > 0
		r.mu.Unlock()
		if n == 0 {
			return
		}
		for tries := 0; len(next) > 0; tries++ {
			if next = r.sealed(closing, next); len(next) > 0 {
				select {
				case <-next[0].ctx.Done():
				case <-closing.Done():
				case <-time.After(delay(min(tries, 4))):
				}
			}
		}
	}
}

// finish ends a message that has its place in the window, but no number.
func (r *Room) finish(s *Sending, err error) {
	r.leave(s.places())
	s.end(0, err)
}

// sealed encrypts and sends messages, except for those whose context has ended. If the
// context of the first one ends meanwhile, it returns the others. If the key is not
// there yet, or no node answers, it returns all of them.
func (r *Room) sealed(closing context.Context, messages []unsealed) (rest []unsealed) {
	messages = slices.DeleteFunc(messages, func(u unsealed) bool {
		err := u.ctx.Err()
		if err != nil {
			r.finish(u.sending, bus.E(bus.Unavailable, "not sent: %w", u.sending.because(err)))
		}
		return err != nil
	})
	if len(messages) == 0 {
		return nil
	}
	plain := make([]seal.Plain, len(messages))
	for i, u := range messages {
		plain[i] = u.plain
	}
	first := messages[0].ctx
	ctx, cancel := context.WithCancel(first)
	defer cancel()
	defer context.AfterFunc(closing, cancel)()
	raw, err := r.keys.seal(ctx, plain...)
	switch {
	case err != nil && first.Err() != nil:
		messages, rest = messages[:1], messages[1:]
	case bus.CodeOf(err) == bus.Unavailable && closing.Err() == nil:
		why := err // the address of err would cost an allocation for each call
		for _, u := range messages {
			u.sending.failed.Store(&why)
		}
		return messages
	}
	for i, u := range messages {
		if err != nil {
			r.finish(u.sending, err)
			continue
		}
		if end := u.ctx.Err(); end != nil && !r.durable { // the messages before it may have waited for a connection
			r.finish(u.sending, bus.E(bus.Unavailable, "not sent: %w", end))
			continue
		}
		u.sending.failed.Store(nil)
		u.message.Data = raw[i]
		r.begin(u.ctx, u.message, u.sending)
	}
	return rest
}

// begin makes the first attempt to send a message that has its place in the window. The
// rest runs in the background.
func (r *Room) begin(ctx context.Context, m *nats.Msg, s *Sending) {
	if !r.durable {
		taken, err := r.conn.publish(ctx, r.id, m)
		if err != nil {
			r.finish(s, err)
		} else if !r.conn.whileOpen(func() { r.finish(s, r.conn.deliver(ctx, r.id, m, taken)) }) {
			r.finish(s, taken(ctx))
		}
		return
	}
	handover := ctx
	if r.encrypted { // readers would miss the message, because its number is used up
		handover = context.WithoutCancel(ctx)
	}
	if err := r.conn.holdLine(handover); err != nil {
		r.finish(s, bus.E(bus.Unavailable, "not sent: %w", err))
		return
	}
	// The lock covers the number and the first attempt, so that messages are sent in
	// the order of their numbers.
	r.mu.Lock()
	r.sent++
	n := r.sent
	s.n = n
	r.undone[n] = struct{}{}
	m.Header.Set(bus.OrderHeader, place{r.session, n, r.undecided()}.header())
	first := r.ask(m)
	r.conn.publishing.RUnlock()
	if errors.Is(first.err, nats.ErrMaxPayload) { // it was not sent, so the next message gets its number
		delete(r.undone, n)
		r.sent--
		r.mu.Unlock()
		_, err := r.keepAt(ctx, m, first, s) // returns at once
		r.finish(s, err)
		return
	}
	r.mu.Unlock()
	end := func(seq uint64, err error) {
		r.mu.Lock()
		delete(r.undone, n)
		base := r.undecided()
		decided := int(base - r.decided) //nolint:gosec // at most roomWindow
		r.decided = base
		if s.named && (s.alone || s.known || err != nil) { // after an error, the caller may repeat it
			r.fresh.Store(!s.known && err == nil)
		}
		r.mu.Unlock()
		r.leave(decided * s.places()) // if s is alone, decided is 1
		s.end(seq, err)
	}
	if !r.conn.whileOpen(func() { end(r.keepAt(ctx, m, first, s)) }) {
		first.forget()
		end(0, bus.E(bus.Unavailable, "the connection is closed"))
	}
}

// ask makes the first attempt to send a message to a durable room, over a line if there is one.
func (r *Room) ask(m *nats.Msg) *question {
	leader, _ := r.leader.Load().(string)
	if w := r.conn.wires.to(leader); w != nil {
		if q := w.ask(r.id, m); q != nil {
			return q
		}
	}
	return r.conn.ask(r.id, m)
}

// undecided returns the lowest number of a message that is neither stored nor given
// up, or the number of the next message. The caller holds mu.
func (r *Room) undecided() uint64 {
	for ; r.base <= r.sent; r.base++ {
		if _, under := r.undone[r.base]; under {
			break
		}
	}
	return r.base
}

// message returns the NATS message for o, not encrypted, and its topic.
func (r *Room) message(o Outgoing) (topic string, m *nats.Msg, err error) {
	if topic, err = bus.ParseTopic(o.Topic); err != nil {
		return "", nil, err
	}
	if o.ID == "" {
		o.ID = nuid.Next()
	} else if _, err := bus.ParseMessageID(o.ID); err != nil {
		return "", nil, err
	}
	m = nats.NewMsg(bus.RoomSubject(r.id, r.conn.key, topic))
	for name, values := range o.Header {
		if !strings.HasPrefix(name, bus.HeaderPrefix) || len(values) != 1 {
			return "", nil, bus.E(bus.Invalid, "a header begins with %s and has one value", bus.HeaderPrefix)
		}
		m.Header[name] = values
	}
	m.Header.Set(bus.MessageIDHeader, o.ID)
	if r.durable {
		m.Header.Set(bus.OrderHeader, place{r.session, 1, 1}.header()) // begin sets the numbers
		if err := bus.CheckHeaders(m.Header); err != nil {
			return "", nil, err
		}
	}
	m.Data = o.Data
	return topic, m, nil
}

// keepAt sends a message again until it is stored or refused, or ctx ends.
func (r *Room) keepAt(ctx context.Context, m *nats.Msg, q *question, s *Sending) (uint64, error) {
	wait, begun := firstRetry, time.Now()
	conflicts, unsure := 0, false // unsure: an attempt has had no answer, so the message may be stored
	for {
		repeats := repeater{room: r, message: m, number: s.n, attempt: q}
		said, err := q.await(ctx, r.conn, &repeats)
		unsure = repeats.stop() || unsure || err != nil && !errors.Is(err, errDenied)
		why := err
		switch {
		case err == nil && said.Seq > 0:
			s.known = said.Duplicate
			r.confirmed.advance(q.sent)
			if said.Leader != "" && said.Leader != r.leader.Load() {
				r.leader.Store(said.Leader)
			}
			return said.Seq, nil
		case err == nil && said.Code == bus.Forbidden && time.Since(begun) > denialPatience, err == nil && said.Code == bus.Invalid:
			return 0, bus.E(said.Code, "room %s refuses the message: %s", r.id, said.Detail)
		case err == nil && said.Code == bus.Conflict:
			full := bus.E(bus.Conflict, "room %s refuses the message: %s", r.id, said.Detail)
			why, full.Err = full, ErrRoomFull
			if conflicts++; conflicts < maxConflicts {
				wait = firstRetry / 2
			} else if !unsure {
				return 0, why
			}
		case err == nil:
			why = bus.E(bus.Unavailable, "%s", said.Detail)
		}
		if !errors.Is(why, ctx.Err()) { // the end of ctx gives no reason
			s.failed.Store(&why)
		}
		if refused := errors.Is(err, errDenied); refused || errors.Is(err, errNotAnswered) {
			if err := r.conn.denied(r.id, begun, refused); err != nil {
				return 0, err
			}
		}
		// After errNotAnswered it has already waited long enough, and after an attempt over a
		// line the subjects may do better.
		if !errors.Is(err, errNotAnswered) && q.wire == nil {
			select {
			case <-ctx.Done():
			case <-r.conn.life.Done():
			case <-time.After(wait/2 + rand.N(wait)):
			}
			wait = min(2*wait, lastRetry)
		}
		if r.conn.Status() == Suspended {
			if err := r.conn.withLive(ctx, func() error { return nil }); err != nil {
				s.failed.Store(&err)
			}
			begun = time.Now() // the nodes may not know yet that the user is resumed
		}
		if r.conn.Status() == Revoked {
			return 0, errRevoked(r.conn.key)
		}
		_, hurried := ctx.Deadline() // else it goes on until it knows whether the message is stored
		if ctx.Err() != nil || r.conn.life.Err() != nil || hurried && conflicts >= maxConflicts {
			if said.Code == bus.Conflict && !unsure {
				return 0, why
			}
			return 0, s.unconfirmed(ctx.Err())
		}
		if err := r.conn.holdLine(ctx); err != nil {
			return 0, s.unconfirmed(err)
		}
		r.mu.Lock() // earlier messages may have been given up meanwhile
		m.Header.Set(bus.OrderHeader, place{r.session, s.n, r.undecided()}.header())
		r.mu.Unlock()
		q = r.conn.ask(r.id, m)
		r.conn.publishing.RUnlock()
	}
}

// denied returns an error if the user may not write in a room. It is called after a
// server has refused a message, or after nobody has answered it. Nil means that the
// user may write, or that this is not known yet.
func (c *Conn) denied(id bus.RoomID, begun time.Time, refused bool) error {
	poke(c.refresh)
	c.mu.Lock()
	known := c.roomsAt.After(begun) // the API was asked since
	may := slices.ContainsFunc(c.rooms, func(g bus.RoomGrant) bool { return g.Room == id && g.Role.MayPublish() })
	c.mu.Unlock()
	switch {
	case refused && c.Status() != Connected: // the servers refuse each message of a suspended user
		return nil
	case known && may:
		if refused {
			poke(c.again) // the hint to reconnect was lost
		}
		return nil
	case !known && (!refused || time.Since(begun) < denialPatience):
		return nil
	}
	return bus.E(bus.Forbidden, "you may not write into room %s", id).WithHint("unibusctl room show %s", id)
}

// holdLine takes the read lock of publishing, or returns the error of ctx. If the old server
// does not respond, a handover holds that lock for many seconds.
func (c *Conn) holdLine(ctx context.Context) error {
	for !c.publishing.TryRLock() {
		if !rest(ctx, 5*time.Millisecond) {
			return ctx.Err()
		}
	}
	return nil
}

// publish sends a message to a room that is not durable, or waits for a connection
// first. The caller must call taken, which returns when the server has received the
// message. A handover waits for this call.
func (c *Conn) publish(ctx context.Context, id bus.RoomID, m *nats.Msg) (taken func(context.Context) error, err error) {
	var l *line
	var before uint64
	err = c.withLive(ctx, func() error {
		if err := c.holdLine(ctx); err != nil {
			return err
		}
		l = c.current()
		before = l.nc.Stats().Reconnects
		err := l.nc.PublishMsg(m)
		if err != nil {
			c.publishing.RUnlock()
		}
		return err
	})
	if l.mayNotWrite(err) {
		return func(context.Context) error { return errDenied }, nil
	}
	if err != nil {
		return nil, err
	}
	return func(ctx context.Context) error {
		defer c.publishing.RUnlock()
		err := l.receipts.wait(ctx, l.nc)
		switch {
		case err != nil, l.nc.Stats().Reconnects != before:
			return notReceived(id, cmp.Or(err, nats.ErrDisconnected))
		case l.refusals.caughtUp(ctx, l.nc, id):
			return errDenied
		}
		return nil
	}, nil
}

// notReceived returns the error of a message to a room that is not durable, if no server
// has confirmed it.
func notReceived(id bus.RoomID, why error) error {
	return bus.E(bus.Unavailable, "the members of room %s may or may not have received the message: no server has confirmed it: %w", id, why).
		WithHint("send it again if twice is better than never")
}

// deliver waits until a server has received a message. It sends the message again only
// after a refusal, because such a room delivers each message at most once.
func (c *Conn) deliver(ctx context.Context, id bus.RoomID, m *nats.Msg, taken func(context.Context) error) error {
	wait, begun := firstRetry, time.Now()
	for {
		err := taken(ctx)
		if !errors.Is(err, errDenied) {
			return err
		}
		if err := c.denied(id, begun, true); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return bus.E(bus.Unavailable, "not sent: %w", errors.Join(ctx.Err(), err))
		case <-c.life.Done():
			return bus.E(bus.Unavailable, "not sent: the connection is closed")
		case <-time.After(wait/2 + rand.N(wait)):
		}
		wait = min(2*wait, lastRetry)
		if taken, err = c.publish(ctx, id, m); err != nil {
			return err
		}
	}
}

var errNotAnswered = errors.New("no node has confirmed it")

// question is a message for which a recorder has to confirm that it is stored.
type question struct {
	answer  chan recorded
	refused <-chan struct{} // closed when the server refuses messages to the room
	wire    *wire           // over which it was sent; nil: over the subjects
	forget  func()
	err     error

	// Only over the subjects:
	line *line         // the connection
	sent time.Duration // see Conn.elapsed
}

// ask sends a message once, without waiting for the answer. The caller holds publishing.
func (c *Conn) ask(id bus.RoomID, m *nats.Msg) *question {
	l := c.current()
	token, answer, forget := l.answers.expect()
	err := l.nc.PublishMsg(&nats.Msg{Subject: m.Subject, Reply: l.answers.prefix + token, Header: m.Header, Data: m.Data})
	if l.mayNotWrite(err) {
		err = errDenied
	}
	return &question{answer: answer, refused: l.refusals.room(id), forget: forget, err: err, line: l, sent: c.elapsed()}
}

// await waits for the answer of a recorder, at most attemptTimeout. repeats may be nil.
func (q *question) await(ctx context.Context, c *Conn, repeats *repeater) (said bus.Recorded, err error) {
	defer q.forget()
	switch {
	case errors.Is(q.err, nats.ErrMaxPayload):
		return bus.Recorded{Code: bus.Invalid, Detail: "it is larger than the servers take"}, nil
	case q.err != nil:
		return said, q.err
	}
	patience, begun := overdueInterval, time.Now()
	if q.wire != nil {
		patience = wireSilence
	}
	for {
		select {
		case r := <-q.answer:
			return r.said, r.err
		case <-time.After(patience):
			switch now := time.Now(); {
			case q.wire == nil && now.Sub(begun) >= attemptTimeout:
				return said, errNotAnswered
			case q.wire == nil:
				if repeats != nil {
					repeats.step(ctx)
				}
			case q.wire.silent(now), now.Sub(begun) > attemptTimeout:
				return said, errWireLost
			}
		case <-q.refused:
			return said, errDenied
		case <-c.valid.Done():
			return said, nats.ErrConnectionClosed
		case <-ctx.Done():
			return said, ctx.Err()
		}
	}
}

// questions passes answers to the goroutines that wait for them.
type questions[T any] struct {
	mu      sync.Mutex
	waiting map[string]chan T
	open    sync.WaitGroup // until each is forgotten
}

// expect returns the id of a new question, and a channel for its first answer.
func (q *questions[T]) expect() (id string, answer chan T, forget func()) {
	id, answer = nuid.Next(), make(chan T, 1)
	q.mu.Lock()
	defer q.mu.Unlock()
	q.waiting[id] = answer
	q.open.Add(1)
	return id, answer, func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		delete(q.waiting, id)
		q.open.Done()
	}
}

func (q *questions[T]) answer(id string, with T) {
	q.mu.Lock()
	defer q.mu.Unlock()
	select {
	case q.waiting[id] <- with: // blocks if nobody waits
	default: // or another answer was faster
	}
}

// answers are the questions to recorders, whose answers come to one inbox of a connection.
type answers struct {
	questions[recorded]
	prefix string
}

// recorded is an answer, or the reason why nobody can give one.
type recorded struct {
	said bus.Recorded
	err  error
}

func readRecorded(m *nats.Msg) (r recorded) {
	if len(m.Data) == 0 && m.Header.Get("Status") != "" {
		return recorded{err: errors.New("no node stores messages of the room now")}
	}
	if err := json.Unmarshal(m.Data, &r.said); err != nil || r.said.Seq == 0 && r.said.Code == "" {
		return recorded{err: errors.New("the answer of the node cannot be read")}
	}
	return r
}

func hearAnswers(nc *nats.Conn) (*answers, error) {
	a := &answers{questions[recorded]{waiting: map[string]chan recorded{}}, nc.NewInbox() + "."}
	_, err := nc.Subscribe(a.prefix+"*", func(m *nats.Msg) {
		a.answer(strings.TrimPrefix(m.Subject, a.prefix), readRecorded(m)) // read here, because it would enlarge the stack of each waiting goroutine
	})
	return a, err
}

// idle returns when no question waits for its answer, or when ctx ends. No new one may be
// asked meanwhile.
func (a *answers) idle(ctx context.Context) {
	ctx, answered := context.WithCancel(ctx)
	go func() {
		defer answered()
		a.open.Wait()
	}()
	<-ctx.Done()
}

// Request sends a message and returns the first answer that a member has sent with
// Reply. It returns Unavailable if ctx ends first. All members receive the question
// and the answers, and every member can answer. Message.Sender is the one who did.
func (r *Room) Request(ctx context.Context, topic string, data []byte) (Message, error) {
	if err := r.hearReplies(ctx); err != nil {
		return Message{}, err
	}
	id, answer, forget := r.asked.expect()
	defer forget()
	if _, err := r.Send(ctx, Outgoing{Topic: topic, Data: data, Header: nats.Header{requestHeader: {id}}}).Wait(ctx); err != nil {
		return Message{}, err
	}
	select {
	case m := <-answer:
		return m, nil
	case <-ctx.Done():
		return Message{}, bus.E(bus.Unavailable, "nobody in room %s has answered: %w", r.id, ctx.Err())
	}
}

// hearReplies subscribes to the answers for this user, unless that is done.
func (r *Room) hearReplies(ctx context.Context) error {
	if r.hearing.Load() != nil {
		return nil
	}
	mine := replies + "." + r.conn.key.NKey() + "."
	hearing, err := r.Subscribe(ctx, Hear{Topic: mine + "*"}, func(m Message) {
		r.asked.answer(strings.TrimPrefix(m.Topic, mine), m)
	})
	if err != nil {
		return err
	}
	if !r.hearing.CompareAndSwap(nil, hearing) { // another Request has subscribed meanwhile
		go hearing.Unsubscribe()
	}
	return nil
}

// Asked reports whether the sender waits for an answer by Room.Reply.
func (m Message) Asked() bool { return m.Header.Get(requestHeader) != "" }

// Reply answers a message that was sent with Request. The error is Invalid if the
// message asks for no answer in this room, and otherwise that of Publish.
func (r *Room) Reply(ctx context.Context, to Message, data []byte) error {
	id := to.Header.Get(requestHeader)
	if to.Room != r.id || id == "" || strings.ContainsRune(id, '.') {
		return bus.E(bus.Invalid, "the message asks for no answer in room %s", r.id)
	}
	_, err := r.Send(ctx, Outgoing{Topic: replies + "." + to.Sender.NKey() + "." + id, Data: data}).Wait(ctx)
	return err
}

// History reads stored messages of a durable room: see Client.Messages. It omits
// messages of an encrypted room that cannot be decrypted, and calls
// DialConfig.OnMissed with their number. If it would omit a whole page, it reads the
// next one, so that an empty result means that no message follows. If a key may still
// arrive, it omits nothing, and the error is Unavailable. If the keys cannot be fetched, it
// returns that error. It also calls OnMissed for messages that the cluster has lost.
func (r *Room) History(ctx context.Context, q MessageQuery) ([]Message, error) {
	messages, gaps, err := r.HistoryPage(ctx, q)
	for _, g := range gaps {
		if g.Reason == GapLost {
			r.conn.miss(r.id, g.Err())
		}
	}
	return messages, err
}

// readable returns the messages of a page that can be decrypted.
func (r *Room) readable(ctx context.Context, page messagePage) ([]Message, error) {
	out := make([]Message, 0, len(page.Messages))
	var ears *listener
	if r.encrypted {
		ears = r.keys.listen(false)
		ears.hidden = uint64(len(page.Hidden))
	}
	for _, s := range page.Messages {
		m := messageOf(r.id, s)
		if r.encrypted {
			var err error
			if m.Data, err = ears.open(ctx, m.Sender, m.Topic, m.Data); mayDecryptLater(err) {
				return nil, err
			} else if err != nil {
				continue
			}
		}
		out = append(out, m)
	}
	return out, nil
}

// Place converts a Start into the arguments of FromPlace. A program that stores its
// position should call Place before it subscribes for the first time, and store the
// result. Otherwise a Start such as "an hour ago" or "now" would mean another position
// after a restart.
func (r *Room) Place(ctx context.Context, from Start) (next uint64, at time.Time, err error) {
	if from.kind == fromSequence {
		return from.seq, from.at, nil
	}
	api := r.conn.cfg.API
	page, last, err := api.Messages(ctx, r.id, MessageQuery{Newest: true, Limit: 1}) // first, so that messages that arrive meanwhile are not skipped
	if len(page) > 0 {
		at = page[0].Time
	}
	if err != nil || from.kind == fromNow {
		return last + 1, at, err
	}
	page, _, err = api.Messages(ctx, r.id, MessageQuery{Since: from.at, Limit: 1})
	if err != nil || len(page) == 0 || page[0].Seq > last {
		return last + 1, at, err
	}
	return page[0].Seq, page[0].Time.Add(-1), nil
}

// reached returns nil if a durable room has ever had a message with that sequence
// number. It returns Conflict if the room has not, because an older state was
// restored. A subscription behind that number would take new messages for known ones.
func (r *Room) reached(ctx context.Context, seq uint64) error {
	for n := 0; ; n++ {
		next, _, err := r.Place(ctx, FromNow())
		if err != nil || seq < next {
			return err
		}
		if n == endTries {
			return bus.E(bus.Conflict, "room %s ends with message %d, and you go on behind message %d: an older state of the room was restored", r.id, next-1, seq).
				WithHint("begin at a time: unibusctl room sub %s --from 1h", r.id)
		}
		if !rest(ctx, delay(n)) {
			return bus.E(bus.Unavailable, "the end of room %s is not known: %w", r.id, ctx.Err())
		}
	}
}

// messageOf converts a message of the API.
func messageOf(room bus.RoomID, s bus.StoredMessage) Message {
	m := Message{Room: room, Sender: s.Sender, Topic: s.Topic, Data: s.Data, Header: nats.Header{}, Seq: s.Seq, Time: s.Time}
	for _, h := range s.Headers {
		m.Header[h.Name] = []string{h.Value}
	}
	return m
}

// Hidden reports whether somebody has hidden a message of a durable room. A program that
// tries again to pass a message on should ask before each attempt.
func (r *Room) Hidden(ctx context.Context, seq uint64) (bool, error) {
	page, err := r.conn.cfg.API.messages(ctx, r.id, MessageQuery{After: max(seq, 1) - 1, Limit: 1})
	return slices.Contains(page.Hidden, seq), err
}

// Members returns the members of the room.
func (r *Room) Members(ctx context.Context) ([]bus.MemberInfo, error) {
	return r.conn.cfg.API.Members(ctx, r.id, false)
}
