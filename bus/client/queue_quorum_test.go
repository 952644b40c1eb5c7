package client

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"
)

// A queue's leader responds to every Nak. That counts only if it hears from a follower afterwards, and is still the leader.
func TestNakNeedsQuorum(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		leaderSince string
		lastHeard   time.Duration
		isConfirmed bool
	}{
		"a healthy queue":  {"09:00:00", time.Nanosecond, true},
		"silent followers": {"09:00:00", time.Hour, false},
		"no follower ever": {"09:00:00", 0, false},
		"a new leader":     {"10:00:00", time.Nanosecond, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var inboxes inboxes
			url, trust := scriptedServer(t, "Zm9vYmFyLTEyMw", func(say func(string), line string) bool {
				switch {
				case line == "PING":
					say("PONG")
				case strings.HasPrefix(line, "SUB "):
					inboxes.add(line)
				case strings.Contains(line, ".CONSUMER.INFO."):
					inboxes.answer(say, line, fmt.Sprintf(`{"ts":"2026-12-17T10:00:00Z","cluster":{"leader":"n1",`+
						`"leader_since":"2026-12-17T%sZ","replicas":[{"name":"n2","active":%d}]}}`, c.leaderSince, c.lastHeard))
				}
				return true
			})
			conn, err := Dial(t.Context(), DialConfig{URLs: []string{url}, TLS: trust, Identity: newIdentity(t)})
			if err != nil {
				t.Fatal(err)
			}
			defer conn.Close()

			timeout := 300 * time.Millisecond
			if c.isConfirmed {
				timeout = time.Minute
			}
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			queue := &Queue{room: &Room{conn: conn, id: "builds"}, name: "work"}
			err = queue.sendResult(ctx, "ack", result{kind: resultNak}, func() error { return nil })
			if (err == nil) != c.isConfirmed {
				t.Errorf("the Nak returns %v", err)
			}
		})
	}
}
