package power

import (
	"context"
	"math/rand/v2"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// All nodes crash while compressed streams have messages after their Raft snapshots. On its own, nats-server then destroys the block
// with the snapshot's last message on every node: see test/upstream. In one stream that block is still the last, and in the other it
// is compressed by now. All messages from before and after must be on the disks.
func TestCompressedStreamsSurviveCrash(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	t.Run("nodes", func(t *testing.T) { crashCompressedStreams(t, (*world).kill, (*world).cutPower) })

	// If the services survive, each server makes a catch-up run between the store check and its real start.
	t.Run("servers", func(t *testing.T) {
		crashCompressedStreams(t, func(w *world, nodes ...int) {
			for _, i := range nodes {
				w.Kill(i, cluster.NATS)
			}
		})
	})
}

// crashCompressedStreams applies each crash to all nodes of a new cluster. The small stream has room for two crashes.
func crashCompressedStreams(t *testing.T, crashes ...func(w *world, nodes ...int)) {
	t.Helper()
	w := newAccountWorld(t, cluster.Options{}, 1)
	config := jetstream.StreamConfig{Name: "LARGE", Replicas: 3, Compression: jetstream.S2Compression, Discard: jetstream.DiscardNew}
	large := appLog{appStream: w.addStream(shop, config)}
	config.Name, config.MaxBytes = "SMALL", smallStream
	w.addPrograms(large, appLog{appStream: w.addStream(shop, config)})
	store := func(count int) {
		forEach(w, w.programs.all, func(ctx context.Context, p program, random *rand.Rand) (err error) {
			for n := 0; n < count && err == nil; n++ {
				err = p.stream().publish(ctx, "text", compressible(random, 3000))
			}
			return err
		})
	}
	store(3)

	for _, crash := range crashes {
		w.causeSnapshots(byRestart)
		store(11) // more than a small block
		w.verify()
		crash(w, w.Nodes()...)
		w.bootAndServe(w.Nodes()...)
		store(2)
	}
	w.causeSnapshots(byRestart) // so that the servers read the files
	w.verify()
	w.finish(0)
}
