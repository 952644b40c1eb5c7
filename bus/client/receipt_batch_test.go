package client

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"unibus.internal/bus"
)

// Messages that are confirmed together keep their own results: none succeeds before the server has answered a later ping, the
// end of one context fails no other message, and each message to a denied room is reported.
func TestBatchedReceiptsKeepTheirResults(t *testing.T) {
	t.Parallel()
	var sent, taken atomic.Int64
	answer := make(chan struct{})
	url, trust := scriptedServer(t, "Zm9vYmFyLTEyMw", func(say func(string), line string) bool {
		switch {
		case strings.HasPrefix(line, "HPUB room.quiet."):
			say(fmt.Sprintf("-ERR 'Permissions Violation for Publish to %q'", strings.Fields(line)[1]))
		case strings.HasPrefix(line, "HPUB "):
			sent.Add(1)
		case line == "PING":
			if sent.Load() > 0 {
				select {
				case <-answer:
				case <-t.Context().Done():
				}
			}
			taken.Store(sent.Load())
			say("PONG")
		}
		return true
	})
	c, err := Dial(t.Context(), DialConfig{URLs: []string{url}, TLS: trust, Identity: newIdentity(t)})
	requireNoError(t, err)
	defer c.Close()
	ops, quiet := c.newRoom("ops", false, false), c.newRoom("quiet", false, false)
	short, cancel := context.WithCancel(t.Context())
	defer cancel()
	var kept, cancelled, denied []*PublishFuture
	for range 5 {
		for range 4 {
			kept = append(kept, ops.PublishAsync(t.Context(), OutgoingMessage{Topic: "x"}))
			denied = append(denied, quiet.PublishAsync(t.Context(), OutgoingMessage{Topic: "x"}))
		}
		cancelled = append(cancelled, ops.PublishAsync(short, OutgoingMessage{Topic: "x"}))
	}
	cancel()
	for _, s := range cancelled {
		_, err := s.Wait(t.Context())
		requireError(t, err, bus.Unavailable, "may or may not have received")
	}
	close(answer)
	for i, s := range kept {
		if _, err := s.Wait(t.Context()); err != nil || taken.Load() <= int64(i) {
			t.Errorf("message %d: %v, and the server has %d", i+1, err, taken.Load())
		}
	}
	for _, s := range denied {
		_, err := s.Wait(t.Context())
		requireError(t, err, bus.Forbidden, "may not write")
	}
	if len(ops.window)+len(quiet.window) != 0 || !c.publishMu.TryLock() {
		t.Fatal("finished messages keep their slots, or keep the connection from moving")
	}
	c.publishMu.Unlock()
}
