package client

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
)

func numberedMessage(session string, n, base uint64) Message {
	return Message{Header: nats.Header{bus.OrderHeader: {orderHeader{session, n, base}.encode()}}, Seq: n}
}

// Messages that were in flight at the same time are delivered in the order in which they were sent,
// and repeated ones only once. A missing message is waited for until its sender has given it up, or
// until reorderTimeout is over. If it arrives after that, it is delivered late.
func TestReordererRestoresSenderOrder(t *testing.T) {
	t0 := time.Unix(1e9, 0)
	type step struct {
		n, base uint64
		after   time.Duration
	}
	for name, c := range map[string]struct {
		steps      []step
		want       []uint64
		duplicates int
		late       int
	}{
		"in order":               {[]step{{1, 1, 0}, {2, 2, 0}, {3, 3, 0}}, []uint64{1, 2, 3}, 0, 0},
		"swapped":                {[]step{{2, 1, 0}, {1, 1, 0}, {3, 1, 0}}, []uint64{1, 2, 3}, 0, 0},
		"the last first":         {[]step{{4, 1, 0}, {3, 1, 0}, {2, 1, 0}, {1, 1, 0}}, []uint64{1, 2, 3, 4}, 0, 0},
		"repeated":               {[]step{{1, 1, 0}, {1, 1, 0}, {2, 1, 0}, {1, 1, 0}}, []uint64{1, 2}, 2, 0},
		"repeated while held":    {[]step{{2, 1, 0}, {2, 1, 0}, {1, 1, 0}}, []uint64{1, 2}, 1, 0},
		"given up":               {[]step{{3, 1, 0}, {4, 3, 0}}, []uint64{3, 4}, 0, 0},
		"given up and late":      {[]step{{1, 1, 0}, {3, 3, 0}, {2, 2, 0}}, []uint64{1, 3, 2}, 0, 1},
		"waited for in vain":     {[]step{{1, 1, 0}, {3, 2, 0}, {4, 2, reorderTimeout}, {5, 2, 0}}, []uint64{1, 3, 4, 5}, 0, 0},
		"one hole after another": {[]step{{2, 1, 0}, {4, 1, reorderTimeout - 1}, {1, 1, 0}, {3, 1, 2}}, []uint64{1, 2, 3, 4}, 0, 0},
		"each for itself": {
			[]step{{3, 1, 0}, {5, 1, reorderTimeout / 2}, {4, 1, reorderTimeout / 2}},
			[]uint64{3, 4, 5},
			0, 0,
		},
		"from the middle":       {[]step{{8, 7, 0}, {7, 7, 0}, {9, 9, 0}}, []uint64{7, 8, 9}, 0, 0},
		"a gap beyond counting": {[]step{{1, 1, 0}, {1 << 60, 1 << 60, 0}}, []uint64{1, 1 << 60}, 0, 0},
	} {
		var got []uint64
		stats := SubscriptionStats{}
		o, now := newReorderer(func(m Message) { got = append(got, m.Seq) }, &stats), t0
		for _, s := range c.steps {
			now = now.Add(s.after)
			o.expire(now)
			o.add(numberedMessage("s", s.n, s.base), now)
		}
		o.expire(now.Add(reorderTimeout))
		if !slices.Equal(got, c.want) || int(stats.Duplicates) != c.duplicates || int(stats.Late) != c.late {
			t.Errorf("%s: %v %+v, want %v", name, got, stats, c.want)
		}
	}
}

// After an older state of a room was restored, a new message can have the sequence number of
// one that is still held. Both are delivered.
func TestReordererAfterRestore(t *testing.T) {
	handed := 0
	o, now := newReorderer(func(Message) { handed++ }, &SubscriptionStats{}), time.Unix(1e9, 0)
	for _, session := range []string{"before", "after"} {
		o.add(numberedMessage(session, 7, 1), now)
	}
	if next := o.expire(now.Add(reorderTimeout)); handed != 2 || !next.IsZero() {
		t.Errorf("%d messages are delivered, and the next one at %s", handed, next)
	}
}

// Whatever a sender writes into the headers, the memory for that sender is bounded, and no message is
// held forever.
func TestReordererBoundsHostileSender(t *testing.T) {
	handed := 0
	stats := SubscriptionStats{}
	o, now := newReorderer(func(Message) { handed++ }, &stats), time.Unix(1e9, 0)
	const sent = 5_000
	r := rand.New(rand.NewPCG(1, 2))
	for i := range sent {
		n := r.Uint64N(1 << r.UintN(61))
		m := numberedMessage(fmt.Sprint(r.IntN(20)), n+1, r.Uint64N(n+1)+1)
		if i%97 == 0 {
			m.Header.Set(bus.OrderHeader, "x 1 2 3")
		}
		o.add(m, now)
		who := o.senders[bus.UserKey{}]
		if who == nil {
			continue
		}
		skipped, waiting := 0, len(o.held.sorted)
		for _, s := range who.sessions {
			skipped += len(s.skipped)
		}
		if len(who.sessions) > maxSessions || who.held > maxHeld || waiting > maxSessions*(2*maxHeld+1) ||
			skipped > maxSessions*maxSkipped {
			t.Fatalf("%d sessions, %d held, %d waiting, %d skipped", len(who.sessions), who.held, waiting, skipped)
		}
	}
	o.expire(now.Add(reorderTimeout))
	if handed+int(stats.Duplicates) != sent || o.senders[bus.UserKey{}].held != 0 {
		t.Errorf("%d handed on, %d dropped as known, of %d", handed, stats.Duplicates, sent)
	}
}

// The client does not read messages from the API that the feed has already delivered.
// This holds if a tip was faster than its message, and if messages came during a read.
func TestBufferedMessagesAreNotFetched(t *testing.T) {
	var heard []uint64
	h := &RoomSubscription{room: &Room{conn: new(Conn)}, feed: newFeedBuffer()}
	a := &sequencer{sub: h, nextSeq: 5, highestSeq: 4, pending: map[uint64]Message{}}
	a.reorderer = newReorderer(func(m Message) { heard = append(heard, m.Seq) }, &a.stats)
	for seq := uint64(5); seq <= 9; seq++ {
		h.feed.put(Message{Seq: seq})
	}
	h.feed.recordHighestSeq(8)
	if a.processBuffered(); a.hasMissing() || len(heard) != 5 {
		t.Errorf("of what has come, %v is heard; something is missing: %v", heard, a.hasMissing())
	}
	h.feed.put(Message{Seq: 12})
	h.feed.recordHighestSeq(14)
	if a.processBuffered(); !a.hasMissing() || a.nextSeq != 10 || a.highestSeq != 14 || len(a.pending) != 1 {
		t.Errorf("behind a gap: %+v", a)
	}
}

// The client skips deleted messages, even those that had already arrived, and delivers the messages
// after them.
func TestDeletedMessagesAreSkipped(t *testing.T) {
	var heard []uint64
	a := &sequencer{sub: &RoomSubscription{room: &Room{conn: new(Conn)}, feed: newFeedBuffer()}, nextSeq: 5, highestSeq: 9, pending: map[uint64]Message{}}
	a.reorderer = newReorderer(func(m Message) { heard = append(heard, m.Seq) }, &a.stats)
	for _, seq := range []uint64{6, 7, 8} {
		a.pending[seq] = Message{Seq: seq}
	}
	hidden := []uint64{3, 5, 6, 9, 11}
	if a.skipDeleted(&hidden); !slices.Equal(heard, []uint64{7, 8}) || a.nextSeq != 10 || a.stats.Hidden != 3 ||
		a.hasMissing() || !slices.Equal(hidden, []uint64{11}) {
		t.Errorf("heard %v, next %d, %v left, %+v", heard, a.nextSeq, hidden, a.stats)
	}
}

// The feed buffer is limited in count and size, but always accepts at least one message.
func TestFeedBufferLimits(t *testing.T) {
	b := newFeedBuffer()
	for seq := range uint64(maxBufferedMessages) {
		if !b.put(Message{Seq: seq}) {
			t.Fatalf("message %d has no place", seq)
		}
	}
	if b.put(Message{}) {
		t.Error("there is no limit for the number")
	}
	all, _ := b.takeAll()
	if b.put(Message{}) {
		t.Error("a message that is not released does not count")
	}
	for _, m := range all {
		b.release(m)
	}
	large := Message{Data: make([]byte, maxBufferedBytes+1)}
	if !b.put(large) || b.put(Message{Data: []byte("x")}) {
		t.Error("there is no limit for the size, or a large message has no place")
	}
	if b.release(large); !b.put(Message{Data: []byte("x")}) {
		t.Error("a released message still counts")
	}
}
