package nodes

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// checkMisconfiguredBuckets gives a live stream a setting that would silently break a promise.
// /healthz and `cluster check` must name the stream and the field, and the node must
// leave service until the stream is correct again.
func checkMisconfiguredBuckets(t *testing.T, c *cluster.Cluster) {
	js, err := jetstream.New(c.Ops())
	if err != nil {
		t.Fatal(err)
	}
	for _, planted := range []struct {
		stream, field string
		change        func(*jetstream.StreamConfig)
	}{
		{stream.Name(stream.RoomKeys), "num_replicas = 1", func(s *jetstream.StreamConfig) { s.Replicas = 1 }},
		{stream.Name(stream.Handles), "allow_rollup_hdrs = true", func(s *jetstream.StreamConfig) { s.AllowRollup, s.DenyPurge = true, false }},
		{stream.Name(stream.Invites), "allow_direct = true", func(s *jetstream.StreamConfig) { s.AllowDirect = true }},
	} {
		t.Run(planted.field, func(t *testing.T) {
			if err := js.DeleteStream(t.Context(), planted.stream); err != nil {
				t.Fatal(err)
			}
			var good, bad jetstream.StreamConfig
			for _, s := range stream.Definitions() {
				if s.Name == planted.stream {
					good, bad = s, s
				}
			}
			planted.change(&bad)
			if _, err := js.CreateStream(t.Context(), bad); err != nil {
				t.Fatal(err)
			}
			cluster.WaitFor(t, 10*time.Second, "healthz to name it", func() error {
				h, err := c.Healthz(t.Context(), 1)
				if err != nil || h.Code != 503 || !strings.Contains(h.Error, planted.field) || !strings.Contains(h.Error, planted.stream) {
					return fmt.Errorf("%d %q %w", h.Code, h.Error, err)
				}
				return nil
			})
			r := c.CLI("--direct", "cluster", "check")
			if r.Code != 2 || strings.Count(r.Stdout, "\n") != 1 || !strings.HasPrefix(r.Stdout, "CRITICAL: ") {
				t.Errorf("cluster check: exit %d, %q %q", r.Code, r.Stdout, r.Stderr)
			}
			if err := js.DeleteStream(t.Context(), planted.stream); err != nil {
				t.Fatal(err)
			}
			if _, err := js.CreateStream(t.Context(), good); err != nil {
				t.Fatal(err)
			}
			c.WaitHealthy(20 * time.Second)
		})
	}
	// All streams are right again. This cluster runs without auth services.
	if r := c.CLI("--direct", "cluster", "check"); r.Code != 2 ||
		!strings.HasPrefix(r.Stdout, "CRITICAL: no auth service works") {
		t.Errorf("cluster check at the end: exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
}

// checkLostBucket deletes the stream of the users. Every node must name the loss and the repair, and
// no start of a service may replace the stream by an empty one. After the repair no node may
// serve before there are users.
func checkLostBucket(t *testing.T, c *cluster.Cluster) {
	if err := stream.Delete(t.Context(), c.Ops(), stream.Name(stream.Users)); err != nil {
		t.Fatal(err)
	}
	wantText := func(i int, words string) {
		t.Helper()
		cluster.WaitFor(t, 30*time.Second, fmt.Sprintf("n%d to say %q", i, words), func() error {
			h, err := c.Healthz(t.Context(), i)
			if err != nil || h.Code != 503 || !strings.Contains(h.Error, words) {
				return fmt.Errorf("%d %q %w", h.Code, h.Error, err)
			}
			return nil
		})
	}
	run := func(code int, words string, args ...string) {
		t.Helper()
		if r := c.CLI(args...); r.Code != code || !strings.Contains(r.Stdout+r.Stderr, words) || strings.Contains(r.Stderr, "no quorum") {
			t.Errorf("unibusctl %s: exit %d, want %d and %q:\n%s%s", strings.Join(args, " "), r.Code, code, words, r.Stdout, r.Stderr)
		}
	}
	const repair = "unibusctl --direct cluster repair"
	c.Term(2, cluster.Membership)
	c.StartNode(2, cluster.Membership)
	wantText(1, repair)
	wantText(2, "stream KV_UNIBUS_users does not exist any more: "+repair)
	run(3, repair, "cluster", "status")
	run(3, repair, "--direct", "user", "list")
	run(0, "missing", "--direct", "cluster", "repair", "users", "--dry-run")
	team.SetStreamMaxBytes(t, c.Ops(), stream.Name(stream.RoomKeys), 900<<20) // less space is left than the users bucket had
	run(0, "restore FILE --merge", "--direct", "cluster", "repair", "users", "--empty", "--yes")
	wantText(1, "all users are lost")
	run(0, "root", "--direct", "bootstrap", "--handle", "root", "--sign-pub", team.NewPerson(t, "root").Key().NKey())
	c.WaitHealthy(30 * time.Second)
}
