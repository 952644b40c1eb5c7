package accounts

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/tier"
)

// After a new disk, and restarts of both other nodes once the gate is open, every consumer gets every confirmed message. That
// holds even without a catch-up run.
func TestNewDiskLosesNoMessage(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	l := startLocal(t)
	l.turnOffCatchUp()
	testNewDisks(l, 1)
}

// The long form of TestNewDiskLosesNoMessage, with catch-up runs. Every second disk is filled beside busy processors.
func TestTenNewDisksLoseNoMessage(t *testing.T) {
	tier.Long(t, tier.Alone, tier.Disk, tier.Rotation)
	testNewDisks(startLocal(t), 10)
}

func testNewDisks(l localCluster, disks int) {
	t := l.t
	l.run(0, "account add shop --streams 100")
	programs := startEventPrograms(t, l.connectShop(), 100)
	for disk := range disks {
		node := func(offset int) string { return fmt.Sprint("n", (disk+2+offset)%3+1) }
		programs.waitForBacklog()
		before := l.countRestartsToCopy(node(0))
		isBusy := disk%2 == 1
		began := time.Now()
		withBusyProcessors(t, isBusy, func() {
			l.replaceDisk(node(0))
			l.run(0, "cluster gate --timeout 6m")
		})
		restarts := l.countRestartsToCopy(node(0)) - before
		t.Logf("disk %d in %s, busy: %v; the gate opened after %s and %d restarts", disk+1, node(0), isBusy, time.Since(began), restarts)
		if restarts > 1 {
			t.Errorf("%s has restarted %d times", node(0), restarts)
		}
		for _, other := range []string{node(1), node(2)} {
			l.run(0, "local restart "+other)
			l.run(0, "cluster gate")
		}
		programs.wantAllDelivered()
	}
}

func withBusyProcessors(t *testing.T, isBusy bool, do func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	for range runtime.NumCPU() {
		wg.Go(func() {
			for isBusy && ctx.Err() == nil {
				runtime.Gosched()
			}
		})
	}
	do()
}

func (l localCluster) replaceDisk(node string) {
	l.t.Helper()
	l.run(0, "local node kill "+node)
	noError(l.t, os.RemoveAll(filepath.Join(l.dir, node, "state", "jetstream", "jetstream")))
	l.run(0, "local up")
}

func (l localCluster) countRestartsToCopy(node string) int {
	l.t.Helper()
	log, err := os.ReadFile(filepath.Join(l.dir, node, "log", "store.log"))
	noError(l.t, err)
	return strings.Count(string(log), "the server copies interest streams again")
}

// A refill keeps the settings of interest streams and their consumers, so the first copy is whole and needs no restart.
func TestRefillSkipsNoMessageOfInterestStreams(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	l := startLocal(t)
	l.turnOffCatchUp() // it could hide a refill that has lost the settings
	l.run(0, "account add shop --streams 100")
	programs := startEventPrograms(t, l.connectShop(), 100)
	programs.waitForBacklog()
	l.run(0, "cluster refill n3 --anyway --yes", "refilled n3")
	if restarts := l.countRestartsToCopy("n3"); restarts > 0 {
		t.Errorf("the refill needed %d more restarts", restarts)
	}
	for _, other := range []string{"n1", "n2"} {
		l.run(0, "local restart "+other)
		l.run(0, "cluster gate")
	}
	programs.wantAllDelivered()
}

// A node does not restart by itself while it has the only copy of a memory stream. It warns, lets a rollout go on, and names one
// command, which repairs all streams.
func TestNewDiskLeavesMemoryStreamToOperator(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	l := startLocal(t)
	l.turnOffCatchUp()
	l.run(0, "account add shop --streams 110")
	js := l.connectShop()
	cache := jetstream.StreamConfig{Name: "CACHE", Storage: jetstream.MemoryStorage, Replicas: 1}
	node := createStream(t, js, cache, 0)
	other := fmt.Sprint("n", nodeNumber(node)%3+1)
	command := "cluster refill " + node + " --stream _interest_"
	l.run(0, command, "nothing was changed")
	names := createInterestStreams(t, js, jetstream.FileStorage)
	l.replaceDisk(node)
	createStream(t, js, cache, 1)

	l.run(0, "cluster wait", "waiting: "+node+": it began with an empty store")
	l.run(0, "cluster gate", "WARNING: "+node, "a restart would lose a memory stream", command)
	l.run(1, "cluster check", "interest streams may lack messages", command)
	l.run(1, "cluster refill "+other+" --anyway --yes", "a refill could spread a loss")
	l.run(2, command, "needs --yes")
	wantMessages(t, js, "CACHE", 1)

	l.run(0, command+" --yes", "has copied its replicas that were in doubt")
	l.run(0, "cluster check --deep")
	for _, name := range names {
		moveLeader(t, js, name, node)
		wantMessages(t, js, name, eventBacklog)
	}
}

// createInterestStreams makes so many resting streams with unconsumed messages that an empty server skips those of some.
func createInterestStreams(t *testing.T, js jetstream.JetStream, storage jetstream.StorageType) (names []string) {
	t.Helper()
	config := jetstream.StreamConfig{Replicas: 3, Retention: jetstream.InterestPolicy, Storage: storage}
	for i := range 100 {
		config.Name = fmt.Sprint("E", i)
		names = append(names, config.Name)
		createStream(t, js, config, 0)
		eventually(t, "a consumer", func(ctx context.Context) error {
			_, err := js.CreateOrUpdateConsumer(ctx, config.Name, jetstream.ConsumerConfig{Durable: "all"})
			return err
		})
	}
	for _, config.Name = range names {
		createStream(t, js, config, eventBacklog)
	}
	return names
}
