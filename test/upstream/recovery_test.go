package upstream

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// The check of the store holds a replica by a snapshot that the server cannot read. If such a replica voted, or the server
// removed that file, two nodes with the same wrong verdict would elect a third one that lacks confirmed messages.
func TestReplicaWithAnUnreadableSnapshotDoesNotVote(t *testing.T) {
	tier.Long(t)
	r := newDamagedRoom(t)
	var holds []string
	for i := range 2 {
		r.stop(i)
		holds = append(holds, filepath.Join(r.path(i, "SYS/_js_/S-*/snapshots"), "snap.9223372036854775807.9223372036854775807"))
		r.remove(i, "BUS/streams/ROOM", "SYS/_js_/S-*/msgs", "SYS/_js_/S-*/snapshots")
		if err := errors.Join(os.Mkdir(filepath.Dir(holds[i]), 0o700), os.WriteFile(holds[i], []byte("held\n"), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	r.stop(2)
	for i := range 3 {
		r.restart(i)
	}
	js := r.js(2)
	cluster.Hold(t, 25*time.Second, "no leader", func() error { // three elections fit into it
		if leader := r.leader(js); leader != "" {
			return errors.New(leader + " is elected by held replicas")
		}
		return nil
	})
	for i, hold := range holds {
		r.stop(i)
		if err := os.Remove(hold); err != nil {
			t.Fatal(err)
		}
		r.restart(i)
	}
	if counts := r.waitMessages(); counts[0] != r.stored {
		t.Errorf("the released replicas have %v of %d messages", counts, r.stored)
	}
}

// A consumer passes over a message with a wrong checksum, and only a reset brings it back. That is why membership rewinds
// consumers after damage (internal/rooms/queues/skips.go), and why it cannot rewind one that began with new messages.
func TestConsumerSkipsADamagedMessage(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	r := &damagedRoom{servers: start(t, 1, "")}
	js := r.js(0)
	s, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "ROOM", Subjects: []string{"room"}})
	for _, policy := range []jetstream.DeliverPolicy{jetstream.DeliverAllPolicy, jetstream.DeliverNewPolicy} {
		if err == nil {
			_, err = s.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: policy.String(), DeliverPolicy: policy})
		}
	}
	for _, text := range []string{"first", "second", "third"} {
		if err == nil {
			_, err = js.Publish(t.Context(), "room", []byte(text))
		}
	}
	if err != nil {
		t.Fatal(err)
	}
	r.stop(0)
	block := r.path(0, "BUS/streams/ROOM/msgs/1.blk")
	data, err := os.ReadFile(block)
	if err = errors.Join(err, os.WriteFile(block, bytes.Replace(data, []byte("second"), []byte("sekond"), 1), 0o600)); err != nil {
		t.Fatal(err)
	}
	r.restart(0)
	var all jetstream.Consumer
	cluster.WaitFor(t, time.Minute, "the consumer", func() (err error) {
		if s, err = r.js(0).Stream(t.Context(), "ROOM"); err == nil {
			all, err = s.Consumer(t.Context(), "all")
		}
		return err
	})
	wantNext := func(want string) {
		t.Helper()
		if m, err := all.Next(); err != nil || string(m.Data()) != want {
			t.Fatalf("the next message is not %q: %v", want, err)
		}
	}
	wantNext("first")
	wantNext("third")
	if _, err := s.ResetConsumerToSequence(t.Context(), "all", 1); err != nil {
		t.Fatal(err)
	}
	wantNext("first")
	if _, err := s.ResetConsumerToSequence(t.Context(), "new", 1); !errors.Is(err, jetstream.ErrConsumerInvalidReset) {
		t.Errorf("a consumer of new messages: %v; it could be rewound too", err)
	}
}
