package accounts

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// A power cut has left a stream without a leader on all nodes. unibusctl says so, and its gate lets the restarts through that repair
// the stream.
func TestDeadStreamBlocksNoUpgrade(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startShop(t, "", cluster.Options{Long: true})
	createStream(t, w.jetStream(1), jetstream.StreamConfig{Name: "ORDERS", Replicas: 3}, 3)
	w.killStream("DEAD")

	run := func(code int, args string, words ...string) {
		t.Helper()
		wantOutput(t, w.CLI(strings.Fields(args)...), code, words...)
	}
	run(0, "cluster gate", "WARNING: shop/DEAD has no leader")
	r := w.checkDeep()
	if r.Code != 1 || !strings.Contains(r.Line, "shop/DEAD has no leader") || !r.of("DEAD").Leaderless {
		t.Errorf("the deep check: %+v", r)
	}
	run(1, "cluster refill n2 --anyway --yes", "the replicas of shop/DEAD on the other nodes do not work")

	for _, i := range w.Nodes() {
		w.stopNode(i)
		w.StartNode(i)
		run(0, "cluster gate")
	}
}

// killStream creates a stream, and leaves it as a power cut of all nodes can: each server has a snapshot with a message, and has
// lost the note that the message was deleted. See TestStreamWithoutItsLastTombstoneHasNoLeader.
func (w shopWorld) killStream(name string) {
	t := w.t
	t.Helper()
	restartAll := func(stop func(i int), meanwhile func(i int)) {
		for _, i := range w.Nodes() {
			stop(i)
		}
		for _, i := range w.Nodes() {
			meanwhile(i)
			w.startUnchecked(i) // the check before a start would repair the stream
			w.SetBinary(i, cluster.Membership, filepath.Join(w.Bin, "unibus-membership"))
		}
		w.waitForOutput(0, "cluster wait")
	}
	createStream(t, w.jetStream(1), jetstream.StreamConfig{Name: name, Replicas: 3}, 1)
	w.waitForOutput(0, "cluster gate")
	restartAll(w.stopNode, func(int) {}) // writes the snapshots
	js := w.jetStream(1)
	eventually(t, "the message to be deleted", func(ctx context.Context) error {
		s, err := js.Stream(ctx, name)
		if err == nil && s.CachedInfo().State.Msgs > 0 {
			err = s.DeleteMsg(ctx, 1)
		}
		return err
	})
	cluster.WaitFor(t, time.Minute, "the tombstones", func() error {
		for _, i := range w.Nodes() {
			if tombstone, _ := os.ReadFile(messageFile(w.StoreDir(i), name, "2.blk")); len(tombstone) == 0 {
				return fmt.Errorf("n%d has none", i)
			}
		}
		return nil
	})
	restartAll(func(i int) { w.Kill(i) }, func(i int) {
		block := messageFile(w.StoreDir(i), name, "2.blk")
		dir := filepath.Dir(block)
		noError(t, errors.Join(os.RemoveAll(dir), os.Mkdir(dir, 0o700), os.WriteFile(block, nil, 0o600)))
	})
}

// A program that makes the servers copy a large stream again and again does not keep the gate closed.
func TestScalingStreamsBlocksNoGate(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := startShop(t, "", cluster.Options{Long: true})
	js := w.jetStream(1)
	names := []string{"A", "B", "C"}
	for _, name := range names {
		createStream(t, js, jetstream.StreamConfig{Name: name}, 0)
		for n := range 20_000 {
			if _, err := js.PublishAsync(name, make([]byte, 100), jetstream.WithStallWait(time.Minute)); err != nil {
				t.Fatal(n, err)
			}
		}
		<-js.PublishAsyncComplete()
	}
	ctx, stop := context.WithCancel(t.Context())
	stopped := make(chan struct{})
	defer func() { stop(); <-stopped }()
	go func() {
		defer close(stopped)
		for n := 0; ctx.Err() == nil; n++ {
			for _, replicas := range []int{1, 3} {
				step, cancel := context.WithTimeout(ctx, 5*time.Second)
				_, _ = js.UpdateStream(step, jetstream.StreamConfig{Name: names[n%len(names)], Replicas: replicas})
				cancel()
				cluster.Wait(ctx, time.Second)
			}
		}
	}()
	cluster.WaitFor(t, 5*time.Minute, "a gate that has met a copy", func() error {
		r := w.CLI("cluster", "gate", "--timeout", "40s")
		wantOutput(t, r, 0)
		if !strings.Contains(r.Stderr, "is copying shop/") {
			return fmt.Errorf("%+v", r)
		}
		t.Log(r.Stderr)
		return nil
	})
}
