package upstream

import (
	"testing"

	"github.com/nats-io/nats.go/jetstream"
)

// An update can remove a stream's first_seq, and its messages keep their sequences. If this fails, a repair of a full audit stream
// fails or looks like tampering (internal/control/rescue).
func TestFirstSequenceCanBeCleared(t *testing.T) {
	t.Parallel()
	s := start(t, 3, "")
	js, ctx := s.js(0), t.Context()
	config := createReplicatedStream(t, js, jetstream.StreamConfig{Name: "LOG", FirstSeq: 100}).CachedInfo().Config
	if _, err := js.Publish(ctx, "LOG", nil); err != nil {
		t.Fatal(err)
	}

	config.FirstSeq = 0
	updated, err := js.UpdateStream(ctx, config)
	if err != nil {
		t.Fatal(err)
	}
	if info := updated.CachedInfo(); info.Config.FirstSeq != 0 || info.State.FirstSeq != 100 || info.State.LastSeq != 100 {
		t.Errorf("first_seq is %d, and the state %+v", info.Config.FirstSeq, info.State)
	}
}
