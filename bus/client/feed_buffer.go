package client

import (
	"encoding/json"
	"strconv"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus/wire/protocol"
)

// feedBuffer holds the messages that a RoomSubscription has received over NATS from a durable room but not yet
// delivered. It is safe for concurrent use.
type feedBuffer struct {
	ready chan struct{} // signaled after each put or recordHighestSeq

	mu         sync.Mutex
	queued     []Message
	count      int // messages that were put and not yet released; size is their total size
	size       int
	highestSeq uint64 // the highest sequence number that is known to exist
}

func newFeedBuffer() *feedBuffer { return &feedBuffer{ready: make(chan struct{}, 1)} }

// put adds a message to the buffer. It returns false if the buffer is full. An empty buffer accepts a message of any
// size.
func (b *feedBuffer) put(m Message) bool {
	b.mu.Lock()
	defer b.mu.Unlock()

	isFull := b.count >= maxBufferedMessages || b.size+len(m.Data) > maxBufferedBytes
	if isFull && b.count > 0 {
		return false
	}

	b.queued = append(b.queued, m)
	b.count++
	b.size += len(m.Data)
	notify(b.ready)
	return true
}

// recordHighestSeq records that the message with this sequence number exists.
func (b *feedBuffer) recordHighestSeq(seq uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.highestSeq = max(b.highestSeq, seq)
	notify(b.ready)
}

// takeAll removes and returns the buffered messages. Each still occupies buffer capacity until it is passed to release.
// highestSeq is the newest message that was reported to exist without being buffered since the last call, or 0.
func (b *feedBuffer) takeAll() (messages []Message, highestSeq uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()

	messages = b.queued
	highestSeq = b.highestSeq
	b.queued = nil
	b.highestSeq = 0
	return messages, highestSeq
}

// release frees the capacity of a message that takeAll has returned.
func (b *feedBuffer) release(m Message) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.count--
	b.size -= len(m.Data)
}

// handleFeedMessage handles a NATS message from a durable room's live feed: either a newly stored message, which it
// buffers, or an announcement of the newest sequence number. It never blocks. If the buffer is full, it keeps only the
// sequence number, and the message is fetched from the API later.
func (r *RoomSubscription) handleFeedMessage(m *nats.Msg) {
	if m.Subject == protocol.StreamHeadSubject(r.room.id) {
		var head protocol.StreamHead
		if json.Unmarshal(m.Data, &head) == nil {
			r.feed.recordHighestSeq(head.Seq)
			if head.Hidden != 0 && r.opts.OnHidden != nil { // a message was just deleted
				r.opts.OnHidden(head.Hidden)
			}
		}
		return
	}

	_, sender, topic, err := r.senders.ParseRoomSubject(m.Subject)
	seq, seqErr := strconv.ParseUint(m.Header.Get(protocol.SequenceHeader), 10, 64)
	storedAt, timeErr := time.Parse(time.RFC3339Nano, m.Header.Get(protocol.TimeHeader))
	if err != nil || seqErr != nil || timeErr != nil || seq == 0 {
		return // not a message that a node has stored
	}

	message := Message{Room: r.room.id, Sender: sender, Topic: topic, Data: m.Data, Header: m.Header, Seq: seq, Time: storedAt.UTC()}
	if !r.feed.put(message) {
		r.feed.recordHighestSeq(seq)
	}
	r.watermark.observe(storedAt) // lets decryption know that the message already existed by now
}
