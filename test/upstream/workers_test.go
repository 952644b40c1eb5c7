package upstream

import (
	"errors"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
)

// A worker relies on three things to decide whether a job is still its own: the server confirms a report of progress,
// each redelivery counts in the consumer's sequence, and the ack of an earlier delivery finishes the job. If this
// fails, workers withhold results or repeat jobs.
func TestResultsOfEarlierDeliveries(t *testing.T) {
	nc := start(t, 1, "").connect(t, 0, "bus")
	js, _ := jetstream.New(nc)
	_, streamErr := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "S", Subjects: []string{"s"}})
	_, publishErr := js.Publish(t.Context(), "s", nil)
	consumer, consumerErr := js.CreateConsumer(t.Context(), "S", jetstream.ConsumerConfig{Durable: "jobs", AckWait: time.Hour})
	first, pullErr := nc.Request("$JS.API.CONSUMER.MSG.NEXT.S.jobs", nil, cluster.Patience)
	if err := errors.Join(streamErr, publishErr, consumerErr, pullErr); err != nil {
		t.Fatal(err)
	}
	report := func(body string) {
		t.Helper()
		if _, err := nc.Request(first.Reply, []byte(body), cluster.Patience); err != nil {
			t.Fatalf("%s is not confirmed: %v", body, err)
		}
	}
	want := func(when string, deliveries uint64, pending int) {
		t.Helper()
		if info, err := consumer.Info(t.Context()); err != nil || info.Delivered.Consumer != deliveries || info.NumAckPending != pending {
			t.Fatalf("%s: %+v, %v", when, info, err)
		}
	}
	report("+WPI")
	want("after a report of progress", 1, 1)
	report("-NAK")
	if _, err := nc.Request("$JS.API.CONSUMER.MSG.NEXT.S.jobs", nil, cluster.Patience); err != nil {
		t.Fatal(err)
	}
	want("after a redelivery", 2, 1)
	report("+ACK")
	want("after the ack of the first delivery", 2, 0)
}

// A report of progress moves the time of the last delivery, and a nak from anybody ends a delay. If this fails, a slow worker counts as
// stalled (appwatch), or queue retry cannot run a delayed job now.
func TestProgressAndTheEndOfADelay(t *testing.T) {
	t.Parallel()
	nc := start(t, 1, "").connect(t, 0, "bus")
	js, _ := jetstream.New(nc)
	_, streamErr := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "S", Subjects: []string{"s"}})
	_, publishErr := js.Publish(t.Context(), "s", nil)
	consumer, consumerErr := js.CreateConsumer(t.Context(), "S", jetstream.ConsumerConfig{Durable: "jobs", AckWait: time.Hour})
	first, pullErr := nc.Request("$JS.API.CONSUMER.MSG.NEXT.S.jobs", nil, cluster.Patience)
	if err := errors.Join(streamErr, publishErr, consumerErr, pullErr); err != nil {
		t.Fatal(err)
	}
	before, beforeErr := consumer.Info(t.Context())
	_, progressErr := nc.Request(first.Reply, []byte("+WPI"), cluster.Patience)
	after, afterErr := consumer.Info(t.Context())
	if err := errors.Join(beforeErr, progressErr, afterErr); err != nil {
		t.Fatal(err)
	}
	if !after.Delivered.Last.After(*before.Delivered.Last) {
		t.Errorf("the last delivery is still at %s after a report of progress", after.Delivered.Last)
	}

	_, delayErr := nc.Request(first.Reply, []byte("-NAK 30m"), cluster.Patience)
	_, nakErr := nc.Request("$JS.ACK.S.jobs.1.1.1.0.0", []byte("-NAK"), cluster.Patience)
	_, pullErr = nc.Request("$JS.API.CONSUMER.MSG.NEXT.S.jobs", nil, cluster.Patience)
	if err := errors.Join(delayErr, nakErr, pullErr); err != nil {
		t.Errorf("the delayed job does not come after a second nak: %v", err)
	}
}
