package accounts

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/tier"
)

// A work queue's replicas are compared only by their counts, which corruption doesn't change. A refill must still not
// replace a good copy with a corrupt one. Once the source is repaired, it works, and leaves no old store behind.
func TestRefillRejectsACorruptSource(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	l := startLocal(t)
	l.run(0, "account add shop")
	js := l.connectShop()
	fillBlocks(t, js, jetstream.StreamConfig{Name: "JOBS", Retention: jetstream.WorkQueuePolicy}, "jobs", nil)
	moveLeader(t, js, "JOBS", "n1")
	l.run(0, "cluster gate")
	store := func(node string) string { return filepath.Join(l.dir, node, "state", "jetstream") }

	// The refill of an intact stream has n1 read the block, so its background check won't look at it again for an hour.
	l.run(0, "cluster refill n3 --stream shop/JOBS", "verifying the checksums on n1 and n2")
	block := messageFile(store("n1"), "JOBS", "2.blk")
	before, err := os.Stat(block)
	noError(t, err)
	flipBit(t, block)
	noError(t, os.Chtimes(block, before.ModTime(), before.ModTime()))

	goodBlock := messageFile(store("n3"), "JOBS", "2.blk")
	goodBefore, err := os.Stat(goodBlock)
	noError(t, err)
	l.run(1, "cluster refill n3 --anyway --yes", "node n1, because it has corrupt replicas", "cluster refill n1 --stream shop/JOBS")
	if after, err := os.Stat(goodBlock); err != nil || !os.SameFile(goodBefore, after) {
		t.Fatalf("the good copy on n3 was replaced: %v", err)
	}

	l.run(0, "cluster refill n1 --stream shop/JOBS --yes")
	l.waitUntilQuiet()
	l.run(0, "cluster gate --timeout 5m")
	wantWhole(t, js, "JOBS", "n1")

	l.run(0, "cluster refill n3 --anyway --yes", "the old store stays in", "refilled n3")
	wantWhole(t, js, "JOBS", "n3")
	wantNoOldStore(t, store("n3"))

	// This is how far a refill has got if it is interrupted after the restart. The next run finishes it.
	l.run(0, "cluster gate --timeout 5m")
	l.run(0, "local node empty n2")
	if kept, _ := filepath.Glob(filepath.Join(store("n2"), "before-refill/*/APP_shop/streams/JOBS/msgs/2.blk")); len(kept) != 1 {
		t.Fatalf("the old store of n2 wasn't kept: %v", kept)
	}
	l.run(0, "cluster wait --timeout 5m")
	l.run(2, "cluster refill n2", "needs --yes")
	l.run(0, "cluster refill n2 --yes")
	wantWhole(t, js, "JOBS", "n2")
	wantNoOldStore(t, store("n2"))
}

func wantNoOldStore(t *testing.T, storeDir string) {
	t.Helper()
	if stores, _ := filepath.Glob(filepath.Join(storeDir, "*", "APP_shop")); len(stores) != 1 {
		t.Errorf("there are the stores %v, want only the new one", stores)
	}
	if _, err := os.Stat(filepath.Join(storeDir, "before-refill")); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("the old store is still in %s: %v", storeDir, err)
	}
}
