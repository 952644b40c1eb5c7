package upstream

import (
	"encoding/json"
	"errors"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// A paused consumer expires all the same, and an update can shorten its threshold. So a restore lengthens the threshold, and sets it back
// at its end (streamio/thresholds.go). Otherwise a restored consumer would expire too early, or never.
func TestPausedConsumerExpires(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	js, err := jetstream.New(start(t, 3, "").connect(t, 0, "bus"))
	if err != nil {
		t.Fatal(err)
	}
	orders := createReplicatedStream(t, js, jetstream.StreamConfig{Name: "ORDERS"})
	config := jetstream.ConsumerConfig{Durable: "brief", PauseUntil: new(time.Now().Add(time.Hour))}
	for _, config.InactiveThreshold = range []time.Duration{time.Hour, time.Second} {
		if _, err := orders.CreateOrUpdateConsumer(t.Context(), config); err != nil {
			t.Fatal(err)
		}
	}
	cluster.WaitFor(t, time.Minute, "the consumer to expire", func() error {
		if _, err := orders.Consumer(t.Context(), config.Durable); !errors.Is(err, jetstream.ErrConsumerNotFound) {
			return errors.Join(errors.New("it is still there"), err)
		}
		return nil
	})
}

// A stream tells how far it has read a source, also when those messages are gone. A backup saves that position (streamio/sources.go).
// Without it, a restored queue would get its finished jobs again.
func TestEmptiedStreamTellsThePositionOfItsSource(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	js, err := jetstream.New(start(t, 3, "").connect(t, 0, "bus"))
	if err != nil {
		t.Fatal(err)
	}
	createReplicatedStream(t, js, jetstream.StreamConfig{Name: "ORDERS", FirstSeq: 7})
	if _, err := js.Publish(t.Context(), "ORDERS", nil); err != nil {
		t.Fatal(err)
	}
	jobs := createReplicatedStream(t, js, jetstream.StreamConfig{Name: "JOBS", Sources: []*jetstream.StreamSource{{Name: "ORDERS"}}})
	cluster.WaitFor(t, time.Minute, "the job to arrive and be deleted", func() error { return jobs.DeleteMsg(t.Context(), 1) })
	m, err := js.Conn().Request("$JS.API.STREAM.INFO.JOBS", nil, cluster.Patience)
	if err != nil {
		t.Fatal(err)
	}
	var info struct {
		State   struct{ Messages int }
		Sources []struct{ Seq int }
	}
	if err := json.Unmarshal(m.Data, &info); err != nil || info.State.Messages != 0 || len(info.Sources) != 1 || info.Sources[0].Seq != 7 {
		t.Errorf("%s: %v", m.Data, err)
	}
}
