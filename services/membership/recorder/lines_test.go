package recorder

import (
	"bufio"
	"net"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus"
	"unibus.internal/bus/line"
)

// A room that was plain once takes nothing over a line, whatever the client: programs from
// before would not hear it.
func TestNoLineIntoARoomThatWasPlain(t *testing.T) {
	node, client := net.Pipe()
	defer line.Shut(client)
	busy := group{leaving: true} // so that an accepted message waits
	r := &Recorder{rooms: map[bus.RoomID]*room{"born": {group: busy}, "grown": {group: busy, grown: true}}}
	lines, o := newLines(r), &open{out: line.NewOutbox(node, unreadAnswers), places: make(chan struct{}, 2)}
	for n, id := range []bus.RoomID{"born", "grown"} {
		o.places <- struct{}{}
		o.waiting.Add(1)
		lines.take(&queued{from: o, id: uint64(n)}, id)
	}
	if born, grown := len(r.rooms["born"].group.waiting), len(r.rooms["grown"].group.waiting); born != 1 || grown != 0 {
		t.Fatalf("%d and %d messages are accepted, want 1 and 0", born, grown)
	}
	_ = client.SetReadDeadline(time.Now().Add(time.Minute))
	frame, err := line.Read(bufio.NewReader(client), nil)
	if err != nil {
		t.Fatal(err)
	}
	if said, err := line.ReadAnswer(frame); err != nil || said.ID != 1 || said.Code != bus.Unavailable { // so the client takes the subjects
		t.Errorf("%+v, %v", said, err)
	}
}

// Waiting messages count against the memory limit with their whole frame, also without a payload.
func TestWholeFramesCountAgainstTheMemoryLimit(t *testing.T) {
	node, client := net.Pipe()
	defer line.Shut(client)
	const frame, fit = 64 << 10, allBytes / (64 << 10)
	busy := &room{group: group{leaving: true}} // so that an accepted message waits
	r := &Recorder{rooms: map[bus.RoomID]*room{"ops": busy}, metrics: newMetrics(prometheus.NewRegistry())}
	lines, o := newLines(r), &open{out: line.NewOutbox(node, unreadAnswers), places: make(chan struct{}, 2*fit)}
	for range fit + 10 {
		o.places <- struct{}{}
		o.waiting.Add(1)
		lines.take(&queued{from: o, Speech: Speech{received: frame}}, "ops")
	}
	if got := len(busy.group.waiting); got != fit {
		t.Errorf("%d frames of 64 KiB wait, want %d", got, fit)
	}
}
