package sso

import (
	"bytes"
	"context"
	"encoding/json"
	"os"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

const (
	publishViolation   = "Permissions Violation for Publish"
	subscribeViolation = "Permissions Violation for Subscription"
	authViolation      = "Authorization Violation"
)

// TestContext checks that the stock nats CLI works with only the files that `unibusctl
// user context` or `unibusctl join` wrote.
func TestContext(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := team.Start(t, cluster.Options{})
	alice, bob := w.AddUser("alice"), w.AddUser("bob")
	w.AddRoom("ops", alice, bus.RoomOptions{})
	w.AddRoom("dev", w.Admin, bus.RoomOptions{})
	w.Join("ops", bob, bus.Reader)
	s := team.NewNATSCLI(w)
	for _, p := range []*team.Person{alice, bob} {
		r := s.WriteContext("--direct", "user", "context", p.Name, "--identity", p.SeedFile(t))
		if r.Code != 0 || !strings.Contains(r.Stdout, "unibus-"+p.Name) {
			t.Fatalf("context of %s: exit %d: %s%s", p.Name, r.Code, r.Stdout, r.Stderr)
		}
	}

	t.Run("own room", func(t *testing.T) {
		checkDelivery(t, s, "unibus-bob", "room.ops.>", "unibus-alice", "room.ops."+alice.Key().NKey()+".greeting", "hello, room")
	})
	t.Run("outside", func(t *testing.T) {
		u := alice.Key().NKey()
		for _, subject := range []string{
			"room.dev." + u + ".x", "room.ops." + bob.Key().NKey() + ".x", "feed.ops." + u + ".x", "notice." + u + ".x",
			"_INBOX_" + bob.Key().NKey() + ".x", "$KV.UNIBUS_users.x", "$JS.API.STREAM.LIST", "unibus.ack.x.y", "x",
		} {
			s.WantDenied(publishViolation, "--context", "unibus-alice", "pub", subject, "x")
		}
		for _, subject := range []string{"room.dev.>", "room.*.>", ">", "_INBOX.>", "_INBOX_" + bob.Key().NKey() + ".>", "notice.>", "$SYS.>"} {
			s.WantDenied(subscribeViolation, "--context", "unibus-alice", "sub", subject, "--wait", "5s")
		}
		s.WantDenied(publishViolation, "--context", "unibus-bob", "pub", "room.ops."+bob.Key().NKey()+".x", "a reader does not speak")
		s.WantDenied("not found", "--context", "unibus-alice", "kv", "info", "UNIBUS_users") // the gateway knows only rooms
	})
	t.Run("selected", func(t *testing.T) {
		r := s.WriteContext("--direct", "user", "context", alice.Key().NKey(),
			"--identity", alice.SeedFile(t), "--name", "mine", "--select", "--json")
		var wrote struct {
			Context, File string
			Selected      bool
		}
		if err := json.Unmarshal([]byte(r.Stdout), &wrote); err != nil || r.Code != 0 || wrote.Context != "mine" || !wrote.Selected {
			t.Fatalf("exit %d: %s%s (%v)", r.Code, r.Stdout, r.Stderr, err)
		}
		if info, err := os.Stat(wrote.File); err != nil || info.Mode().Perm() != 0o600 {
			t.Errorf("%s: %v %v", wrote.File, info, err)
		}
		s.Must("pub", "room.ops."+alice.Key().NKey()+".x", "the selected context")
	})
	t.Run("not the own key", func(t *testing.T) {
		r := s.WriteContext("--direct", "user", "context", "alice", "--identity", bob.SeedFile(t), "--name", "stolen")
		if r.Code != 1 || !strings.Contains(r.Stderr, "not that of alice") {
			t.Errorf("exit %d: %s", r.Code, r.Stderr)
		}
		s.WantDenied("", "--context", "stolen", "pub", "x", "x")
	})
	t.Run("ops", func(t *testing.T) { checkOpsContext(t, s) })
	t.Run("sys", func(t *testing.T) {
		if r := s.WriteContext("user", "context", "sys"); r.Code != 0 {
			t.Fatalf("exit %d: %s", r.Code, r.Stderr)
		}
		out := s.Must("--context", "unibus-sys", "server", "list")
		for _, i := range w.Nodes() {
			if !strings.Contains(out, " "+w.Node(i)+" ") {
				t.Errorf("nats server list does not show %s:\n%s", w.Node(i), out)
			}
		}
		s.WantDenied(publishViolation, "--context", "unibus-alice", "--timeout", "5s", "server", "list")
	})
	t.Run("revoked", func(t *testing.T) {
		if r := w.CLI("--direct", "user", "revoke", "bob", "--yes"); r.Code != 0 {
			t.Fatalf("revoke: exit %d: %s", r.Code, r.Stderr)
		}
		s.WantDenied(authViolation, "--context", "unibus-bob", "sub", "room.ops.>", "--wait", "5s")
	})
	t.Run("join", func(t *testing.T) { checkJoin(t, w.In(t)) })
	t.Run("accounts", func(t *testing.T) { checkSSO(t, w.In(t)) })
}

// checkDelivery subscribes with one context, and publishes with another one until the message
// arrives. The output must show its subject and text.
func checkDelivery(t *testing.T, c *team.NATSCLI, reader, filter, writer, subject, text string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	var received bytes.Buffer
	sub := c.Command(ctx, "--context", reader, "sub", filter, "--count", "1")
	sub.Stdout, sub.Stderr = &received, &received
	if err := sub.Start(); err != nil {
		t.Fatal(err)
	}
	ended := make(chan error, 1)
	go func() { ended <- sub.Wait() }()
	for {
		c.Must("--context", writer, "pub", subject, text)
		select {
		case err := <-ended:
			if err != nil || !strings.Contains(received.String(), subject) || !strings.Contains(received.String(), text) {
				t.Errorf("nats sub: %v: %s", err, &received)
			}
			return
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// checkOpsContext uses the emergency context as the runbook does, while all auth services of
// the cluster are stopped.
func checkOpsContext(t *testing.T, c *team.NATSCLI) {
	for _, i := range c.World.Nodes() {
		c.World.Kill(i, cluster.Authcallout)
	}
	defer func() {
		for _, i := range c.World.Nodes() {
			c.World.StartNode(i, cluster.Authcallout)
		}
		c.World.WaitForLogin(c.World.Admin, c.World.Nodes()...)
	}()
	if r := c.WriteContext("user", "context", "ops"); r.Code != 0 {
		t.Fatalf("exit %d: %s", r.Code, r.Stderr)
	}
	buckets := c.Must("--context", "unibus-ops", "kv", "ls")
	for _, b := range []string{stream.Users, stream.RoomKeys, stream.Nonces, stream.Handles} {
		if !strings.Contains(buckets, b) {
			t.Errorf("nats kv ls does not show %s:\n%s", b, buckets)
		}
	}
	var info struct {
		Config struct {
			Replicas int `json:"num_replicas"`
		}
	}
	out := c.Run("--context", "unibus-ops", "stream", "info", stream.Name(stream.Users), "--json")
	if err := json.Unmarshal([]byte(out.Stdout), &info); err != nil || info.Config.Replicas != stream.Replicas {
		t.Errorf("nats stream info: exit %d, %d replicas (%v): %.300s%s", out.Code, info.Config.Replicas, err, out.Stdout, out.Stderr)
	}
	if r := c.Run("--context", "unibus-ops", "--timeout", "1s", "server", "list"); strings.Contains(r.Stdout, " n1 ") {
		t.Errorf("ops sees account SYS:\n%s", r.Stdout)
	}
}
