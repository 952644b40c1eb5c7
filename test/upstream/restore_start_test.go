package upstream

import (
	"bytes"
	"errors"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/room/history"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// A leader's response to a restore request can overtake its subscription to the chunk subject. That is too rare to provoke, so
// a client plays the leader here, on a server without JetStream. A room's restore must send its first chunk again.
func TestRoomRestoreWaitsForTheChunkSubscription(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	s := start(t, 1, "jetstream: disabled\naccounts { SYS {}, BUS { users: [ { user: bus, password: bus } ] } }\n")
	leader, nc := s.connect(t, 0, "bus"), s.connect(t, 0, "bus")
	_, err := leader.Subscribe("$JS.API.STREAM.RESTORE.*", func(m *nats.Msg) { _ = m.Respond([]byte(`{"deliver_subject":"chunks"}`)) })
	if err := errors.Join(err, leader.Flush()); err != nil {
		t.Fatal(err)
	}

	restore, err := history.BeginRestore(t.Context(), nc, "ops", bus.Retention{}, stream.Extent{FirstSeq: 1}, stream.NewestLevel)
	if err != nil {
		t.Fatal(err)
	}
	defer restore.Abandon()

	// While nothing is written, the restore sends the start of its archive, and later padding.
	cluster.WaitFor(t, 10*time.Second, "a chunk to find no responder", func() error {
		if nc.Stats().InMsgs < 2 {
			return errors.New("only the restore request has a response")
		}
		return nil
	})
	chunks, err := leader.SubscribeSync("chunks")
	if err != nil {
		t.Fatal(err)
	}
	m, err := chunks.NextMsg(cluster.Patience)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Contains(m.Data, []byte("S2sTwO")) { // the identifier with which an S2 stream begins
		t.Errorf("the leader's first chunk isn't the start of the archive: %q", m.Data)
	}
	if err := m.Respond(nil); err != nil {
		t.Fatal(err)
	}
}
