package client

import (
	"context"
	"encoding/json"
	"errors"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
)

const (
	// These limit what a Hearing holds while the handler works, or while it reads an
	// earlier message from the API. It reads the messages beyond that from the API too,
	// which costs the nodes much more.
	aheadMessages, aheadBytes = 16 << 10, 16 << 20

	fetchPage = 1000
	// lookBack is how many messages before its start a Hearing reads. They show which
	// messages of a sender are already known, if that sender had several in flight.
	lookBack = 256
	// lookEvery is the average time between two checks for missing messages when
	// nothing else causes one.
	lookEvery    = time.Minute
	fetchTimeout = 10 * time.Second
	// openTries is how often a Hearing asks for the key of a stored message before it
	// calls DialConfig.OnMissed. This takes about 15 s.
	openTries = 8
	// liveWait is how long a message waits for its key in a room that is not durable.
	liveWait = 5 * time.Second
	// openAhead is how many messages of an encrypted room are decrypted before their
	// turn.
	openAhead = 32
	// endTries is how often a Hearing checks a room whose newest message is older than
	// the place to continue from. A server that has just become leader, or no longer
	// is, may not know the newest messages.
	endTries = 6
	// disbelief is how many reads may fail to find a message before a Hearing treats
	// the tip about it as false.
	disbelief = 10
	// restoredTries is how often a Hearing checks whether an older state of a room was
	// restored, after a message suggests it. The node that answers may not have the
	// restored state yet.
	restoredTries = 5
)

// Start is the position in a room at which a subscription begins. The zero value is
// FromNow.
type Start struct {
	seq  uint64
	at   time.Time
	kind startKind
}

type startKind int

const (
	fromNow startKind = iota
	fromStart
	fromSequence
	fromTime
)

// FromNow starts with the next message.
func FromNow() Start { return Start{} }

// FromStart starts with the oldest message that a durable room stores.
func FromStart() Start { return Start{kind: fromStart} }

// FromSequence starts with the message of that sequence number in a durable room.
// Room.Subscribe returns Conflict if the room has never had the message before it.
// This happens after an older state of the room was restored.
func FromSequence(seq uint64) Start { return Start{seq: max(seq, 1), kind: fromSequence} }

// FromPlace continues in a durable room after a restart of the program. next and at
// are Message.Next and Message.Time of the last message that the program has
// processed. Unlike FromSequence, it also works if an older state of the room was
// restored meanwhile.
func FromPlace(next uint64, at time.Time) Start {
	return Start{seq: max(next, 1), at: at, kind: fromSequence}
}

// FromTime starts with the first message that a durable room stored at t or later.
func FromTime(t time.Time) Start { return Start{at: t, kind: fromTime} }

// Hear selects the messages of a subscription. The zero value selects all new messages
// except the answers to requests.
type Hear struct {
	From Start // zero: FromNow
	// Topic selects topics. It is a row of tokens with dots between them. The token *
	// matches any one token, and > at the end matches one or more. Empty selects every
	// topic except those of answers to requests.
	Topic string
	// OnLost is called when a durable room no longer stores messages that were still
	// to be delivered. first and last are their sequence numbers. It is never called
	// while the handler runs. May be nil.
	OnLost func(first, last uint64)
	// OnGap is called for all messages of a durable room that the subscription passes without
	// delivering them, with the reason, before the handler gets a later one. It is never called
	// while the handler runs. If it is nil, DialConfig.OnMissed is called instead, except for
	// expired messages if OnLost is set.
	OnGap func(Gap)
	// OnStall is called with the reason when delivery in a durable room has stalled because
	// a key cannot be fetched, and with nil when it continues. DialConfig.OnMissed gets the
	// reason too. It is never called while the handler runs. May be nil.
	OnStall func(why error)
	// OnHidden is called when somebody has hidden a message of a durable room. A program
	// that still shows the message, or works on it, should stop. The call can come while
	// the handler runs, more than once, and for messages that were never delivered. It is
	// lost if the connection is; Room.Hidden asks. OnHidden must not block. May be nil.
	OnHidden func(seq uint64)
}

// HearingStats counts the messages of a subscription. Fetched, Duplicates, Reordered,
// Late, Lost and Hidden count only in durable rooms.
type HearingStats struct {
	Heard      uint64 // passed to the handler
	Fetched    uint64 // read from the API, because the subscription had not delivered them
	Duplicates uint64 // dropped, because they had arrived before
	Reordered  uint64 // held until the earlier messages of their sender had arrived
	Late       uint64 // delivered after later messages of their sender, which had waited too long for them
	Lost       uint64 // no longer stored by the room when they were due
	Hidden     uint64 // hidden by somebody before they were delivered
	Unopened   uint64 // dropped in an encrypted room, because they could not be decrypted
	Dropped    uint64 // dropped in a room that is not durable, because they came faster than the handler took them
}

// Hearing is a subscription to a room. Room.Subscribe returns it. It is safe for
// concurrent use.
type Hearing struct {
	room    *Room
	hear    Hear
	handler func(Message)
	sub     *Subscription
	ears    *listener // of an encrypted room; else nil
	senders bus.Senders

	stop context.CancelFunc
	done sync.WaitGroup

	// These are only used in an encrypted room: see hand.
	turns chan func()
	rest  time.Time // see opened

	backlog backlog

	feed *inbox

	finish   func()        // closes last, which asks run to end after the newest message
	last     chan struct{} // see finish
	finished chan struct{} // closed when run has done so

	heard, unopened atomic.Uint64
	pieced          atomic.Pointer[HearingStats] // what the assembly counts
}

// Subscribe receives messages of a room until Unsubscribe, and calls handler with one
// message at a time. ctx limits only the call of Subscribe, not the subscription.
//
// In a durable room, every message from hear.From on is delivered once, unless the
// room no longer stores it or it cannot be decrypted: see Hear.OnGap. If its key cannot be
// fetched, delivery waits, and DialConfig.OnMissed says why. The messages of one sender arrive
// in the order in which their Room sent them. The sequence numbers show whether a
// message is missing, and the client then reads it from the API. While the handler
// works or no node can be reached, messages wait in the room.
//
// If the user is removed from the room, delivery stops. It continues at the same place
// when the user is let in again. If an older state of the room is restored,
// DialConfig.OnMissed is called, and delivery continues with the messages that are
// stored after that. Some of their sequence numbers were in use before.
//
// In a room that is not durable, hear.From must be FromNow, and messages can be
// missed: see Conn.Subscribe.
func (r *Room) Subscribe(ctx context.Context, hear Hear, handler func(Message)) (*Hearing, error) {
	if err := parseFilter(hear.Topic); err != nil {
		return nil, err
	}
	if !r.durable && hear.From.kind != fromNow {
		return nil, bus.E(bus.Invalid, "room %s is not durable: it has nothing from before", r.id)
	}
	run, stop := context.WithCancel(r.conn.life) // it ends with Unsubscribe or Close, not with ctx
	h := &Hearing{room: r, hear: hear, handler: handler, stop: stop, feed: newInbox(), last: make(chan struct{}), finished: make(chan struct{})}
	h.finish = sync.OnceFunc(func() { close(h.last) })
	h.pieced.Store(&HearingStats{})
	if r.encrypted {
		h.ears = r.keys.listen(!r.durable)
		h.ears.partial = hear.Topic != "" && hear.Topic != ">"
		h.turns = make(chan func(), openAhead)
		h.begin(func() { r.keys.watch(run) })
		h.begin(func() {
			for run.Err() == nil {
				select {
				case do := <-h.turns:
					do()
				case <-run.Done():
				}
			}
		})
	}
	h.sub = &Subscription{conn: r.conn, subject: bus.RoomSubscribe(r.id), room: r.id, member: true, handler: func(m Message) { h.hand(run, m) }}
	if r.durable {
		h.sub.subject, h.sub.raw = bus.FeedSubscribe(r.id), h.receive
	}
	_, err := r.conn.subscribe(h.sub)
	if err == nil && r.durable {
		err = h.follow(ctx, run)
	}
	if err != nil {
		h.Unsubscribe()
		return nil, err
	}
	return h, nil
}

// follow begins to deliver the messages of a durable room.
func (h *Hearing) follow(ctx, run context.Context) error {
	if err := h.room.conn.Flush(ctx); err != nil { // from here on the feed delivers every new message
		return err
	}
	a, err := h.find(ctx, run)
	if err == nil && !h.begin(func() { h.run(run, a) }) {
		err = bus.E(bus.Unavailable, "the connection is closed")
	}
	return err
}

// begin runs f in a goroutine that Unsubscribe and Conn.Close wait for. It returns
// false if the connection is closed.
func (h *Hearing) begin(f func()) bool {
	h.done.Add(1)
	if !h.room.conn.whileOpen(func() { defer h.done.Done(); f() }) {
		h.done.Done()
		return false
	}
	return true
}

// Unsubscribe ends the subscription. In durable and encrypted rooms it waits for the
// running handler, so the handler must not call it. In other rooms the handler may
// still run when Unsubscribe returns.
func (h *Hearing) Unsubscribe() {
	h.stop()
	h.sub.Unsubscribe()
	h.done.Wait()
}

// Finish is Unsubscribe after the handler has got every message that the room has now. It
// is for an archived room: nobody writes there any more, and the servers refuse the
// subscription at each connection. If ctx ends before that, the subscription stays, and the
// error is Unavailable.
func (h *Hearing) Finish(ctx context.Context) error {
	h.finish()
	wait := func(done <-chan struct{}) error {
		select {
		case <-done:
			return nil
		case <-ctx.Done():
			return bus.E(bus.Unavailable, "messages of room %s still wait: %w", h.room.id, ctx.Err())
		}
	}
	passed := h.finished
	if !h.room.durable {
		passed = h.sub.idle()
	}
	err := wait(passed)
	if err == nil {
		opened := make(chan struct{}) // an encrypted room has a second queue
		h.inTurn(ctx, func() { close(opened) })
		err = wait(opened)
	}
	if err == nil {
		h.Unsubscribe()
	}
	return err
}

// Stats returns the counts up to now.
func (h *Hearing) Stats() HearingStats {
	s := *h.pieced.Load()
	s.Heard, s.Unopened, s.Dropped = h.heard.Load(), h.unopened.Load(), h.sub.Dropped()
	return s
}

// Err returns the newest reason why messages were missed, or nil. It is an error as
// for DialConfig.OnMissed. Err also works after Unsubscribe.
func (h *Hearing) Err() error { return h.sub.Err() }

// inbox has the messages of the feed that a Hearing has not delivered yet. It is safe
// for concurrent use.
type inbox struct {
	came chan struct{} // gets a value after put

	mu       sync.Mutex
	waiting  []Message
	messages int // number of all messages that were put and not released; bytes is their size
	bytes    int
	known    uint64 // the highest sequence number that is known to exist
}

func newInbox() *inbox { return &inbox{came: make(chan struct{}, 1)} }

// put adds a message, or returns false if the limits do not allow that.
func (b *inbox) put(m Message) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.messages > 0 && (b.messages >= aheadMessages || b.bytes+len(m.Data) > aheadBytes) {
		return false
	}
	b.waiting = append(b.waiting, m)
	b.messages, b.bytes = b.messages+1, b.bytes+len(m.Data)
	poke(b.came)
	return true
}

// tip records that a message exists.
func (b *inbox) tip(seq uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.known = max(b.known, seq)
	poke(b.came)
}

// empty removes all waiting messages. They count until release. known is the highest
// sequence number of which tip was told since the last call.
func (b *inbox) empty() (waiting []Message, known uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	waiting, known = b.waiting, b.known
	b.waiting, b.known = nil, 0
	return waiting, known
}

func (b *inbox) release(m Message) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.messages, b.bytes = b.messages-1, b.bytes-len(m.Data)
}

// receive accepts a message or a tip from the feed. It never blocks. If the inbox is full,
// the message becomes a tip, and is read from the API when its turn comes.
func (h *Hearing) receive(m *nats.Msg) {
	if m.Subject == bus.FeedTip(h.room.id) {
		var tip bus.Tip
		if json.Unmarshal(m.Data, &tip) == nil {
			h.feed.tip(tip.Seq)
			if tip.Hidden != 0 && h.hear.OnHidden != nil {
				h.hear.OnHidden(tip.Hidden)
			}
		}
		return
	}
	_, sender, topic, err := h.senders.ParseRoomSubject(m.Subject)
	seq, err2 := strconv.ParseUint(m.Header.Get(bus.SequenceHeader), 10, 64)
	at, err3 := time.Parse(time.RFC3339Nano, m.Header.Get(bus.TimeHeader))
	if err != nil || err2 != nil || err3 != nil || seq == 0 {
		return // no recorder has stored this
	}
	out := Message{Room: h.room.id, Sender: sender, Topic: topic, Data: m.Data, Header: m.Header, Seq: seq, Time: at.UTC()}
	if !h.feed.put(out) {
		h.feed.tip(seq)
	}
	h.backlog.saw(at)
}

// assembly puts the messages of a durable room in order. Only one goroutine uses it.
type assembly struct {
	h     *Hearing
	ctx   context.Context
	order *order
	next  uint64             // the sequence number to deliver next
	known uint64             // the highest sequence number that is known to exist
	ahead map[uint64]Message // messages after next
	heard time.Time          // when the newest message before next was stored
	doubt int                // how many more times to check whether the room was restored
	stats HearingStats
	busy  time.Duration // time spent in the handler

	// These are next and heard from when the doubt arose. Messages that are delivered
	// meanwhile may belong to the restored room, and must not hide those before them.
	doubtNext  uint64
	doubtHeard time.Time
}

// suspectRestore asks for so many checks whether an older state of the room was restored.
func (a *assembly) suspectRestore(checks int) {
	if a.doubt == 0 {
		a.doubtNext, a.doubtHeard = a.next, a.heard
	}
	a.doubt = max(a.doubt, checks)
}

// now returns a clock that stops while the handler works. Otherwise a message that
// waits for an earlier one of its sender would give up because the handler is slow.
func (a *assembly) now() time.Time { return time.Now().Add(-a.busy) }

// find determines where to start, and reads the messages just before that place.
func (h *Hearing) find(ctx, run context.Context) (*assembly, error) {
	a := &assembly{h: h, ctx: run, ahead: map[uint64]Message{}}
	a.order = newOrder(func(m Message) {
		m.Next = min(a.order.held.lowest(a.next), m.Seq+1) // FromPlace needs the time of the message before Next
		began := time.Now()
		h.hand(run, m)
		a.busy += time.Since(began)
	}, &a.stats)
	api, room, from := h.room.conn.cfg.API, h.room.id, h.hear.From
	if from.kind == fromTime {
		seq, _, err := h.room.Place(ctx, from)
		if err != nil {
			return nil, err
		}
		from = FromSequence(seq)
	}
	switch from.kind {
	case fromStart:
		a.next = 1
		page, err := api.messages(ctx, room, MessageQuery{Limit: 1})
		if err != nil {
			return nil, err
		}
		if len(page.Messages) > 0 {
			a.next = page.Messages[0].Seq // earlier messages are no longer stored
			if len(page.Lost) > 0 {
				a.next = max(1, min(a.next, page.Lost[0].First))
			}
		}
	case fromSequence:
		before := func() ([]bus.StoredMessage, error) {
			page, _, err := api.Messages(ctx, room, MessageQuery{After: from.seq - 1 - min(from.seq-1, lookBack), Limit: lookBack})
			return page, err
		}
		page, err := before()
		a.next, a.heard = from.seq, from.at
		// If the last message of the place is still there, nothing was restored. Times
		// alone do not prove a restore, because the clocks of two leaders differ.
		if err == nil && !from.at.IsZero() && !slices.ContainsFunc(page, func(m bus.StoredMessage) bool { return m.Time.Equal(from.at) }) {
			a.suspectRestore(1)
			if _, err = a.restored(ctx); err == nil && a.next != from.seq {
				from.seq = a.next
				page, err = before()
			}
		}
		if err == nil && from.at.IsZero() && (len(page) == 0 || page[len(page)-1].Seq < from.seq-1) {
			err = h.room.reached(ctx, from.seq-1)
		}
		if err != nil {
			return nil, err
		}
		a.next = from.seq
		a.look(page)
	default:
		page, last, err := api.Messages(ctx, room, MessageQuery{Newest: true, Limit: lookBack})
		if err != nil {
			return nil, err
		}
		a.next = last + 1
		a.look(page)
	}
	a.known = a.next - 1
	if a.heard.IsZero() && from.kind != fromStart {
		a.heard = time.Now()
	}
	return a, nil
}

// restored checks whether an older state of the room was restored. Then a message that
// is newer than all messages before next has a lower sequence number than next.
// Delivery continues with that message.
func (a *assembly) restored(ctx context.Context) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	room := a.h.room
	page, _, err := room.conn.cfg.API.Messages(ctx, room.id, MessageQuery{Since: a.doubtHeard.Add(1), Limit: 1})
	if err != nil {
		return false, err
	}
	if len(page) == 0 || page[0].Seq >= a.doubtNext {
		a.doubt = max(0, a.doubt-1)
		return false, nil
	}
	room.conn.miss(room.id, bus.E(bus.Conflict, "an older state of room %s was restored: newer messages are lost, and the next one has number %d again", room.id, page[0].Seq))
	a.next, a.known, a.doubt = page[0].Seq, page[0].Seq, 0
	for seq := range a.ahead {
		a.drop(seq)
	}
	return true, nil
}

func (a *assembly) look(page []bus.StoredMessage) {
	for _, s := range page {
		if s.Seq < a.next {
			a.order.saw(messageOf(a.h.room.id, s))
			a.passed(s.Time)
		}
	}
}

// run delivers the messages of the feed, and reads those from the API that the feed
// has left out.
func (h *Hearing) run(ctx context.Context, a *assembly) {
	var again <-chan time.Time // when to try again after a failure
	failures, doubted := 0, uint64(0)
	want := h.hear.From.kind != fromNow // read at once, because earlier messages may exist
	came := h.room.conn.state().times
	last, ending := h.last, false
	for {
		now := h.room.conn.state()
		if now.times > came { // messages of the outage may be the newest, so no later one would reveal the gap
			came, want = now.times, true
			a.suspectRestore(1)
		}
		a.drain()
		if (want || a.missing() || a.doubt > 0) && again == nil {
			complete, err := a.fetch(want, &doubted)
			switch {
			case ctx.Err() != nil:
				return
			case ending && err != nil && bus.CodeOf(err) != bus.Unavailable: // the rest is not for this user
				want, a.known = false, a.next-1
			case err == nil && !complete && len(a.ahead) == 0 && failures > disbelief:
				a.known, want, failures = a.next-1, false, 0
			case err != nil || !complete:
				failures++
				most := 4
				if err != nil && bus.CodeOf(err) != bus.Unavailable { // perhaps the user is no longer a member; the audit log records each refused read
					most = 10
				}
				again = time.After(delay(min(failures, most)))
			default:
				want, failures = false, 0
				if a.doubt > 0 {
					again = time.After(delay(restoredTries - a.doubt))
				}
			}
		}
		held := a.expire()
		pieced := a.stats
		h.pieced.Store(&pieced)
		if ending && !want && held == nil && !a.missing() {
			close(h.finished)
			return
		}
		select {
		case <-ctx.Done():
			return
		case <-last:
			last, ending, want, again = nil, true, true, nil
		case <-h.feed.came:
		case <-now.moved:
		case <-again:
			again = nil
		case <-time.After(lookEvery/2 + rand.N(lookEvery)):
			want = true
		case <-held:
		}
	}
}

// missing reports whether a known message has not arrived.
func (a *assembly) missing() bool { return a.known >= a.next || len(a.ahead) > 0 }

// drain processes everything that has arrived. It runs before each read from the API,
// because a tip can be faster than its message, and because messages arrive during a
// read. Otherwise a subscription to a busy room would read every message from the API.
func (a *assembly) drain() {
	waiting, known := a.h.feed.empty()
	for _, m := range waiting {
		a.feed(m)
	}
	a.known = max(a.known, known)
}

// feed processes a message of the feed.
func (a *assembly) feed(m Message) {
	switch {
	case m.Seq < a.next:
		a.h.feed.release(m)
		a.stats.Duplicates++
		if m.Time.After(a.heard) {
			a.suspectRestore(restoredTries)
		}
	case m.Seq == a.next && a.doubt == restoredTries: // probably others come before it: wait for the first check
		a.drop(m.Seq)
		a.ahead[m.Seq] = m
	case m.Seq == a.next:
		a.h.feed.release(m)
		a.deliver(m)
		a.catchUp()
	default:
		a.drop(m.Seq)
		a.ahead[m.Seq] = m
		a.known = max(a.known, m.Seq)
	}
}

// drop forgets a message after next.
func (a *assembly) drop(seq uint64) {
	if m, ok := a.ahead[seq]; ok {
		delete(a.ahead, seq)
		a.h.feed.release(m)
	}
}

func (a *assembly) catchUp() {
	for {
		m, ok := a.ahead[a.next]
		if !ok {
			return
		}
		a.drop(a.next)
		a.deliver(m)
	}
}

// passed records when a message before next was stored.
func (a *assembly) passed(at time.Time) {
	if at.After(a.heard) {
		a.heard = at
	}
}

func (a *assembly) deliver(m Message) {
	a.next = m.Seq + 1
	a.passed(m.Time)
	a.order.arrive(m, a.now())
}

// expire delivers messages that have waited long enough for earlier ones of their
// sender. The channel receives when the next one is due.
func (a *assembly) expire() <-chan time.Time {
	if at := a.order.expire(a.now()); !at.IsZero() {
		return time.After(at.Sub(a.now()))
	}
	return nil
}

// fetch reads missing messages from the API. If all is true it reads up to the newest
// message, otherwise until no known message is missing. doubted is a sequence number
// that one node has left out. Another node may have that message, so it counts as lost
// only the second time.
func (a *assembly) fetch(all bool, doubted *uint64) (complete bool, err error) {
	for {
		ctx, cancel := context.WithTimeout(a.ctx, fetchTimeout)
		page, err := a.h.room.conn.cfg.API.messages(ctx, a.h.room.id, MessageQuery{After: a.next - 1, Limit: fetchPage})
		cancel()
		if len(page.Messages) > 0 && a.next > 1 { // the feed has not brought them, and may have missed a restore too
			a.suspectRestore(1)
		}
		if err == nil && a.doubt > 0 { // check this before accepting messages, because others may have to come before them
			var restored bool
			if restored, err = a.restored(a.ctx); restored {
				continue
			}
		}
		if err != nil {
			return false, err
		}
		before := a.next
		if n := len(page.Messages); n > 0 {
			a.h.backlog.saw(page.Messages[n-1].Time)
		}
		for _, s := range page.Messages {
			if a.pass(&page.Hidden); s.Seq < a.next {
				continue
			}
			if s.Seq > a.next {
				if *doubted != a.next {
					*doubted = a.next
					return false, nil
				}
				for a.next < s.Seq {
					last := s.Seq - 1
					if len(page.Hidden) > 0 {
						last = min(last, page.Hidden[0]-1)
					}
					for _, g := range page.gaps(a.h.room.id, a.next, last) {
						a.lost(g)
					}
					a.next = last + 1
					a.pass(&page.Hidden)
				}
				if s.Seq < a.next { // pass has delivered it from the feed
					continue
				}
			}
			a.drop(s.Seq)
			a.stats.Fetched++
			a.deliver(messageOf(a.h.room.id, s))
			if a.ctx.Err() != nil {
				return false, a.ctx.Err()
			}
		}
		if a.pass(&page.Hidden); a.next == before && len(page.Messages) == 0 {
			return !a.missing(), nil
		}
		a.drain()
		a.expire()
		if !all && !a.missing() {
			return true, nil
		}
	}
}

// pass delivers the messages that are next, and skips hidden ones. hidden is sorted. A
// hidden message is not a loss, and is not delivered even if it has arrived before it
// was hidden.
func (a *assembly) pass(hidden *[]uint64) {
	for ; len(*hidden) > 0; *hidden = (*hidden)[1:] {
		a.drop((*hidden)[0])
		if a.catchUp(); (*hidden)[0] > a.next {
			return
		}
		if (*hidden)[0] == a.next {
			a.next++
			a.stats.Hidden++
			if a.h.ears != nil {
				a.h.inTurn(a.ctx, func() { a.h.ears.hidden++ })
			}
		}
	}
	a.catchUp()
}

func (a *assembly) lost(g Gap) {
	a.stats.Lost += g.Last - g.First + 1
	for seq := range a.ahead {
		if seq <= g.Last {
			a.drop(seq)
		}
	}
	a.h.reportGap(a.ctx, g)
}

// hand passes a message to the handler if its topic is selected.
//
// In an encrypted room, decryption takes longer than everything else. So several
// goroutines decrypt messages at the same time, and one goroutine calls the handler in
// the order in which the messages came.
func (h *Hearing) hand(ctx context.Context, m Message) {
	asked := TopicMatches(h.hear.Topic, m.Topic)
	if ctx.Err() != nil || !asked && (h.ears == nil || h.ears.partial) {
		return
	}
	if h.ears == nil {
		h.give(m)
		return
	}
	// Messages of other topics are decrypted too, because only the complete row of a
	// sender's messages shows whether one is missing.
	var opened seal.Message
	var err error
	ready := make(chan struct{})
	go func() {
		defer close(ready)
		opened, err = h.ears.decrypt(m.Sender, m.Topic, m.Data, h.ears.keys.have)
	}()
	h.inTurn(ctx, func() {
		select {
		case <-ready:
		case <-ctx.Done(): // it comes again with the next subscription
			return
		}
		if errors.Is(err, errNoKey) || err != nil && h.room.durable {
			opened, err = h.opened(ctx, m)
		}
		if ctx.Err() != nil {
			return
		}
		data, err := h.ears.accept(m.Sender, opened, err)
		if err != nil {
			h.room.conn.log.Warn("a message cannot be opened", "room", h.room.id, "sender", m.Sender, "seq", m.Seq, "err", err)
			h.unopened.Add(1)
			h.sub.notOpened()
			if h.room.durable && h.hear.OnGap != nil && asked {
				h.hear.OnGap(Gap{h.room.id, m.Seq, m.Seq, GapUndecryptable})
			}
			return
		}
		if m.Data = data; asked {
			h.give(m)
		}
	})
}

func (h *Hearing) give(m Message) {
	h.heard.Add(1)
	h.handler(m)
}

// inTurn calls do after everything that came before. In an encrypted room it returns
// without waiting, unless openAhead calls are already in the queue.
func (h *Hearing) inTurn(ctx context.Context, do func()) {
	if h.turns == nil {
		do()
		return
	}
	select {
	case h.turns <- do:
	case <-ctx.Done():
	}
}

// opened decrypts a message whose key has to be requested first. In a durable room,
// the message waits until the keys can be fetched, however long that takes. If it were left
// out, a program that stores its position would never get it.
//
// In other rooms a message waits for liveWait at most. After that, no message waits
// for the same time again, so that a member who names unknown keys cannot block the
// messages of others.
func (h *Hearing) opened(ctx context.Context, m Message) (seal.Message, error) {
	began := time.Now()
	if began.Before(h.rest) {
		return seal.Message{}, errNoKey
	}
	existed, reported := h.backlog.existed(m.Time), bus.Code("")
	defer func() {
		if reported != "" && h.hear.OnStall != nil && ctx.Err() == nil {
			h.hear.OnStall(nil)
		}
	}()
	for n := 0; ; n++ {
		opened, err := h.ears.fetchAndDecrypt(ctx, m.Sender, m.Topic, m.Data, existed)
		refused := bus.CodeOf(err) != bus.Unavailable
		if !mayDecryptLater(err) || refused && (!h.room.durable || h.finishing()) {
			return opened, err
		}
		if waited := time.Since(began); !h.room.durable && waited > liveWait {
			h.rest = time.Now().Add(waited)
			return opened, err
		}
		if (n >= openTries || refused) && reported != bus.CodeOf(err) {
			reported = bus.CodeOf(err)
			why := errWaitsForKey(h.room.id, err)
			if h.room.conn.miss(h.room.id, why); h.hear.OnStall != nil {
				h.hear.OnStall(why)
			}
		}
		rounds := min(n, 6) // longer than askAgain, so that the next question is allowed
		if refused {
			rounds = n // the audit log records each refused request
		}
		if !rest(ctx, delay(rounds)) {
			return opened, err
		}
	}
}

// errWaitsForKey says why delivery has stalled, with the next command of the cause.
func errWaitsForKey(room bus.RoomID, why error) error {
	e := bus.E(bus.Unavailable, "messages of room %s wait for their key: %w", room, why)
	if cause := new(bus.Error); errors.As(why, &cause) {
		e.Hint = cause.Hint
	}
	return e
}

// finishing reports whether Finish was called.
func (h *Hearing) finishing() bool {
	select {
	case <-h.last:
		return true
	default:
		return false
	}
}

// parseFilter checks the syntax of Hear.Topic.
func parseFilter(s string) error {
	if s == "" || s == ">" {
		return nil
	}
	plain := strings.TrimSuffix(s, ".>")
	plain = strings.ReplaceAll(plain, "*", "x")
	if _, err := bus.ParseTopic(plain); err != nil {
		return err
	}
	for token := range strings.SplitSeq(s, ".") {
		if token != "*" && strings.ContainsRune(token, '*') {
			return bus.E(bus.Invalid, "in what selects topics, * is a token of its own")
		}
	}
	return nil
}

// TopicMatches reports whether the filter selects the topic. The filter has the syntax
// of Hear.Topic.
func TopicMatches(filter, topic string) bool {
	if filter == "" {
		return topic != replies && !strings.HasPrefix(topic, replies+".")
	}
	for {
		f, moreF, wide := strings.Cut(filter, ".")
		t, moreT, deep := strings.Cut(topic, ".")
		switch {
		case f == ">":
			return true
		case f != "*" && f != t:
			return false
		case !wide || !deep:
			return wide == deep
		}
		filter, topic = moreF, moreT
	}
}
