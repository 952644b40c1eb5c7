package upstream

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
)

// unibusctl proxy --replicas 3 decides by these codes whether to send a refused request again.
func TestCodesOfRefusedDeclarations(t *testing.T) {
	t.Parallel()
	js := start(t, 3, "").js(0)
	jobs := createReplicatedStream(t, js, jetstream.StreamConfig{Name: "jobs", Retention: jetstream.InterestPolicy})
	if _, err := jobs.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "worker"}); err != nil {
		t.Fatal(err)
	}
	_, missing := js.UpdateStream(t.Context(), jetstream.StreamConfig{Name: "missing", Replicas: 3})
	_, taken := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "jobs", Replicas: 3})
	_, alone := jobs.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "alone", Replicas: 1})
	_, changed := jobs.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "worker", Replicas: 3})
	for want, err := range map[jetstream.ErrorCode]error{10058: taken, 10059: missing, 10134: alone, 10148: changed} {
		if refusal, ok := errors.AsType[*jetstream.APIError](err); !ok || refusal.ErrorCode != want {
			t.Errorf("got %v, want the code %d", err, want)
		}
	}
}

// The proxy finds an interest stream's replica count by the code with which the server rejects an impossible move.
func TestCodesOfImpossibleMoves(t *testing.T) {
	t.Parallel()
	js := start(t, 3, "").js(0)
	config := jetstream.StreamConfig{Name: "events", Retention: jetstream.InterestPolicy}
	createReplicatedStream(t, js, config)
	config.Placement = &jetstream.Placement{Cluster: "unibus proxy probe"}
	for replicas, want := range map[int]jetstream.ErrorCode{1: 10123, 2: 10123, 3: 10005} {
		config.Replicas = replicas
		_, err := js.UpdateStream(t.Context(), config)
		if refusal, ok := errors.AsType[*jetstream.APIError](err); !ok || refusal.ErrorCode != want {
			t.Errorf("%d replicas: got %v, want the code %d", replicas, err, want)
		}
	}
}

// The warning of an overloaded stream finds its queue by this name, and reads these two figures.
func TestQueueOfAStreamIsShown(t *testing.T) {
	t.Parallel()
	s := start(t, 1, "http: $MONITOR\njetstream { store_dir: \"$STORE\", sync_interval: always }\n")
	js := s.js(0)
	if _, err := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "slow"}); err != nil {
		t.Fatal(err)
	}
	monitor := s.monitor(t, 0)
	cluster.WaitFor(t, time.Minute, "waiting messages", func() error {
		for range 20_000 {
			if err := js.Conn().Publish("slow", nil); err != nil {
				return err
			}
		}
		var queues map[string]map[string]int
		err := errors.Join(js.Conn().Flush(), monitor.Read(t.Context(), "/ipqueuesz", &queues))
		if q := queues["[ACC:BUS] stream 'slow' messages"]; q["pending"] == 0 || q["in_progress"] == 0 {
			return errors.Join(err, fmt.Errorf("the queues are %v", queues))
		}
		return nil
	})
}
