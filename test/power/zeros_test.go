package power

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// A power cut leaves zeros at the end of a block, whose stream was empty when its index was written. On its own, nats-server
// then cannot read the next messages: see test/upstream. Files and messages from before and after must all be readable.
func TestBlocksThatEndInZeros(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	w := newQuietWorld(t, cluster.Options{Long: true}, 1)
	stored, log := w.newFiles(), w.newMessages("log", durable(bus.Retention{}))
	w.activities = map[string]activity{"files": stored, "log": log}
	store := func() {
		for range 3 {
			check(t, stored.put(w.timeout(), randomBytes(w.random, 100_000)))
			check(t, log.step(w.timeout(), w.random))
		}
	}
	w.causeSnapshots(byRestart) // writes the indexes
	store()
	w.verify()
	w.kill(w.Nodes()...)
	for _, i := range w.Nodes() {
		for _, name := range []string{"OBJ_UNIBUS_blobs", "ROOM_log"} {
			blocks := must(filepath.Glob(filepath.Join(w.StoreDir(i), "jetstream", "*", "streams", name, "msgs", "*.blk")))(t)
			if len(blocks) != 1 {
				t.Fatalf("%s has the blocks %v, want one", name, blocks)
			}
			check(t, os.Truncate(blocks[0], must(os.Stat(blocks[0]))(t).Size()+3000))
		}
	}
	w.bootAndServe(w.Nodes()...)
	// A server that reads the zeros goes on to refuse writes or to count messages twice, whichever comes first.
	for _, i := range w.Nodes() {
		if strings.Contains(w.LogTail(i, cluster.NATS, 10_000), "corrupt record state") {
			t.Fatalf("the server of n%d has read the zeros as a record", i)
		}
	}
	store()
	w.verify()
	w.finish(0)
}
