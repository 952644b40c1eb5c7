package client

import (
	"slices"
	"testing"

	"unibus.internal/bus/internal/ordering"
)

// The client does not read messages from the API that the feed has already delivered.
// This holds if a tip was faster than its message, and if messages came during a read.
func TestBufferedMessagesAreNotFetched(t *testing.T) {
	var heard []uint64
	h := &RoomSubscription{room: &Room{conn: new(Conn)}, feed: newFeedBuffer()}
	a := &sequencer{sub: h, nextSeq: 5, highestSeq: 4, pending: map[uint64]Message{}}
	a.reorderer = ordering.NewReorderer(func(m Message) { heard = append(heard, m.Seq) })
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
	a.reorderer = ordering.NewReorderer(func(m Message) { heard = append(heard, m.Seq) })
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
