package upstream

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
)

// Two writes that expect the same state exclude each other only if they name the same
// filter. So every write of a user's record in unibus has one filter (internal/control/change/conditions.go):
// with another one, a write could undo a revoke.
func TestWritesExcludeEachOtherUnderOneFilter(t *testing.T) {
	t.Parallel()
	js, err := jetstream.New(start(t, 3, "").connect(t, 0, "bus"), jetstream.WithPublishAsyncTimeout(5*time.Second))
	if err != nil {
		t.Fatal(err)
	}
	createReplicatedStream(t, js, jetstream.StreamConfig{Name: "USERS", Subjects: []string{"users.*"}})
	both := func(one, other string) (stored int) {
		for range 20 {
			ack, err := js.Publish(t.Context(), "users.alice", nil)
			if err != nil {
				t.Fatal(err)
			}
			var sent []jetstream.PubAckFuture
			for _, filter := range []string{one, other} {
				f, err := js.PublishAsync("users.alice", nil, jetstream.WithExpectLastSequenceForSubject(ack.Sequence, filter))
				if err != nil {
					t.Fatal(err)
				}
				sent = append(sent, f)
			}
			for _, f := range sent {
				select {
				case <-f.Ok():
					stored++
				case err := <-f.Err():
					if !stream.IsConflict(err) {
						t.Fatalf("a lost race is no conflict: %v", err)
					}
				}
			}
		}
		return stored
	}
	for _, filter := range []string{"users.alice", "users.*"} {
		if stored := both(filter, filter); stored != 20 {
			t.Errorf("%d of 20 pairs under the filter %s are stored: unibus could lose a revoke", stored, filter)
		}
	}
	if stored := both("users.alice", "users.*"); stored == 20 {
		t.Log("writes under different filters exclude each other now: internal/control/change/conditions.go may choose the narrower one")
	}

	// Writes of memberships name the record that they follow as the id of their message. Of two
	// that follow the same one, the stream takes only one, whatever else they expect, and also
	// if its leader changes in between.
	publish := func(subject, id string, expects jetstream.PublishOpt) (stored func() bool) {
		f, err := js.PublishAsync(subject, nil, expects, jetstream.WithMsgID(id))
		if err != nil {
			t.Fatal(err)
		}
		return func() bool {
			select {
			case ack := <-f.Ok():
				return !ack.Duplicate
			case err := <-f.Err():
				if !stream.IsConflict(err) && !stream.IsDuplicateInFlight(err) {
					t.Fatalf("a lost race is no conflict: %v", err)
				}
				return false
			}
		}
	}
	last := uint64(0)
	for n := range 20 {
		ack, err := js.Publish(t.Context(), "users.carol", nil)
		if err != nil {
			t.Fatal(err)
		}
		id := fmt.Sprint("after ", ack.Sequence)
		one := publish("users.dan", id, jetstream.WithExpectLastSequencePerSubject(last))
		other := publish("users.carol",
			id, jetstream.WithExpectLastSequenceForSubject(ack.Sequence, []string{"users.carol", "users.*"}[n%2]))
		if !one() || other() {
			t.Fatal("two writes that follow the same record are both stored, or none: a user could be in too many rooms")
		}
		last = ack.Sequence + 1
		if n%10 > 0 {
			continue
		}
		s, err := js.Stream(t.Context(), "USERS")
		if err != nil {
			t.Fatal(err)
		}
		leader := s.CachedInfo().Cluster.Leader
		if _, err := js.Conn().Request("$JS.API.STREAM.LEADER.STEPDOWN.USERS", nil, 5*time.Second); err != nil {
			t.Fatal(err)
		}
		cluster.WaitReady(t, 30*time.Second, "another leader", func() error {
			if info, err := s.Info(t.Context()); err != nil || info.Cluster.Leader == "" || info.Cluster.Leader == leader {
				return errors.New("not yet")
			}
			return nil
		})
		if publish("users.carol", id, jetstream.WithExpectLastSequencePerSubject(ack.Sequence))() {
			t.Error("another leader takes a write that follows the same record")
		}
	}
}

// These are the error texts by which unibus tells faults apart. If one changes, revokes are never
// confirmed (KICK), or a full stream looks like one without a quorum.
func TestServerErrorTexts(t *testing.T) {
	t.Parallel()
	s := start(t, 1, "")
	nc, system := s.connect(t, 0, "bus"), s.connect(t, 0, "sys")
	if got := sys.Kick(t.Context(), system, nc.ConnectedServerId(), 4711); got != sys.Gone {
		t.Errorf("a connection that is gone counts as %s", got)
	}
	cid, err := nc.GetClientID()
	if err != nil {
		t.Fatal(err)
	}
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	_, err = js.CreateStream(t.Context(),
		jetstream.StreamConfig{Name: "SMALL", Subjects: []string{"small"}, MaxBytes: 100, Discard: jetstream.DiscardNew})
	if err != nil {
		t.Fatal(err)
	}
	if _, err = js.Publish(t.Context(), "small", make([]byte, 200)); !stream.IsFull(err) {
		t.Errorf("a full stream is not seen as one: %v", err)
	}
	_, err = js.Publish(t.Context(), "small", nil, jetstream.WithExpectLastSequence(math.MaxInt64))
	if last, known := stream.LastSequence(err); !known || last != 0 {
		t.Errorf("a refusal does not name the last sequence, and no empty room can be restored: %d, %v", last, err)
	}
	if got := sys.Kick(t.Context(), system, nc.ConnectedServerId(), cid); got != sys.Closed {
		t.Errorf("a kick answers %s", got)
	}
}

// The servers know a member by a hash of its name. `unibusctl cluster forget` relies on it,
// because after a restart they have lost the names of dead ones: without it, a dead node
// stays a member, and no revoke is ever proven again.
func TestMembersAreKnownByAHash(t *testing.T) {
	t.Parallel()
	s := start(t, 3, "")
	system := s.connect(t, 0, "sys")
	js, err := jetstream.New(s.connect(t, 0, "bus"))
	if err != nil {
		t.Fatal(err)
	}
	createReplicatedStream(t, js, jetstream.StreamConfig{Name: "ALL", Subjects: []string{"all"}}) // so there are three members
	if err := s.cmds[2].Process.Kill(); err != nil {
		t.Fatal(err)
	}
	cluster.WaitFor(t, 30*time.Second, "the dead member to be removed", func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		return sys.RemovePeer(ctx, system, "s2")
	})
}

// A deletion overwrites the bytes on every server that is there. `room delete-message` relies on it.
func TestDeletionOverwrites(t *testing.T) {
	t.Parallel()
	s := start(t, 3, "")
	js, err := jetstream.New(s.connect(t, 0, "bus"))
	if err != nil {
		t.Fatal(err)
	}
	room := createReplicatedStream(t, js, jetstream.StreamConfig{Name: "ROOM", Subjects: []string{"room"}})
	secret := []byte("correct horse battery staple")
	for _, text := range [][]byte{[]byte("before"), secret, []byte("after")} {
		if _, err := js.Publish(t.Context(), "room", text); err != nil {
			t.Fatal(err)
		}
	}
	holds := func() (n int) {
		_ = filepath.WalkDir(s.dir, func(path string, d fs.DirEntry, err error) error {
			if err == nil && !d.IsDir() && strings.Contains(path, filepath.Join("ROOM", "msgs")) {
				if data, err := os.ReadFile(path); err == nil && bytes.Contains(data, secret) {
					n++
				}
			}
			return nil
		})
		return n
	}
	cluster.WaitFor(t, 20*time.Second, "the message on three disks", func() error {
		if n := holds(); n != 3 {
			return fmt.Errorf("%d files have it", n)
		}
		return nil
	})
	if err := room.SecureDeleteMsg(t.Context(), 2); err != nil {
		t.Fatal(err)
	}
	cluster.WaitFor(t, 20*time.Second, "the message to be overwritten", func() error {
		if n := holds(); n != 0 {
			return fmt.Errorf("%d files have it", n)
		}
		return nil
	})
}

// The server does not tell connected clients that max_payload has become smaller, and the
// next large message closes their connection for good. So `config check` warns of a lower
// limit, and bus/client sizes messages by its own limit.
func TestALowerLimitClosesAClient(t *testing.T) {
	t.Parallel()
	s := start(t, 1, "max_payload: 4096\n")
	closed := make(chan error, 1)
	nc := s.connect(t, 0, "bus", nats.MaxReconnects(-1), nats.ClosedHandler(func(nc *nats.Conn) { closed <- nc.LastError() }))
	was, err := os.ReadFile(s.config(0))
	if err != nil {
		t.Fatal(err)
	}
	s.configure(t, 0, strings.Replace(string(was), "4096", "2048", 1))
	if err := s.cmds[0].Process.Signal(syscall.SIGHUP); err != nil {
		t.Fatal(err)
	}
	cluster.WaitReady(t, 10*time.Second, "the server to reload", func() error {
		log, err := os.ReadFile(filepath.Join(s.dir, "log0"))
		if err == nil && !bytes.Contains(log, []byte("Reloaded server configuration")) {
			err = errors.New("not yet")
		}
		return err
	})
	if nc.MaxPayload() != 4096 {
		t.Log("clients learn of the new limit now: the warning about a lower max_payload can go")
	}
	if err := nc.Publish("report", make([]byte, 3000)); err != nil {
		t.Fatal(err)
	}
	select {
	case err := <-closed:
		if err == nil || !strings.Contains(strings.ToLower(err.Error()), "maximum payload") {
			t.Errorf("closed because of %v", err)
		}
	case <-time.After(cluster.Patience):
		t.Log("the client stays connected now")
	}
}

// A push consumer of a deleted stream stops without an error. So a feed watches its own barriers
// (internal/control/lease/feed_watch.go), and does not rely on heartbeats.
func TestPushConsumerMissesStreamDeletion(t *testing.T) {
	t.Parallel()
	nc := start(t, 1, "").connect(t, 0, "bus")
	js, err := nc.JetStream()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := js.AddStream(&nats.StreamConfig{Name: "USERS", Subjects: []string{"users"}}); err != nil {
		t.Fatal(err)
	}
	sub, err := nc.SubscribeSync(nc.NewInbox())
	if err != nil {
		t.Fatal(err)
	}
	if _, err := js.AddConsumer("USERS",
		&nats.ConsumerConfig{DeliverSubject: sub.Subject, AckPolicy: nats.AckNonePolicy, Heartbeat: 200 * time.Millisecond}); err != nil {
		t.Fatal(err)
	}
	if m, err := sub.NextMsg(cluster.Patience); err != nil || m.Header.Get("Status") != "100" {
		t.Fatalf("no heartbeat: %v", err)
	}
	if err := js.DeleteStream("USERS"); err != nil {
		t.Fatal(err)
	}
	for {
		m, err := sub.NextMsg(time.Second)
		if errors.Is(err, nats.ErrTimeout) {
			return
		}
		if err != nil {
			t.Fatal(err)
		}
		if m.Header.Get("Status") != "100" {
			t.Logf("the server says %s %s now: a feed can learn of the end at once", m.Header.Get("Status"), m.Header.Get("Description"))
			return
		}
	}
}
