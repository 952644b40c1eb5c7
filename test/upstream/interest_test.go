package upstream

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// A server with an empty store makes all streams before any consumer. A stream with interest retention that copies its
// leader's Raft log in between stores none of those messages, because nobody seems to want them. unibus finds such a replica by
// its counts, and the threat model names the window. If this fails, the server may have learnt to wait.
func TestEmptyServerSkipsMessagesOfInterestStreams(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const streams, attempts = 100, 5
	r := &damagedRoom{servers: start(t, 3, ""), t: t}
	js := r.js(0)
	for i := range streams {
		name := fmt.Sprint("EVENTS", i)
		stream := createReplicatedStream(t, js, jetstream.StreamConfig{Name: name, Retention: jetstream.InterestPolicy})
		cluster.WaitFor(t, time.Minute, "a consumer and a message", func() error {
			_, err := stream.CreateOrUpdateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "all"})
			if err == nil {
				_, err = js.Publish(t.Context(), name, nil, jetstream.WithMsgID("only"))
			}
			return err
		})
	}
	system := r.connect(t, 0, "sys")
	for range attempts {
		r.stop(2)
		if err := os.RemoveAll(filepath.Join(r.dir, "store2")); err != nil {
			t.Fatal(err)
		}
		r.restart(2)
		skipped := 0
		for i := range streams {
			cluster.WaitFor(t, 2*time.Minute, "the new replica", func() error {
				held, err := sys.Replicas(t.Context(), system, "BUS", fmt.Sprint("EVENTS", i), 3)
				if held["s2"].LastSeq != 1 || held["s0"].Messages != 1 {
					return fmt.Errorf("%+v, %w", held, err)
				}
				if held["s2"].Messages == 0 {
					skipped++
				}
				return nil
			})
		}
		if skipped > 0 {
			t.Logf("%d of %d new replicas lack the message", skipped, streams)
			return
		}
	}
	t.Errorf("all new replicas were whole, %d times", attempts)
}
