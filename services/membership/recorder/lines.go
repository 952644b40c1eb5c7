package recorder

import (
	"bufio"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/line"
)

const (
	lineBuffer = 16 << 10
	// linePlaces is how many messages of one line may wait for their group.
	linePlaces = 512
	// unreadAnswers is how many bytes of answers may wait for a client.
	unreadAnswers = 256 << 10
	// lineIdle is the time after which a silent line ends. Clients end it earlier.
	lineIdle = 5 * time.Minute
	// lineMost is the longest life of a line, as of a session on a nats-server.
	lineMost = 12 * time.Hour
	// firstCID is above the numbers of connections to a nats-server.
	firstCID = 1 << 40
)

// Lines are the open lines to a Recorder: see package line. A message that comes over one
// passes the same checks and limits as any other. So a line that is open for too long can do
// no harm; it is closed so that nobody believes to have access.
type Lines struct {
	r *Recorder

	mu     sync.Mutex
	open   map[*open]struct{}
	cid    uint64
	closed bool // the recorder has ended

	bytes int // size of all messages that wait for their group; the recorder's mu guards it
}

// Caller is who has signed the request for a line.
type Caller struct {
	Key    bus.UserKey
	Access *access.Access // when the request was admitted
	From   string         // address with the port
	Name   string         // of the program, which has chosen it
}

// open is an open line.
type open struct {
	who     Caller
	session access.Session
	conn    net.Conn
	out     *line.Outbox
	cid     uint64
	gone    chan struct{} // closed when the line ends
	end     func()
	places  chan struct{} // has a value for each message that waits for its group
	waiting sync.WaitGroup

	messages, bytes, answers atomic.Int64
	active                   atomic.Int64 // Unix time in ns
}

func newLines(r *Recorder) *Lines { return &Lines{r: r, open: map[*open]struct{}{}, cid: firstCID} }

// Serve accepts a line and stores its messages until it ends. The request for it must have
// been read from conn, and nothing else.
func (l *Lines) Serve(conn net.Conn, who Caller) {
	now := l.r.cfg.Now()
	o := &open{
		who: who, conn: conn, out: line.NewOutbox(conn, unreadAnswers), gone: make(chan struct{}), places: make(chan struct{}, linePlaces),
		session: access.Session{Start: now, Revision: who.Access.Newest, Ends: who.Access.Ends(), Rooms: who.Access.Rooms},
	}
	o.active.Store(now.UnixNano())
	o.end = sync.OnceFunc(func() {
		close(o.gone)
		line.Shut(conn)
	})
	defer o.end()
	if !l.enter(o) {
		return
	}
	defer l.leave(o)
	// Changed finds the line from here on. So what has changed since the request is seen
	// here, and everything later there.
	if err := l.r.cfg.View.Recheck(func(now access.State) error {
		if l.exceeds(now, o) {
			return errMayNot
		}
		return nil
	}); err != nil {
		return
	}
	left := lineMost
	if o.session.Ends != 0 {
		left = min(left, time.Unix(o.session.Ends, 0).Sub(now))
	}
	defer time.AfterFunc(left, o.end).Stop()
	if _, err := conn.Write([]byte("HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: " + line.Protocol + "\r\n\r\n")); err != nil {
		return
	}
	l.read(o)
}

func (l *Lines) enter(o *open) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return false
	}
	l.cid++
	o.cid = l.cid
	l.open[o] = struct{}{}
	l.r.metrics.lines.Inc()
	return true
}

func (l *Lines) leave(o *open) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.open, o)
	l.r.metrics.lines.Dec()
}

// exceeds reports whether a line has a right that its user does not have now.
func (l *Lines) exceeds(now access.State, o *open) bool {
	a, _ := l.r.cfg.View.Access(o.who.Key) // nil after an error
	return now.Exceeds(o.session, a)
}

// Changed closes the lines of those who have lost a right by a change. Call it after the View
// has applied the change, and before the change is acknowledged.
func (l *Lines) Changed(c access.Change) {
	now := l.r.cfg.View.State()
	l.r.mu.Lock()
	l.r.crowd.rooms, l.r.crowd.senders = now.Now, now.Now // the change has to be fast
	l.r.mu.Unlock()
	l.end(func(o *open) bool { return (c.User == bus.UserKey{} || c.User == o.who.Key) && l.exceeds(now, o) })
}

// end closes the lines for which must returns true.
func (l *Lines) end(must func(*open) bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for o := range l.open {
		select {
		case <-o.gone: // it waits for its last messages
		default:
			if must(o) {
				o.end()
			}
		}
	}
}

// close ends all lines, and accepts no new ones.
func (l *Lines) close() {
	l.mu.Lock()
	l.closed = true
	l.mu.Unlock()
	l.end(func(*open) bool { return true })
}

// list returns the selected lines, and closes them if the query says so.
func (l *Lines) list(q line.Query) []bus.ConnectionInfo {
	out := []bus.ConnectionInfo{}
	l.end(func(o *open) bool {
		if q.User != nil && *q.User != o.who.Key || q.CID != 0 && q.CID != o.cid {
			return false
		}
		out = append(out, bus.ConnectionInfo{
			Server: l.r.cfg.View.Config().Node, CID: o.cid, SignPub: o.who.Key, NKey: o.who.Key.NKey(), Line: true,
			Address: o.who.From, Since: o.session.Start.UTC(), LastActivity: time.Unix(0, o.active.Load()).UTC(), Name: o.who.Name,
			InMsgs: o.messages.Load(), InBytes: o.bytes.Load(), OutMsgs: o.answers.Load(),
		})
		return q.Close
	})
	return out
}

// read stores messages until the line ends.
func (l *Lines) read(o *open) {
	in := bufio.NewReaderSize(o.conn, lineBuffer)
	var until time.Time
	for {
		now := l.r.cfg.Now()
		if until.Sub(now) < lineIdle/2 {
			until = now.Add(lineIdle)
			_ = o.conn.SetReadDeadline(until) // fails only if it is closed
		}
		m, size, err := line.NextMessage(in)
		if limit, ok := errors.AsType[*line.LimitError](err); ok {
			(&queued{from: o, id: limit.ID}).answer(*l.r.refuse("malformed", bus.Invalid, limit.Reason))
			continue
		}
		if err != nil {
			o.waiting.Wait() // a client that ends has got no answer, and wants its messages stored
			return
		}
		select {
		case o.places <- struct{}{}:
		case <-o.gone: // what is left in the buffer came too late
			return
		}
		o.active.Store(now.UnixNano())
		o.messages.Add(1)
		o.bytes.Add(int64(len(m.Data)))
		o.waiting.Add(1)
		message := Speech{Sender: o.who.Key, Pace: o.who.Key, Topic: m.Topic, Header: m.Header, Data: m.Data, line: true, received: size}
		l.take(&queued{from: o, id: m.ID, at: now, Speech: message}, m.Room)
	}
}

// queued is a message that has come over a line.
type queued struct {
	Speech
	from *open
	id   uint64
	at   time.Time
}

func (q *queued) answer(said bus.Recorded) {
	q.from.answers.Add(1)
	if !q.from.out.Put(line.Answer{ID: q.id, Recorded: said}) {
		q.from.end() // the client reads nothing
	}
}

// group is the messages of a room that came over lines and are under way together. What comes
// meanwhile waits, and leaves when the last of them is answered or given up. So the servers
// handle several messages each time they wake up. The recorder's mu guards it.
type group struct {
	last    *pending // nil: nothing is under way
	waiting []*queued
	leaving bool // depart runs
}

// left removes a message that is answered or given up. It reports whether the next group has
// to depart.
func (g *group) left(p *pending) bool {
	if p != g.last {
		return false
	}
	g.last = nil
	if g.leaving || len(g.waiting) == 0 {
		return false
	}
	g.leaving = true
	return true
}

// take sends a message, or leaves it to the next group.
func (l *Lines) take(q *queued, id bus.RoomID) {
	r := l.r
	r.mu.Lock()
	n := r.rooms[id]
	if n != nil && n.grown {
		n = nil
	}
	waits := n != nil && (n.group.last != nil || n.group.leaving)
	full := waits && l.bytes+q.size() > allBytes
	if waits && !full {
		n.group.waiting = append(n.group.waiting, q)
		l.bytes += q.size()
	}
	r.mu.Unlock()
	switch {
	case n == nil:
		l.leaves(q, func() {
			q.answer(bus.Recorded{Code: bus.Unavailable, Detail: "this node takes nothing for the room over a line now"})
		})
	case full:
		l.leaves(q, func() { q.answer(*r.refuse("quota", bus.Unavailable, tooMuchInRoom)) })
	case !waits:
		l.leaves(q, func() { l.send(n, q, new(time.Time), func() bool { return false }) })
	}
}

// leaves does the last step for a message, and makes place for another one.
func (l *Lines) leaves(q *queued, do func()) {
	do()
	<-q.from.places
	q.from.waiting.Done()
}

// depart sends the next group of a room.
func (l *Lines) depart(n *room) {
	r := l.r
	var full time.Time // see awaitPlace
	for again := true; again; {
		r.mu.Lock()
		next := n.group.waiting
		n.group.waiting = nil
		for _, q := range next {
			l.bytes -= q.size()
		}
		r.mu.Unlock()
		for i, q := range next {
			l.leaves(q, func() { l.send(n, q, &full, func() bool { return i < len(next)-1 }) })
		}
		r.mu.Lock()
		again = n.group.last == nil && len(n.group.waiting) > 0 // all of them were refused, or answered already
		n.group.leaving = again
		r.mu.Unlock()
	}
}

// send sends a message to its stream, if its line is still open. Whether the sender may write is
// decided here, and not before: so no change of access waits for a message that waits.
func (l *Lines) send(n *room, q *queued, full *time.Time, more func() bool) {
	r := l.r
	select {
	case <-q.from.gone:
		return // its sender repeats it elsewhere
	default:
	}
	if _, err := bus.ParseTopic(q.Topic); err != nil {
		q.answer(*r.refuse("malformed", bus.Invalid, err.Error()))
		return
	}
	r.awaitPlace(n, q.size(), full, more)
	if r.cfg.Now().Sub(q.at) > queuePatience { // the sender has repeated it already
		q.answer(*r.refuse("quota", bus.Unavailable, tooMuchInRoom))
		return
	}
	r.store(n, q.Speech, q.answer)
}

// hear answers who lists or closes lines.
func (l *Lines) hear() (stop func(), err error) {
	of := l.r.cfg.View.Config()
	sub, err := line.Tell(of.Conn, of.Node, l.list)
	return func() { _ = sub.Unsubscribe() }, err
}
