package client

import (
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
)

// After a denied topic, the other topics of the room are sent once and succeed, also in a batch with denied messages.
func TestDenialAffectsOnlyItsTopic(t *testing.T) {
	t.Parallel()
	var accepted atomic.Int64
	url, trust := scriptedServer(t, "Zm9vYmFyLTEyMw", func(say func(string), line string) bool {
		switch words := strings.Fields(line); {
		case line == "PING":
			say("PONG")
		case !strings.HasPrefix(line, "HPUB room."):
		case strings.HasSuffix(words[1], ".theirs"):
			say(fmt.Sprintf("-ERR 'Permissions Violation for Publish to %q'", words[1]))
		default:
			accepted.Add(1)
		}
		return true
	})
	c, err := Dial(t.Context(), DialConfig{URLs: []string{url}, TLS: trust, Identity: newIdentity(t)})
	requireNoError(t, err)
	defer c.Close()
	room := c.newRoom("ops", false, false)
	var mine, theirs []*PublishFuture
	for range 10 {
		theirs = append(theirs, room.PublishAsync(t.Context(), OutgoingMessage{Topic: "theirs"}))
		mine = append(mine, room.PublishAsync(t.Context(), OutgoingMessage{Topic: "mine"}))
	}
	for i := range mine {
		_, err := mine[i].Wait(t.Context())
		requireNoError(t, err)
		_, err = theirs[i].Wait(t.Context())
		requireError(t, err, bus.Forbidden, "may not write")
	}
	requireNoError(t, c.Publish(t.Context(), "ops", "mine", nil))
	if got := accepted.Load(); got != 11 {
		t.Errorf("the server has accepted %d messages, want 11", got)
	}
}

// A denial that had to be forgotten never turns into a success.
func TestDenialsAreBounded(t *testing.T) {
	t.Parallel()
	r := &publishDenials{changed: make(chan struct{})}
	for n := range maxDeniedSubjects + 1 {
		r.recordError(fmt.Errorf(`%w: Publish to "room.ops.U.%d"`, nats.ErrPermissionViolation, n))
	}
	if denied, err := r.awaitDeniedSubjects(t.Context(), new(nats.Conn), 0); len(denied) != 1 || !errors.Is(err, errDenialsForgotten) {
		t.Errorf("an earlier message: %d subjects, %v", len(denied), err)
	}
	if _, err := r.awaitDeniedSubjects(t.Context(), new(nats.Conn), r.overflows.Load()); err != nil {
		t.Errorf("a later message: %v", err)
	}
}
