package upstream

import (
	"errors"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
)

// A client that never received a message can terminate it, knowing only its stream sequence. The server also confirms this for
// a message that is already done. If this fails, consumer skip does nothing, or skips the wrong messages.
func TestTerminateByStreamSequence(t *testing.T) {
	t.Parallel()
	nc := start(t, 1, "feature_flags { js_ack_fc_v2: false }\n").connect(t, 0, "bus")
	js, _ := jetstream.New(nc)
	_, streamErr := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "S", Subjects: []string{"s"}})
	consumer, consumerErr := js.CreateConsumer(t.Context(), "S", jetstream.ConsumerConfig{Durable: "jobs", AckWait: time.Hour})
	if err := errors.Join(streamErr, consumerErr); err != nil {
		t.Fatal(err)
	}
	for range 3 {
		_, publishErr := js.Publish(t.Context(), "s", nil)
		_, pullErr := consumer.Next()
		if err := errors.Join(publishErr, pullErr); err != nil {
			t.Fatal(err)
		}
	}
	for _, step := range []struct {
		seq     string
		unacked int
		floor   uint64
	}{{"2", 2, 0}, {"2", 2, 0}, {"1", 1, 2}} {
		_, ackErr := nc.Request("$JS.ACK.S.jobs.1."+step.seq+".0.0.0", []byte("+TERM skipped"), cluster.Patience)
		info, infoErr := consumer.Info(t.Context())
		if err := errors.Join(ackErr, infoErr); err != nil || info.NumAckPending != step.unacked || info.AckFloor.Stream != step.floor {
			t.Fatalf("after terminating %s: %+v, %v", step.seq, info, err)
		}
	}
}
