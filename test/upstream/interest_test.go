package upstream

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

const (
	interestStreams  = 100
	interestMessages = 3 // in each stream; its consumer has acknowledged the first
)

// startInterestStreams returns three servers with many interest streams, each of which has a consumer and messages for it.
func startInterestStreams(t *testing.T) *damagedRoom {
	t.Helper()
	r := &damagedRoom{servers: start(t, 3, "")}
	js := r.js(0)
	for i := range interestStreams {
		name := fmt.Sprint("EVENTS", i)
		stream := createReplicatedStream(t, js, jetstream.StreamConfig{Name: name, Retention: jetstream.InterestPolicy})
		cluster.WaitFor(t, time.Minute, "a consumer and messages", func() error {
			consumer, err := stream.CreateOrUpdateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "all", MaxAckPending: 1})
			for n := 0; err == nil && n < interestMessages; n++ {
				_, err = js.Publish(t.Context(), name, nil, jetstream.WithMsgID(fmt.Sprint(n)))
			}
			if err != nil || consumer.CachedInfo().AckFloor.Stream > 0 {
				return err
			}
			m, err := consumer.Next(jetstream.FetchMaxWait(5 * time.Second))
			if err != nil {
				return err
			}
			return m.DoubleAck(t.Context())
		})
	}
	return r
}

// countIncomplete waits until s2 has caught up with all interest streams, and returns how many of its replicas lack a message.
func (r *damagedRoom) countIncomplete() (incomplete int) {
	system := r.connect(r.t, 0, "sys")
	defer system.Close()
	for i := range interestStreams {
		cluster.WaitFor(r.t, 2*time.Minute, "the new replica", func() error {
			held, err := sys.Replicas(r.t.Context(), system, "BUS", fmt.Sprint("EVENTS", i), 3)
			if held["s2"].LastSeq != interestMessages || held["s0"].Messages != interestMessages-1 {
				return fmt.Errorf("%+v, %w", held, err)
			}
			if held["s2"].Messages < held["s0"].Messages {
				incomplete++
			}
			return nil
		})
	}
	return incomplete
}

// A server with an empty store makes all streams before any consumer. A stream with interest retention that copies its
// leader's Raft log in between stores none of those messages, because nobody seems to want them. unibus finds such a replica by
// its counts, and the threat model names the window. If this fails, the server may have learnt to wait.
func TestEmptyServerSkipsMessagesOfInterestStreams(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const attempts = 5
	r := startInterestStreams(t)
	for range attempts {
		r.stop(2)
		if err := os.RemoveAll(filepath.Join(r.dir, "store2")); err != nil {
			t.Fatal(err)
		}
		r.restart(2)
		if incomplete := r.countIncomplete(); incomplete > 0 {
			t.Logf("%d of %d new replicas lack a message", incomplete, interestStreams)
			return
		}
	}
	t.Errorf("all new replicas were whole, %d times", attempts)
}

// A server that finds the settings of an interest stream loads its consumers before it copies a message. So the store check leaves
// the settings and the consumers in place when it replaces such a replica, with or without the Raft log.
func TestInterestStreamWithItsSettingsIsFilledCompletely(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	r := startInterestStreams(t)
	const blocks, log, snapshots = "BUS/streams/*/msgs", "SYS/_js_/S-*/msgs", "SYS/_js_/S-*/snapshots"
	for _, removed := range [][]string{{blocks, log, snapshots}, {blocks}} {
		r.countIncomplete() // all have arrived
		r.stop(2)
		for _, pattern := range removed {
			paths, _ := filepath.Glob(filepath.Join(r.dir, "store2", "jetstream", pattern))
			if len(paths) != interestStreams {
				t.Fatalf("%s matches %d paths", pattern, len(paths))
			}
			for _, path := range paths {
				if err := os.RemoveAll(path); err != nil {
					t.Fatal(err)
				}
			}
		}
		r.restart(2)
		if incomplete := r.countIncomplete(); incomplete > 0 {
			t.Fatalf("without %v, %d of %d replicas lack a message", removed, incomplete, interestStreams)
		}
	}
}

// The other replicas of a restored interest stream get its consumers one by one, and remove what those so far have acknowledged.
// So unibusctl restores with limits retention, and docs/reference/known-limits.md warns of the nats CLI's restore.
func TestRestoredInterestStreamLosesMessages(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const attempts = 40
	servers := start(t, 3, "")
	nc, system := servers.connect(t, 0, "bus"), servers.connect(t, 0, "sys")
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	createReplicatedStream(t, js, jetstream.StreamConfig{Name: "FIRST"})
	acked := map[string]int{"idle": 0} // it needs every message
	for i := range 8 {
		acked[fmt.Sprint("worker", i)] = 2
	}
	var restored []string
	for i := range attempts {
		name := fmt.Sprint("EVENTS", i)
		chunks := beginRestore(t, nc, name, "interest", 3)
		for _, chunk := range []string{string(archiveOfJobs(t, name, acked)), ""} {
			cluster.WaitReady(t, time.Minute, "a server to take the chunk", func() error { return callAPI(nc, chunks, chunk, nil) })
		}
		restored = append(restored, name)
		for _, name := range restored { // the loss comes a moment after the restore
			held, _ := sys.Replicas(t.Context(), system, "BUS", name, 3)
			for server, replica := range held {
				if replica.LastSeq == 3 && replica.Messages == 1 {
					t.Logf("after %d restores, %s has lost two messages of %s", len(restored), server, name)
					return
				}
			}
		}
	}
	t.Errorf("all replicas were whole, %d times", attempts)
}
