package recorder

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/history"
	"unibus.internal/bus/lease"
	"unibus.internal/bus/seal"
	"unibus.internal/bus/stream"
)

const (
	// storeTimeout is the time after which a recorder gives up a message that the
	// stream has not confirmed. Clients wait longer for their answer.
	storeTimeout  = 2 * time.Second
	streamTimeout = 5 * time.Second
	// leaveTimeout limits the time in which a stopping recorder handles the messages
	// that it has already received.
	leaveTimeout = 5 * time.Second
	// keepEvery is the interval at which the recorder compares the durable rooms with
	// those that it records, if nothing triggers that earlier.
	keepEvery = 10 * time.Second
	// tidyWithin limits the time for deleting what interrupted changes have left. The
	// recording of a new room must not wait longer for that.
	tidyWithin = 2 * time.Second

	// Limits of the messages that wait for their stream at the same time, per room and
	// in total.
	roomMessages, roomBytes = 2048, 8 << 20
	allMessages, allBytes   = 8192, 64 << 20
	// Limits of the queue of received messages of one room. queuePatience is the
	// longest time that a message may wait in it. Together with storeTimeout that is
	// less than the time for which a sender waits for the answer.
	queuedMessages, queuedBytes = 4096, 8 << 20
	queuePatience               = 700 * time.Millisecond
)

// Config configures a Recorder.
type Config struct {
	Conn    *nats.Conn // account BUS
	View    *lease.View
	Log     *slog.Logger
	Now     func() time.Time
	Metrics prometheus.Registerer
	Rate    rate.Limit // messages per second of one room that this node records
	Burst   int
	// SenderRate limits the bytes per second that this node records of one sender, in
	// all rooms together. SenderBurst limits the bytes at once.
	SenderRate  rate.Limit
	SenderBurst int
	Poked       <-chan struct{} // gets a value when durable rooms or the lease may have changed
}

// Recorder records durable rooms while Run runs. Its other methods, except for Speak,
// work without Run. It is safe for concurrent use.
type Recorder struct {
	Lines *Lines // to this recorder

	cfg     Config
	js      jetstream.JetStream
	metrics *metrics
	inbox   string // streams answer on <inbox>.<number>
	senders bus.Senders

	mu       sync.Mutex
	rooms    map[bus.RoomID]*room
	leaving  map[*room]bool      // rooms whose subscription drains; their last messages are still handled
	pending  map[string]*pending // messages that wait for their stream, by number
	purged   map[bus.RoomID]bool
	erased   map[bus.RoomID]map[uint64]bool
	begun    chan struct{} // wakes ticking
	next     uint64
	paces    map[bus.UserKey]pace // by sender
	messages int                  // number of all messages in pending; bytes is their size
	bytes    int
	others   int // number of streams of the account that belong to no room
	crowd    crowd
	limit    int64         // bytes that all streams of the account may reserve on a node; 0: unknown
	freed    chan struct{} // closed when a message leaves pending; nil if nobody waits for that
}

// room is a durable room that this node records.
type room struct {
	id       bus.RoomID
	keep     bus.Retention
	level    stream.Level // whose settings the stream has
	expected time.Time    // until then the room may still become durable; see Expect
	grown    bool         // it was plain once: some hear it on its subjects, which a line passes by
	doubtful bool         // the stream may be missing, so keep checks it again
	// encrypted says that the room stores only what has the form of an encrypted message.
	encrypted bool
	loss      loss
	sub       *nats.Subscription
	limit     *rate.Limiter
	space     space
	// measuring is closed when the measurement that runs now has ended; nil: none does.
	measuring chan struct{}
	group     group
	shares    map[bus.UserKey]*share
	messages  int // number of messages in pending; bytes is their size
	bytes     int
	full      time.Time // see awaitPlace; only take uses it
	last      uint64    // highest stored sequence that this node knows
	tips      int       // number of tips about it so far; tip is the time of the next one
	tip       time.Time
}

// pending is a message whose stream has not answered yet.
type pending struct {
	room    *room
	release func()
	tell    func(bus.Recorded)
	size    int   // see Speech.size
	space   int64 // that it takes in the stream; see spaceOf
	share   *share
	begun   time.Time
	after   uint64 // the highest sequence that was known to be stored at that time
}

// New makes a Recorder.
func New(cfg Config) *Recorder {
	r := &Recorder{
		cfg: cfg, js: stream.JetStream(cfg.Conn), metrics: newMetrics(cfg.Metrics),
		inbox: cfg.Conn.NewInbox(), rooms: map[bus.RoomID]*room{}, leaving: map[*room]bool{}, pending: map[string]*pending{}, purged: map[bus.RoomID]bool{}, erased: map[bus.RoomID]map[uint64]bool{}, paces: map[bus.UserKey]pace{},
		begun: make(chan struct{}, 1),
	}
	r.Lines = newLines(r)
	return r
}

// Run records until ctx ends. Then it still stores and answers the messages that this
// node has already received, because no other node gets them. For that it needs the
// lease.
func (r *Recorder) Run(ctx context.Context) {
	answers, err := r.cfg.Conn.Subscribe(r.inbox+".*", r.stored)
	if err != nil {
		r.cfg.Log.Error("nothing is recorded", "err", err)
		return
	}
	defer func() { _ = answers.Unsubscribe() }()
	if deaf, err := r.Lines.hear(); err != nil {
		r.cfg.Log.Error("nobody can list the lines to this node", "err", err)
	} else {
		defer deaf()
	}
	var beside sync.WaitGroup
	defer beside.Wait()
	ticking, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	beside.Go(func() { r.ticking(ticking) })
	for {
		began := time.Now()
		r.keep(ctx)
		select {
		case <-ctx.Done():
			r.leave()
			r.settle()
			r.Lines.close()
			return
		case <-r.cfg.Poked:
		case <-bus.NextBeat(began, keepEvery):
		}
	}
}

// settle waits until all received messages are handled and no message waits for its
// stream. It does not wait for received ones without a connection, because they could
// not be answered.
func (r *Recorder) settle() {
	begun := r.cfg.Now()
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for range tick.C {
		waiting := r.cfg.Conn.IsConnected() && r.cfg.Now().Sub(begun) < leaveTimeout
		r.mu.Lock()
		left := len(r.pending)
		if waiting {
			left += len(r.leaving)
		}
		r.mu.Unlock()
		if left == 0 {
			return
		}
	}
}

// keep records all active durable rooms, and no others. Without a lease it records
// none.
func (r *Recorder) keep(parent context.Context) {
	if _, held := r.cfg.View.Lease(); !held {
		r.abandon()
		return
	}
	ctx, cancel := context.WithTimeout(parent, keepEvery) // rooms without a leader must not delay the others for longer
	defer cancel()
	want := map[bus.RoomID]bus.Room{}
	for _, rec := range r.cfg.View.State().DurableRooms() {
		if rec.Status == bus.RoomActive {
			want[rec.ID] = rec
		}
	}
	r.mu.Lock()
	for id, known := range r.rooms {
		if rec, there := want[id]; there && known.sub.Queue == bus.RecorderQueue(rec) {
			known.expected = time.Time{}
		} else if there { // a restore has replaced the record, or the level rose while the room became durable
			r.drop(known)
		} else if !r.cfg.Now().Before(known.expected) {
			r.drop(known)
		}
	}
	r.mu.Unlock()
	unrecorded := r.recordAll(ctx, want)
	if r.measureSpace(ctx) {
		unrecorded = r.recordAll(ctx, want)
	}
	r.metrics.rooms.Set(float64(len(want)))
	r.metrics.unrecorded.Set(float64(unrecorded))
	r.tidy(parent)
}

// recordAll returns the number of rooms that this node does not record.
func (r *Recorder) recordAll(ctx context.Context, want map[bus.RoomID]bus.Room) int64 {
	var all sync.WaitGroup
	var unrecorded atomic.Int64
	some := make(chan struct{}, 8)
	for _, rec := range want {
		all.Go(func() {
			some <- struct{}{}
			defer func() { <-some }()
			if !r.record(ctx, rec) {
				unrecorded.Add(1)
			}
		})
	}
	all.Wait()
	return unrecorded.Load()
}

// tidy deletes the messages that interrupted changes have left. It continues at the
// next call.
func (r *Recorder) tidy(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, tidyWithin)
	defer cancel()
	for _, rec := range r.cfg.View.State().DurableRooms() {
		if !rec.Gone() { // a restore can take a purge back
			r.mu.Lock()
			delete(r.purged, rec.ID)
			r.mu.Unlock()
		}
		switch {
		case ctx.Err() != nil:
			return
		case rec.Gone():
			r.purgeOnce(ctx, rec.ID)
		case rec.Hidden != "":
			r.eraseOnce(ctx, rec.ID, rec.Hidden)
		}
	}
}

// purgeOnce deletes the messages that are left of an archived room, if the change that
// archived it was interrupted.
func (r *Recorder) purgeOnce(ctx context.Context, id bus.RoomID) {
	r.mu.Lock()
	done := r.purged[id]
	r.mu.Unlock()
	if now, _, _ := r.cfg.View.State().Room(id); done || !now.Gone() { // a restore may have begun since
		return
	}
	if err := r.Purge(ctx, id); err != nil {
		r.cfg.Log.Warn("messages of an archived room are left", "room", id, "err", err)
	}
}

// record creates or updates the stream of a room, and subscribes to the room. It reports
// whether this node records the room now. It also subscribes to a room that has lost its
// stream, because the senders must hear of it.
func (r *Recorder) record(ctx context.Context, rec bus.Room) bool {
	id, keep, level := rec.ID, rec.Retention, r.cfg.View.Level()
	r.mu.Lock()
	known := r.rooms[id]
	settled := known != nil && known.keep == keep && known.level >= level && !known.doubtful
	r.mu.Unlock()
	if settled {
		return true
	}
	err := ensure(ctx, r, id, keep, rec.Hidden)
	lost := errors.Is(err, history.ErrLost)
	if err != nil {
		r.metrics.streams.Inc()
		if !lost {
			r.cfg.Log.Warn("a durable room cannot be recorded", "room", id, "err", err)
			return false
		}
	}
	if known != nil {
		empty := !lost && r.comesBackEmpty(ctx, known)
		r.mu.Lock()
		known.keep, known.level = keep, level
		r.closeLocked(known, lost)
		if empty {
			r.beginsAnew(known, 0)
		}
		r.mu.Unlock()
		return !lost
	}
	n := &room{id: id, keep: keep, level: level, grown: !rec.Durable || rec.DurableSince != nil, limit: rate.NewLimiter(nodes*r.cfg.Rate, nodes*r.cfg.Burst)}
	n.encrypted = rec.Encrypted
	if !rec.Durable {
		n.expected = r.cfg.Now().Add(expectedFor)
		rec.ReservedQueue = level >= stream.Level8 // as its record will say
	}
	sub, err := r.cfg.Conn.QueueSubscribe(bus.RoomSubscribe(id), bus.RecorderQueue(rec), func(m *nats.Msg) { r.take(n, m) })
	if err == nil {
		err = sub.SetPendingLimits(queuedMessages, queuedBytes)
	}
	if err != nil {
		r.cfg.Log.Warn("a durable room cannot be heard", "room", id, "err", err)
		return false
	}
	n.sub = sub
	sub.SetClosedHandler(func(string) { // called after the last message was handled
		r.mu.Lock()
		defer r.mu.Unlock()
		delete(r.leaving, n)
	})
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.rooms[id] != nil { // Expect and keep can meet
		_ = sub.Drain()
		return true
	}
	r.rooms[id] = n
	r.closeLocked(n, lost)
	return !lost
}

// expectedFor is how long a recorder waits for the record of a room that becomes durable. If it
// does not come, the recorder leaves the room again.
const expectedFor = 30 * time.Second

// leave stops recording, after the received messages are handled. The other nodes
// continue.
func (r *Recorder) leave() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, n := range r.rooms {
		r.drop(n)
	}
}

// abandon stops recording at once, because nothing may be recorded without a lease. It
// does not drain the subscriptions. If the connection breaks while a subscription
// drains, the client library subscribes again after the reconnect, and then forgets
// the subscription without telling the server. The server would then send a share of
// the messages to a subscription that nobody reads.
func (r *Recorder) abandon() {
	r.Lines.end(func(*open) bool { return true })
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, n := range r.rooms {
		delete(r.rooms, n.id)
		_ = n.sub.Unsubscribe() // fails only if the connection is closed
	}
}

// drop ends the recording of a room, after the received messages are handled. The
// caller must hold mu.
func (r *Recorder) drop(n *room) {
	delete(r.rooms, n.id)
	if err := n.sub.Drain(); err != nil {
		_ = n.sub.Unsubscribe() // without a connection no more messages can arrive
		return
	}
	r.leaving[n] = true
}

// take handles one message of a room. The calls for a room come one after the other,
// in the order in which the server received the messages.
func (r *Recorder) take(n *room, m *nats.Msg) {
	who, topic, err := r.understand(n.id, m)
	if err != nil {
		r.answer(m.Reply, who, *r.refuse("malformed", bus.Invalid, err.Error()))
		return
	}
	message := Speech{Sender: who, Pace: who, Topic: topic, Header: m.Header, Data: m.Data, received: m.Size()}
	r.awaitPlace(n, message.size(), &n.full, func() bool {
		queued, _, err := m.Sub.Pending()
		return err == nil && queued > 1 // the number includes m
	})
	r.store(n, message, func(said bus.Recorded) { r.answer(m.Reply, who, said) })
}

// Speech is a message that is to be stored.
type Speech struct {
	Sender bus.UserKey
	Pace   bus.UserKey // the user whose rate limit it uses
	Topic  string
	Header nats.Header // as set by the sender
	Data   []byte
	own    bool // the nodes themselves say it; only Announce sets this
	line   bool // it came over a line
	// received is the size in which the message arrived, with its topic and all headers; 0: unknown.
	received int
}

// size returns the memory that a message holds while it waits.
func (m Speech) size() int { return max(m.received, len(m.Data)) }

// may reports whether a message may be stored in a room.
func may(view *lease.View, now access.State, id bus.RoomID, m Speech) bool {
	if m.own {
		return access.Announces(now, id)
	}
	a, err := view.Access(m.Sender)
	return err == nil && a != nil && a.Writes(id, now.Now)
}

// nodes is the number of nodes among which the messages of a room spread that come over its
// subjects. Those of lines all come to one node. So there they may be as many as on all nodes
// together: each takes one token of a limit, and every other message takes this many.
const nodes = 3

func (m Speech) tokens() int {
	if m.line {
		return 1
	}
	return nodes
}

// store checks whether a message may be stored, and sends it to the room's stream. It
// calls tell once with the result, or never if the result stays unknown.
func (r *Recorder) store(n *room, m Speech, tell func(bus.Recorded)) {
	if refusal := r.send(n, m, tell); refusal != nil {
		tell(*refusal)
	}
}

// send returns nil if the message is on its way. Then others call tell.
func (r *Recorder) send(n *room, m Speech, tell func(bus.Recorded)) (refusal *bus.Recorded) {
	if n.encrypted && !seal.IsMessage(m.Data) {
		return r.refuse("clear_text", bus.Invalid, "the room is encrypted, and the message is not: send it with unibusctl room pub or the Go SDK")
	}
	out := nats.NewMsg(bus.StoreSubject(n.id, m.Sender, m.Topic))
	out.Data = m.Data
	if err := r.dress(out, m.Sender, m.Header); err != nil {
		return r.refuse("malformed", bus.Invalid, err.Error())
	}
	space := spaceOf(out)
	if refusal := r.admit(n, m, space); refusal != nil {
		return refusal
	}
	release, err := r.cfg.View.Decide(m.Sender, func(now access.State) error { // last, because admit can take longer than the lease lasts
		// The server has checked this too, but the message may have waited in a queue since.
		if !may(r.cfg.View, now, n.id, m) {
			return errMayNot
		}
		return nil
	})
	switch {
	case errors.Is(err, errMayNot):
		return r.refuse("forbidden", bus.Forbidden, errMayNot.Msg)
	case err != nil:
		return r.refuse("unavailable", bus.Unavailable, "this node cannot decide now")
	}
	token, refusal := r.enter(&pending{room: n, release: release, tell: tell, size: m.size(), space: space, begun: r.cfg.Now()}, m)
	if refusal != nil {
		release()
		return refusal
	}
	out.Reply = r.inbox + "." + token
	if err = r.cfg.Conn.PublishMsg(out); err == nil {
		return nil
	}
	p := r.exit(token)
	if p == nil {
		return nil
	}
	r.giveBack(p)
	release()
	if errors.Is(err, nats.ErrMaxPayload) {
		return r.refuse("not_sent", bus.Invalid, "the message is larger than the servers take")
	}
	return r.refuse("not_sent", bus.Unavailable, "this node has no connection to its server")
}

// refuse counts a refusal, and returns it for the sender.
func (r *Recorder) refuse(why string, code bus.Code, detail string) *bus.Recorded {
	r.metrics.refused.WithLabelValues(why).Inc()
	return &bus.Recorded{Code: code, Detail: detail}
}

// understand returns the sender and the topic of a message. The sender is proven,
// because the server lets only that user publish on this subject.
func (r *Recorder) understand(id bus.RoomID, m *nats.Msg) (who bus.UserKey, topic string, err error) {
	in, who, topic, err := r.senders.ParseRoomSubject(m.Subject)
	if err == nil && in != id {
		err = bus.E(bus.Invalid, "this is another room")
	}
	return who, topic, err
}

// errMayNot is the refusal of a sender without the right to write.
var errMayNot = bus.E(bus.Forbidden, "not allowed to write into this room")

// dress sets the headers of a message. Of the sender's headers it copies only those
// that begin with Unibus-, which have no meaning to a server.
func (r *Recorder) dress(out *nats.Msg, who bus.UserKey, in nats.Header) error {
	for name, values := range in {
		if strings.HasPrefix(name, bus.HeaderPrefix) {
			out.Header[name] = values
		}
	}
	if err := bus.CheckHeaders(out.Header); err != nil {
		return err
	}
	id := in.Get(bus.MessageIDHeader)
	if id == "" {
		return nil
	}
	if _, err := bus.ParseMessageID(id); err != nil {
		return err
	}
	// The id contains the sender's key, so that no other user can use up an id.
	out.Header.Set(nats.MsgIdHdr, who.NKey()+":"+id)
	return nil
}

// awaitPlace makes a message wait while too many others wait for their stream. If it
// were refused at once, its sender would repeat it after later messages, and
// subscribers would have to wait for it to restore the order.
//
// The messages behind it wait too. So queuePatience applies to the whole queue, and
// begins when the first message had to wait, which the queue keeps in full. After that time
// all messages in the queue are refused. Otherwise the recorder would only record messages
// that their senders have already given up. more reports whether the queue has further
// messages.
func (r *Recorder) awaitPlace(n *room, size int, full *time.Time, more func() bool) {
	for {
		r.mu.Lock()
		fits := r.fits(n, size)
		if !fits && r.freed == nil {
			r.freed = make(chan struct{})
		}
		freed := r.freed
		r.mu.Unlock()
		if fits {
			break
		}
		now := r.cfg.Now()
		if full.IsZero() {
			*full = now
		}
		left := queuePatience - now.Sub(*full)
		if left <= 0 {
			break
		}
		late := time.NewTimer(left)
		select {
		case <-freed:
		case <-late.C:
		}
		late.Stop()
	}
	if !more() {
		*full = time.Time{}
	}
}

// fits reports whether the limits allow one more message of this size. The caller must
// hold mu.
func (r *Recorder) fits(n *room, size int) bool {
	return n.messages < roomMessages && n.bytes+size <= roomBytes && r.messages < allMessages && r.bytes+size <= allBytes
}

// enter adds a message to pending, or returns the refusal. Only a message that
// enters counts for the share of its sender, because senders repeat refused ones.
func (r *Recorder) enter(p *pending, m Speech) (token string, refusal *bus.Recorded) {
	r.mu.Lock()
	defer r.mu.Unlock()
	n := p.room
	r.crowd.saw(n, m.Pace, p.begun)
	idle := m.line && p.begun.Sub(r.crowd.rooms) > aloneAfter
	if !r.fits(n, p.size) || !idle && !n.limit.AllowN(p.begun, m.tokens()) {
		return "", r.refuse("quota", bus.Unavailable, tooMuchInRoom)
	}
	p.share = n.share(m.Pace)
	if !p.share.take(p.space, n.keep.Filled(), p.begun) {
		return "", r.refuse("share", bus.Conflict, "you have filled your part of this room, which keeps messages for a while; an owner gives it more space: unibusctl room set "+string(n.id)+" --max-bytes SIZE")
	}
	p.after = n.last
	n.messages, n.bytes, r.messages, r.bytes = n.messages+1, n.bytes+p.size, r.messages+1, r.bytes+p.size
	r.next++
	token = strconv.FormatUint(r.next, 36)
	r.pending[token] = p
	if m.line {
		n.group.last = p
	}
	r.wake()
	return token, nil
}

// wake makes ticking continue.
func (r *Recorder) wake() {
	select {
	case r.begun <- struct{}{}:
	default:
	}
}

// giveBack corrects the share of a sender after an attempt that has stored nothing. The
// sender repeats the message, and would otherwise use up the share during an election.
func (r *Recorder) giveBack(p *pending) {
	r.mu.Lock()
	defer r.mu.Unlock()
	p.share.give(p.space, p.begun)
}

// exit removes a message from pending. It returns nil if the message is not there any
// more.
func (r *Recorder) exit(token string) *pending {
	r.mu.Lock()
	defer r.mu.Unlock()
	p := r.pending[token]
	if p == nil {
		return nil
	}
	delete(r.pending, token)
	if r.freed != nil {
		close(r.freed)
		r.freed = nil
	}
	n := p.room
	if n.group.left(p) {
		go r.Lines.depart(n)
	}
	n.messages, n.bytes, r.messages, r.bytes = n.messages-1, n.bytes-p.size, r.messages-1, r.bytes-p.size
	return p
}

// pubAck is the answer of a stream to a message.
type pubAck struct {
	Stream    string              `json:"stream"`
	Seq       uint64              `json:"seq"`
	Duplicate bool                `json:"duplicate"`
	Error     *jetstream.APIError `json:"error"`
}

// stored handles the answer of a stream.
func (r *Recorder) stored(m *nats.Msg) {
	p := r.exit(m.Subject[strings.LastIndexByte(m.Subject, '.')+1:])
	if p == nil {
		return // too late: the message was given up, and the sender may have repeated it
	}
	defer p.release()
	var ack pubAck
	switch err := json.Unmarshal(m.Data, &ack); {
	case len(m.Data) == 0 && m.Header.Get("Status") == "503":
		r.giveBack(p)
		p.tell(*r.refuse("no_leader", bus.Unavailable, "the room has no leader now; try again"))
		r.mu.Lock()
		p.room.doubtful = true
		r.mu.Unlock()
	case err != nil || ack.Error != nil || ack.Stream != bus.RoomStream(p.room.id) || ack.Seq == 0:
		r.giveBack(p)
		if ack.Error == nil || !stream.IsTaken(ack.Error) { // a slow stream gets each message again while it stores it
			r.cfg.Log.Warn("a message is not stored", "room", p.room.id, "answer", string(m.Data[:min(len(m.Data), 200)]))
		}
		p.tell(*r.refuse("not_stored", bus.Unavailable, "not stored; try again"))
	default:
		r.metrics.recorded.Inc()
		if ack.Duplicate {
			r.metrics.duplicates.Inc()
			r.giveBack(p)
		}
		r.metrics.took.Observe(r.cfg.Now().Sub(p.begun).Seconds())
		r.mu.Lock()
		leader := p.room.space.leader
		r.mu.Unlock()
		p.tell(bus.Recorded{Seq: ack.Seq, Duplicate: ack.Duplicate, Leader: leader})
		r.mu.Lock()
		if !ack.Duplicate {
			r.notice(p, ack.Seq)
		}
		if n := p.room; ack.Seq > n.last {
			n.last, n.tips, n.tip = ack.Seq, 0, r.cfg.Now().Add(tips[0])
			r.wake()
		}
		r.mu.Unlock()
	}
}

// answer sends the result to the sender's own inbox. It ignores every other reply
// subject, because a sender could use one to make this service publish in its own
// name.
func (r *Recorder) answer(reply string, who bus.UserKey, said bus.Recorded) {
	if reply == "" || !bus.OwnInbox(who, reply) {
		return
	}
	if err := r.publish(reply, said); err != nil {
		r.cfg.Log.Debug("a sender is not answered", "err", err)
	}
}

func (r *Recorder) publish(subject string, v any) error {
	raw, err := json.Marshal(v)
	if err != nil {
		return err
	}
	return r.cfg.Conn.Publish(subject, raw)
}

// tips are the times, after the last message that this node has recorded in a room, at
// which it publishes the sequence of that message. If a leader dies after it has
// stored a message but before it has published it in the feed, nobody publishes it
// later. Without a tip the members would notice the gap only at the next message.
var tips = [...]time.Duration{200 * time.Millisecond, time.Second, 5 * time.Second, 20 * time.Second}

// ticking gives up messages that have waited too long for their stream, and publishes
// the tips. It sleeps while there is nothing to do.
func (r *Recorder) ticking(ctx context.Context) {
	tick := time.NewTicker(100 * time.Millisecond)
	defer tick.Stop()
	for {
		due := tick.C
		if r.atRest() {
			due = nil
		}
		select {
		case <-ctx.Done():
			return
		case <-r.begun:
		case <-due:
			now := r.cfg.Now()
			r.expire(now)
			r.tell(now)
		}
	}
}

func (r *Recorder) atRest() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, n := range r.rooms {
		if n.last != 0 && n.tips < len(tips) {
			return false
		}
	}
	return len(r.pending) == 0
}

// expire gives up the messages whose stream has not answered in time. Their senders
// get no answer, because the result is unknown. Such a message may be stored, so it
// still counts for the share of its sender.
func (r *Recorder) expire(now time.Time) {
	r.mu.Lock()
	var late []string
	for token, p := range r.pending {
		if now.Sub(p.begun) > storeTimeout {
			late = append(late, token)
		}
	}
	r.mu.Unlock()
	for _, token := range late {
		if p := r.exit(token); p != nil {
			p.release()
			r.metrics.refused.WithLabelValues("unknown").Inc()
		}
	}
}

// tell publishes the tips that are due.
func (r *Recorder) tell(now time.Time) {
	r.mu.Lock()
	told := map[bus.RoomID]bus.Tip{}
	for id, n := range r.rooms {
		if n.last == 0 || n.tips == len(tips) || now.Before(n.tip) {
			continue
		}
		told[id] = bus.Tip{Seq: n.last}
		if n.tips++; n.tips < len(tips) {
			n.tip = now.Add(tips[n.tips] - tips[n.tips-1])
		}
	}
	r.mu.Unlock()
	for id, t := range told {
		if err := r.publish(bus.FeedTip(id), t); err != nil {
			r.cfg.Log.Debug("members are not told how far a room is", "room", id, "err", err)
		}
	}
}
