package recorder

import (
	"bufio"
	"net"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/line"
)

// A room converted from plain to durable rejects publish streams: subscribers from before the conversion
// would not receive those messages.
func TestPublishStreamRejectsConvertedRoom(t *testing.T) {
	node, client := net.Pipe()
	defer line.ForceClose(client)
	busy := batch{flushing: true} // so that an accepted message waits
	r := &Recorder{rooms: map[bus.RoomID]*room{"born": {batch: busy}, "grown": {batch: busy, wasOncePlain: true}}}
	lines := newPublishStreams(r)
	o := &streamConn{out: line.NewOutbox(node, maxUnreadAckBytes), slots: make(chan struct{}, 2)}
	for n, id := range []bus.RoomID{"born", "grown"} {
		o.slots <- struct{}{}
		o.queuedWG.Add(1)
		lines.enqueue(&queuedMessage{conn: o, id: uint64(n)}, id)
	}
	if born, grown := len(r.rooms["born"].batch.waiting), len(r.rooms["grown"].batch.waiting); born != 1 || grown != 0 {
		t.Fatalf("%d and %d messages are accepted, want 1 and 0", born, grown)
	}
	_ = client.SetReadDeadline(time.Now().Add(time.Minute))
	frame, err := line.Read(bufio.NewReader(client), nil)
	if err != nil {
		t.Fatal(err)
	}
	if said, err := line.ReadAck(frame); err != nil || said.ID != 1 || said.Code != bus.Unavailable {
		// so the client falls back to NATS subjects
		t.Errorf("%+v, %v", said, err)
	}
}

// Waiting messages count against the memory limit with their whole frame, also without a payload.
func TestWholeFramesCountAgainstTheMemoryLimit(t *testing.T) {
	node, client := net.Pipe()
	defer line.ForceClose(client)
	const frame, fit = 64 << 10, maxPendingBytes / (64 << 10)
	busy := &room{batch: batch{flushing: true}} // so that an accepted message waits
	r := &Recorder{rooms: map[bus.RoomID]*room{"ops": busy}, metrics: newMetrics(prometheus.NewRegistry())}
	lines := newPublishStreams(r)
	o := &streamConn{out: line.NewOutbox(node, maxUnreadAckBytes), slots: make(chan struct{}, 2*fit)}
	for range fit + 10 {
		o.slots <- struct{}{}
		o.queuedWG.Add(1)
		lines.enqueue(&queuedMessage{conn: o, wireSize: frame}, "ops")
	}
	if got := len(busy.batch.waiting); got != fit {
		t.Errorf("%d frames of 64 KiB wait, want %d", got, fit)
	}
}
