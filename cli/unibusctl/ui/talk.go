package ui

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/alerts"
	"unibus.internal/cli/unibusctl/messaging"
	"unibus.internal/cli/unibusctl/term"
)

const (
	keptHeard = 500 // messages kept per room, at most
	keptBytes = 256 << 10
	mostText  = 16 << 10 // bytes of one message that the page shows; the command line shows all
	pageSize  = 60       // messages of a durable room in one request
	mostNews  = 50_000   // unread messages whose position is tracked
	mostPast  = 20_000   // stored messages read at startup, per room
	mostHear  = 6        // rooms that are subscribed at the same time
	askAgain  = 30 * time.Second
	askWithin = 12 * time.Second // enough for two nodes that time out and a third that answers
)

// Topics of the messages that the page sends. The text of a message with topicFile is
// the name of a file in the room.
const (
	topicText = "text"
	topicFile = "file"
)

// message is one message in the form that the page shows.
type message struct {
	N     uint64    `json:"n"`   // counts the messages received in the room; 0: this one is from the history
	Seq   uint64    `json:"seq"` // 0: the room is not durable
	At    time.Time `json:"at"`
	By    string    `json:"by"`   // nkey of the sender
	Name  string    `json:"name"` // handle of the sender, or the start of their nkey
	Mine  bool      `json:"mine"`
	Topic string    `json:"topic"`
	Text  string    `json:"text"`
	Size  int       `json:"size"`           // bytes of the whole message
	Whole bool      `json:"whole"`          // Text is the whole message
	Late  bool      `json:"late,omitempty"` // it was stored while this process had no connection

	Alerts []group `json:"alerts,omitempty"` // that the message reports
	Order  string  `json:"order,omitempty"`  // see bus.OrderHeader

	sender bus.UserKey
}

// place returns the read position of a message: its sequence in a durable room, and
// otherwise its Index.
func (m message) place() uint64 { return cmp.Or(m.Seq, m.N) }

// roomManager subscribes to all of the user's rooms, and caches their recent messages. It is safe for concurrent
// use.
type talk struct {
	server *server
	again  bell // wakes run, which then calls syncRooms
	told   bell // wakes processPending

	mu     sync.Mutex
	conn   *client.Conn // nil until the first connection
	status client.Status
	turned time.Time       // when the status has changed
	me     *bus.UserDetail // nil until the API has answered
	failed error           // error of the last request for me
	rooms  map[bus.RoomID]*room
	missed map[bus.RoomID]string // why messages were missed most recently
	broken map[bus.RoomID]error  // why the stored messages of a room that is not in rooms cannot be read
}

// room is the state of one subscribed room.
type room struct {
	*client.Room
	hearing *client.Hearing

	n      uint64    // number of messages received
	heard  []message // the newest messages
	size   int       // bytes of text in recent
	news   []uint64  // positions of the unread messages
	lost   int       // number of older unread messages, whose positions are not tracked
	read   uint64    // read position
	hidden []uint64  // sequence numbers of the messages deleted since the subscription
	called *call     // the latest notification; nil: none since the subscription

	newestAt time.Time // when the newest message that a page may have shown was stored

	people  map[bus.UserKey]bus.MemberInfo // present and former members
	asked   map[bus.UserKey]time.Time      // last member lookup for each unknown sender
	meeting sync.Mutex                     // guards lookedUpAt, and serialises lookups

	state  alerts.State
	judged uint64     // alertState includes all messages up to this sequence number
	fresh  []unjudged // messages not yet applied to alertState
}

// unread returns the number of messages that the user has not seen.
func (r *room) unread() int { return r.lost + len(r.news) }

func newTalk(s *server) *talk {
	return &talk{server: s, status: client.Disconnected, rooms: map[bus.RoomID]*room{}, missed: map[bus.RoomID]string{}, broken: map[bus.RoomID]error{}}
}

// run connects to the bus and stays subscribed to the user's rooms until ctx ends.
// It returns an error if the identity is permanently rejected.
func (t *talk) run(ctx context.Context, cfg client.DialConfig) error {
	ctx, end := context.WithCancelCause(ctx)
	cfg.OnStatus = func(s client.Status) {
		t.mu.Lock()
		t.status, t.turned = s, t.server.now()
		t.mu.Unlock()
		t.server.dataChanged.ring()
		t.again.ring()
		if s == client.Revoked {
			end(messaging.RevokedError())
		}
	}
	cfg.OnRooms = func([]bus.RoomGrant) { t.server.accessChanged.ring(); t.again.ring() }
	cfg.OnInvited = func(bus.RoomInvitation) { t.again.ring() }
	cfg.OnMissed = func(id bus.RoomID, why error) {
		if t.noteMissed(id, why); bus.CodeOf(why) == bus.Conflict {
			t.reopen(id)
		}
	}
	var dialling sync.WaitGroup
	defer dialling.Wait()
	defer end(nil)
	dialling.Go(func() { t.judge(ctx) })
	dialling.Go(func() {
		conn, err := client.Dial(ctx, cfg)
		if err != nil {
			end(err)
			return
		}
		t.mu.Lock()
		t.conn = conn
		t.mu.Unlock()
		t.again.ring()
		<-ctx.Done()
		conn.Close()
	})
	tick := time.NewTicker(askAgain)
	defer tick.Stop()
	for {
		rings := t.again.rings()
		if t.follow(ctx) {
			end(bus.E(bus.Unauthenticated, "the servers do not let you in any more").WithHint("ask an admin: unibusctl user show %s", t.server.API.Key()))
		}
		select {
		case <-rings:
		case <-tick.C:
		case <-ctx.Done():
			if why := new(bus.Error); errors.As(context.Cause(ctx), &why) {
				return why
			}
			return nil
		}
	}
}

// follow asks the API for the user and their rooms, and subscribes to new rooms. It
// returns true if both the API and the NATS servers refuse the user. This is the
// only sign of a revoked key for somebody who was not connected at that moment.
func (t *talk) follow(ctx context.Context) (out bool) {
	asking, cancel := context.WithTimeout(ctx, askWithin)
	me, err := t.server.API.Me(asking)
	cancel()
	t.mu.Lock()
	if t.failed = err; err == nil {
		t.me = &me
	}
	conn, refused := t.conn, t.status == client.Refused
	t.mu.Unlock()
	t.server.dataChanged.ring()
	if err != nil || conn == nil {
		return refused && bus.CodeOf(err) == bus.Unauthenticated
	}
	t.forget(me.Rooms)
	var all sync.WaitGroup
	defer all.Wait()
	free := make(chan struct{}, mostHear)
	for _, g := range me.Rooms {
		select {
		case free <- struct{}{}:
			all.Go(func() {
				t.hear(ctx, conn, g)
				<-free
			})
		case <-ctx.Done():
			return false
		}
	}
	return false
}

// forget unsubscribes from the rooms that are not in grants.
func (t *talk) forget(now []bus.RoomGrant) {
	var gone []*client.Hearing
	t.mu.Lock()
	for id, r := range t.rooms {
		if !slices.ContainsFunc(now, func(g bus.RoomGrant) bool { return g.Room == id }) {
			gone = append(gone, r.hearing)
			delete(t.rooms, id)
		}
	}
	maps.DeleteFunc(t.missed, func(id bus.RoomID, _ string) bool {
		return !slices.ContainsFunc(now, func(g bus.RoomGrant) bool { return g.Room == id })
	})
	t.mu.Unlock()
	for _, h := range gone {
		h.Unsubscribe()
	}
}

// hear subscribes to a room, unless it is subscribed already, and counts the unread
// messages. If it fails, the next syncRooms tries again.
func (t *talk) hear(ctx context.Context, conn *client.Conn, g bus.RoomGrant) {
	t.mu.Lock()
	_, heard := t.rooms[g.Room]
	t.mu.Unlock()
	if heard {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, askWithin)
	defer cancel()
	c, err := conn.Room(ctx, g.Room)
	if err != nil {
		return
	}
	r := &room{Room: c, people: map[bus.UserKey]bus.MemberInfo{bus.Nodes(): {Handle: bus.NodesHandle}}, asked: map[bus.UserKey]time.Time{}}
	hearing, err := c.Subscribe(ctx, client.Hear{OnHidden: func(seq uint64) { t.hide(r, seq) }}, func(m client.Message) { t.heard(r, m) })
	if err != nil {
		return
	}
	if c.Durable() { // after subscribing, so that no message falls between backlog and subscription
		if err = t.past(ctx, r); err != nil {
			hearing.Unsubscribe()
			t.mu.Lock()
			t.broken[g.Room] = err
			t.mu.Unlock()
			return
		}
	}
	t.mu.Lock()
	delete(t.broken, g.Room)
	r.hearing = hearing
	t.rooms[g.Room] = r // not earlier: a page could read the history before the subscription begins
	t.mu.Unlock()
	t.told.ring()
	t.server.dataChanged.ring()
}

// heard stores a message that was received.
func (t *talk) heard(r *room, m client.Message) {
	t.mu.Lock()
	defer t.server.dataChanged.ring()
	defer t.mu.Unlock()
	r.n++
	r.sawLocked(m.Time)
	shown := t.shown(m)
	shown.N, shown.Late = r.n, m.Seq > 0 && (t.status == client.Disconnected || m.Time.Before(t.turned))
	r.heard, r.size = append(r.heard, shown), r.size+len(shown.Text)
	for len(r.heard) > keptHeard || r.size > keptBytes && len(r.heard) > 1 {
		r.size -= len(r.heard[0].Text)
		r.heard[0] = message{} // frees the text: the array outlives the slice
		r.heard = r.heard[1:]
	}
	if !shown.Mine {
		if r.news = append(r.news, shown.place()); len(r.news) > mostNews {
			r.lost, r.news = r.lost+1, r.news[1:]
		}
	}
	names := !shown.Mine && t.me != nil && named(shown.Text, string(t.me.Handle))
	if names || r.Durable() && alerts.IsRelevant(m.Topic, r.people[m.Sender]) {
		r.fresh = append(r.fresh, unjudged{m, shown.place(), names})
		t.told.ring()
	}
}

// handleDeleted drops the text of a deleted message, and notifies the open tabs.
func (t *talk) hide(r *room, seq uint64) {
	t.mu.Lock()
	defer t.server.dataChanged.ring()
	defer t.mu.Unlock()
	r.hidden = append(r.hidden, seq)
	r.state.Remove(seq)
	if r.called != nil && r.called.Place == seq {
		r.called = nil
	}
	r.news = slices.DeleteFunc(r.news, func(n uint64) bool { return n == seq })
	for i, m := range r.heard {
		if m.Seq == seq {
			r.size -= len(m.Text)
			r.heard[i].Text, r.heard[i].Alerts = "", nil
		}
	}
}

// deletedSince returns the sequence numbers of the deleted messages, skipping the first n.
func (t *talk) hiddenSince(r *room, n int) []uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Clone(r.hidden[min(n, len(r.hidden)):])
}

// shown converts a message to the form that the page shows, without the name of the
// sender.
func (t *talk) shown(m client.Message) message {
	said, document := bus.SplitOriginal(m.Header.Get(bus.OriginalHeader), m.Data)
	s := message{
		Seq: m.Seq, At: m.Time, sender: m.Sender, By: m.Sender.NKey(), Mine: m.Sender == t.server.API.Key(),
		Topic: m.Topic, Size: len(said), Whole: len(said) <= mostText, Alerts: reported(m, said, document), Order: m.Header.Get(bus.OrderHeader),
	}
	if s.At.IsZero() {
		s.At = t.server.now()
	}
	text := said[:min(len(said), mostText)]
	if !s.Whole { // the cut may be within a character
		text = []byte(strings.ToValidUTF8(string(text), ""))
	}
	if utf8.Valid(text) {
		s.Text = term.Printable(string(text))
	} else {
		s.Whole = false
	}
	return s
}

// find returns a subscribed room. It returns NotFound if the user is not a member,
// and Unavailable if the room is not subscribed yet.
func (t *talk) find(id bus.RoomID) (*room, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if r := t.rooms[id]; r != nil {
		return r, nil
	}
	if t.me != nil && !slices.ContainsFunc(t.me.Rooms, func(g bus.RoomGrant) bool { return g.Room == id }) {
		return nil, bus.E(bus.NotFound, "you are in no room %s", id)
	}
	if why := new(bus.Error); errors.As(t.broken[id], &why) {
		e := bus.E(bus.Unavailable, "room %s cannot be heard yet: %w", id, why)
		e.Hint = why.Hint
		return nil, e
	}
	return nil, bus.E(bus.Unavailable, "room %s cannot be heard yet", id)
}

// await is like findRoom, but waits until a new room is subscribed, or ctx ends.
func (t *talk) await(ctx context.Context, id bus.RoomID) (*room, error) {
	for {
		rings := t.server.dataChanged.rings()
		r, err := t.find(id)
		if bus.CodeOf(err) != bus.Unavailable {
			return r, err
		}
		select {
		case <-rings:
		case <-ctx.Done():
			return nil, err
		}
	}
}

// settle waits up to five seconds until a room that the user has just joined is
// subscribed, so that the page can show it at once.
func (t *talk) settle(ctx context.Context, id bus.RoomID) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	again := time.NewTicker(500 * time.Millisecond)
	defer again.Stop()
	t.again.ring()
	for {
		rings := t.server.dataChanged.rings()
		if _, err := t.find(id); err == nil {
			return
		}
		select {
		case <-rings:
		case <-again.C:
			t.again.ring()
		case <-ctx.Done():
			return
		}
	}
}

// since returns the messages that were received after number n. gap is true if some of
// them are no longer kept. missed says why messages were missed most recently.
func (t *talk) since(r *room, n uint64) (heard []message, gap bool, missed string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	first := r.n - uint64(len(r.heard)) + 1
	gap = n+1 < first
	return append([]message{}, r.heard[min(max(n+1, first)-first, uint64(len(r.heard))):]...), gap, t.missed[r.ID()]
}

// history reads the messages of a durable room before a sequence, or the newest ones
// if before is 0. more is true if there may be older ones. Those of one sender are in the
// order in which they were sent.
func (t *talk) history(ctx context.Context, r *room, before uint64) (page []message, more bool, err error) {
	var found []client.Message
	if before == 0 {
		found, err = r.History(ctx, client.MessageQuery{Newest: true, Limit: pageSize})
		more = len(found) > 0 && found[0].Seq > 1
		if err == nil && len(found) == 0 { // perhaps the newest ones are all deleted
			var at time.Time
			if before, at, err = r.Place(ctx, client.FromNow()); !at.IsZero() { // not deleted but undecryptable, like all older ones
				before = 0
			}
		}
	}
	if err == nil && before != 0 {
		found, more, err = earlier(ctx, r.Room, before)
	}
	if err != nil {
		return nil, false, err
	}
	page = []message{}
	for _, m := range client.Ordered(found) {
		page = append(page, t.shown(m))
	}
	t.name(ctx, r, page)
	return page, more, nil
}

// loadAround reads the page of a durable room that starts after position-before. hasNewer is true if there may
// be newer messages.
func (t *talk) around(ctx context.Context, r *room, place, before uint64) (page []message, later bool, err error) {
	after := place - min(place, before)
	found, err := r.History(ctx, client.MessageQuery{After: after, Limit: pageSize})
	if err != nil {
		return nil, false, err
	}
	page = []message{}
	for _, m := range client.Ordered(found) {
		page = append(page, t.shown(m))
	}
	t.name(ctx, r, page)
	if n := len(found); n > 0 && n < pageSize { // a page also ends at a size, and lacks what cannot be decrypted
		found, err = r.History(ctx, client.MessageQuery{After: found[n-1].Seq, Limit: 1})
	}
	return page, len(found) > 0, err
}

// earlier reads the messages right before a sequence. Deleted and expired messages
// leave holes in the sequences, so it looks further back until it finds some.
func earlier(ctx context.Context, r *client.Room, before uint64) (found []client.Message, more bool, err error) {
	for back := uint64(pageSize); ; back *= 4 {
		after := max(before, back+1) - back - 1
		more = after > 0
		for at := after; ; {
			page, err := r.History(ctx, client.MessageQuery{After: at, Limit: pageSize})
			if err != nil {
				return nil, false, err
			}
			older := slices.IndexFunc(page, func(m client.Message) bool { return m.Seq >= before })
			if older >= 0 {
				page = page[:older]
			}
			if found = append(found, page...); len(found) > pageSize {
				found, more = found[len(found)-pageSize:], true
			}
			if older >= 0 || len(page) == 0 {
				break
			}
			at = page[len(page)-1].Seq
		}
		if len(found) > 0 || after == 0 {
			return found, more, nil
		}
	}
}

// name sets the names of the senders, also of those who have left the room.
func (t *talk) name(ctx context.Context, r *room, messages []message) {
	for _, m := range messages {
		t.know(ctx, r, m.sender)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	for i, m := range messages {
		r.sawLocked(m.At)
		messages[i].Name = cmp.Or(r.people[m.sender].Called(), m.By[:8]) // the handle is not known
	}
}

// resolveSender reloads the members if sender is unknown, at most every five seconds per sender. A limit per
// room would leave the second of two new members unnamed, and ignore their acknowledgements.
func (t *talk) know(ctx context.Context, r *room, sender bus.UserKey) {
	t.mu.Lock()
	_, known := r.people[sender]
	t.mu.Unlock()
	if known {
		return
	}
	r.meeting.Lock()
	defer r.meeting.Unlock()
	if t.server.now().Sub(r.asked[sender]) > 5*time.Second {
		t.meet(ctx, r)
		r.asked[sender] = t.server.now()
	}
}

// loadMembers fetches and caches the room's members.
func (t *talk) meet(ctx context.Context, r *room) {
	ctx, cancel := context.WithTimeout(ctx, askWithin)
	defer cancel()
	if members, err := t.server.API.Members(ctx, r.ID(), true); err == nil {
		t.call(r, members)
	}
}

// call stores who the members are.
func (t *talk) call(r *room, members []bus.MemberInfo) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, m := range members {
		r.people[m.SignPub] = m
	}
}

// readUpTo records that the user has read a room up to a position.
func (t *talk) readUpTo(r *room, place uint64) {
	t.mu.Lock()
	if place > r.read {
		if r.lost -= int(place - r.read); r.lost < 0 || len(r.news) > 0 && place >= slices.Min(r.news) { //nolint:gosec // no room has so many
			r.lost = 0
		}
		r.read = place
		r.news = slices.DeleteFunc(r.news, func(n uint64) bool { return n <= place })
	}
	at := r.newestAt
	t.mu.Unlock()
	if r.Durable() {
		t.server.places.moveAt(r.ID(), place, at)
	}
	t.server.dataChanged.ring()
}

// readState returns the number of messages received, the read cursor, and the position of the first unread
// message, or 0 if there is none.
func (t *talk) standing(r *room) (heard, read, news uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case r.lost > 0:
		news = r.read + 1
	case len(r.news) > 0:
		news = slices.Min(r.news) // positions are in sender order, not sorted
	}
	return r.n, r.read, news
}
