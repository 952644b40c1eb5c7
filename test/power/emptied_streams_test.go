package power

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// Streams of every retention become empty after a Raft snapshot that had messages, and a power cut takes their last sequence number
// from all three disks. On its own, nats-server never elects a leader for them again: see test/upstream. Each must take writes, and
// have the jobs that were confirmed after it became empty.
func TestEmptiedAccountStreamsSurvivePowerCut(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	w := newAccountWorld(t, cluster.Options{}, 1)
	w.cutPowerAfterEmptying()
	w.bootAndServe(w.Nodes()...)
	w.wantRecovery()
}

// The release of level 9 leaves such streams without a leader. A conversion brings them back, with their confirmed jobs.
func TestUpgradeRevivesEmptiedAccountStreams(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	w := newAccountWorld(t, cluster.Options{Bin: cluster.Released(t, cluster.Release9)}, 1)
	dead := w.cutPowerAfterEmptying()
	w.boot(w.Nodes()...)
	w.waitNodesServe()
	cluster.Hold(t, 20*time.Second, "the streams to stay dead", func() error {
		faults := w.tryWrites(dead)
		for _, p := range dead {
			if faults[p.stream().name()] == nil {
				return fmt.Errorf("%s takes writes without the upgrade", p.stream().name())
			}
		}
		return nil
	})
	w.shutDown(w.Nodes()...)
	w.StartCurrentRelease()
	w.boot(w.Nodes()...)
	w.waitFor(2*serveTimeout, "the conversion", w.TryConvert)
	w.waitServing(time.Now())
	w.wantRecovery()
}

func (w *world) wantRecovery() {
	w.t.Helper()
	w.verify()
	w.work(3 * time.Second)
	w.verify()
	w.verifyAccounts()
	w.finish(1)
	if w.halts > 0 {
		w.t.Error("a healthy node has halted its server")
	}
}

// waitNodesServe waits for the services alone: a server calls itself unhealthy if any of its streams is.
func (w *world) waitNodesServe() {
	w.t.Helper()
	w.waitFor(serveTimeout, "the nodes to serve", func() error {
		for _, i := range w.Nodes() {
			if err := w.Healthy(w.t.Context(), i); err != nil {
				return err
			}
		}
		return nil
	})
}

// cutPowerAfterEmptying returns streams whose last sequence number no disk has kept. The nodes are off. The kernel may write that
// number in time, and then it tries again with new streams.
func (w *world) cutPowerAfterEmptying() []program {
	w.t.Helper()
	for attempt := range 3 {
		all, busy := w.addEmptiedKinds(attempt)
		var grown []program
		for _, e := range all {
			grown = append(grown, e)
		}
		w.addPrograms(grown...)
		w.outgrowLogs(len(w.Nodes()), grown...)
		w.emptyStreams(all...)
		forEach(w, busy, func(ctx context.Context, q *appQueue, random *rand.Rand) error { return q.addJobs(ctx, random, 5) })
		w.runFor(time.Second) // the nodes' own writes make the journal store that the old blocks were deleted
		w.cutPower(w.Nodes()...)
		at := slices.IndexFunc(grown, func(p program) bool { return w.findKeptFile(p.stream()) != "" })
		if at < 0 {
			return grown
		}
		w.t.Logf("the power cut has left %s", w.findKeptFile(grown[at].stream()))
		w.boot(w.Nodes()...)
		w.waitNodesServe()
	}
	w.t.Fatal("no power cut has taken the last sequence numbers of all streams")
	return nil
}

// addEmptiedKinds creates a stream of each kind. Those of busy are to get new jobs when they are empty.
func (w *world) addEmptiedKinds(attempt int) (all []emptier, busy []*appQueue) {
	w.t.Helper()
	const maxAge = 15 * time.Second // enough for the snapshot to have messages
	named := func(name string, c jetstream.StreamConfig) jetstream.StreamConfig {
		c.Name = fmt.Sprint(name, attempt)
		c.Replicas = 3
		return c
	}
	queue := jetstream.StreamConfig{Retention: jetstream.WorkQueuePolicy}
	packed := jetstream.StreamConfig{Retention: jetstream.WorkQueuePolicy, Compression: jetstream.S2Compression}
	busy = []*appQueue{
		w.newQueue(shop, named("JOBS", queue), "worker"),
		w.newQueue(shop, named("PACKED", packed), "worker"),
		w.newQueue(shop, named("NEWS", jetstream.StreamConfig{Retention: jetstream.InterestPolicy}), "reader"),
	}
	queue.FirstSeq = 500 // so that the last sequence of shop's stream JOBS would be wrong for this one
	return []emptier{
		busy[0], busy[1], busy[2],
		w.newQueue(depot, named("JOBS", queue), "worker"),
		emptiedLog{appLog{appStream: w.addStream(shop, named("RECENT", jetstream.StreamConfig{MaxAge: maxAge}))}},
		appLocks{w.newBucket(shop, jetstream.KeyValueConfig{Bucket: fmt.Sprint("locks", attempt), Replicas: 3, TTL: maxAge})},
	}, busy
}

// findKeptFile returns a file from which a server could learn the last sequence number of a stream, or "".
func (w *world) findKeptFile(s *appStream) string {
	w.t.Helper()
	for _, i := range w.Nodes() {
		for _, path := range append(w.blockFiles(i, s), filepath.Join(w.messageDir(i, s), "index.db")) {
			if content, _ := os.ReadFile(path); len(bytes.Trim(content, "\x00")) > 0 {
				return path
			}
		}
	}
	return ""
}
