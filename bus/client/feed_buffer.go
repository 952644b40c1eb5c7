package client

import (
	"encoding/json"
	"strconv"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
)

// feedBuffer holds the messages that a RoomSubscription has received over NATS from a durable room but not yet
// delivered. It is safe for concurrent use.
type feedBuffer struct {
	ready chan struct{} // signaled after each put or recordHead

	mu         sync.Mutex
	waiting    []Message
	messages   int // number of all messages that were put and not released; bytes is their size
	bytes      int
	highestSeq uint64 // the highest sequence number that is known to exist
}

func newFeedBuffer() *feedBuffer { return &feedBuffer{ready: make(chan struct{}, 1)} }

// put adds a message to the buffer. It returns false if the buffer is full.
func (b *feedBuffer) put(m Message) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	isFull := b.messages >= maxBufferedMessages || b.bytes+len(m.Data) > maxBufferedBytes
	if isFull && b.messages > 0 {
		return false
	}
	b.waiting = append(b.waiting, m)
	b.messages++
	b.bytes += len(m.Data)
	notify(b.ready)
	return true
}

// recordHead records that the message with this sequence number exists.
func (b *feedBuffer) recordHead(seq uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.highestSeq = max(b.highestSeq, seq)
	notify(b.ready)
}

// takeAll removes and returns the buffered messages. Each still occupies buffer capacity until it is passed to release.
// known is the highest sequence number passed to recordHead since the last call.
func (b *feedBuffer) takeAll() (waiting []Message, known uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	waiting = b.waiting
	known = b.highestSeq
	b.waiting = nil
	b.highestSeq = 0
	return waiting, known
}

func (b *feedBuffer) release(m Message) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.messages--
	b.bytes -= len(m.Data)
}

// handleFeedMessage handles a NATS message from a durable room's live feed: either a newly stored message, which it
// buffers, or an announcement of the newest sequence number. It never blocks. If the buffer is full, it keeps only the
// sequence number, and the message is fetched from the API later.
func (r *RoomSubscription) handleFeedMessage(m *nats.Msg) {
	if m.Subject == bus.StreamHeadSubject(r.room.id) {
		var head bus.StreamHead
		if json.Unmarshal(m.Data, &head) == nil {
			r.feed.recordHead(head.Seq)
			if head.Hidden != 0 && r.opts.OnHidden != nil {
				r.opts.OnHidden(head.Hidden)
			}
		}
		return
	}
	_, sender, topic, err := r.senders.ParseRoomSubject(m.Subject)
	seq, seqErr := strconv.ParseUint(m.Header.Get(bus.SequenceHeader), 10, 64)
	at, timeErr := time.Parse(time.RFC3339Nano, m.Header.Get(bus.TimeHeader))
	if err != nil || seqErr != nil || timeErr != nil || seq == 0 {
		return // not a message that a recorder has stored
	}
	out := Message{Room: r.room.id, Sender: sender, Topic: topic, Data: m.Data, Header: m.Header, Seq: seq, Time: at.UTC()}
	if !r.feed.put(out) {
		r.feed.recordHead(seq)
	}
	r.watermark.observe(at)
}
