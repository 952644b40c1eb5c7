package accounts

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/copyprogress"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// While a node fills a new disk over 100 Mbit/s, no write fails on any node. No command calls the cluster healthy, status shows the
// progress and no other problem, and the gate opens only when the copy is whole. At full size that takes longer than the gate's 120 s.
func TestNewDiskOverSlowLinkFailsNoWrite(t *testing.T) {
	tier.Long(t, tier.Alone, tier.Disk)
	const messageSize = 64 << 10
	messages := 8_000
	if cluster.Full {
		messages = 32_768 // 2 GiB
	}
	w := startShop(t, "disk=8GB streams=100", cluster.Options{Networks: true, Long: true})
	w.AddRoom("ops", w.Admin, bus.RoomOptions{Durable: true})
	js := w.jetStream(1)
	fillWithNoise(t, js, "BIG", messages, messageSize)
	for i := range 40 { // more than a server copies at once
		fillWithNoise(t, js, fmt.Sprint("SMALL", i), 40, messageSize)
	}
	written := []string{"BIG", "SMALL0", "SMALL1", "SMALL2"}

	w.Kill(3)
	noError(t, os.RemoveAll(filepath.Join(w.StoreDir(3), "jetstream")))
	for i, name := range written {
		moveLeader(t, js, name, w.Node(1+i%2))
	}
	w.waitForOutput(0, "pub ops before")
	w.SetPathsFrom(3, cluster.Path{RoundTrip: 2 * time.Millisecond, BitsPerSecond: 100e6})
	writers := newWriters(t, written)
	writers.start(w.jetStream(1), "n1")
	writers.start(w.jetStream(2), "n2")
	began := time.Now()
	w.StartNode(3)
	gate := make(chan cluster.Result, 1)
	go func() { gate <- w.CLI("cluster", "gate") }()
	w.waitForOutput(0, "status")
	wantOutput(t, w.CLI("cluster", "wait", "--timeout", "8s"), 3, "n3 is copying, ")
	writers.start(w.jetStream(3), "n3")
	wantOutput(t, w.CLI("cluster", "gate", "--timeout", "10s"), 3, "the gate stays closed", "n3 is copying ")

	system := w.Sys()
	isWhole := func() bool {
		survey := sys.AppSurvey{Conn: system, IsSystem: true, Nodes: []string{"n3"}}
		var positions copyprogress.Positions
		eventually(t, "the replicas of n3", func(ctx context.Context) (err error) {
			if positions, err = copyprogress.Read(ctx, survey); len(positions) == 0 {
				return fmt.Errorf("no response (%w)", err)
			}
			return nil
		})
		return positions["n3"].Replicas["shop/BIG"].LastSeq >= uint64(messages)
	}
	progressPattern := regexp.MustCompile(`n3 is copying, ([0-9.]+ of [0-9.]+ [MG]iB)`)
	onlyCopyPattern := regexp.MustCompile(`^WARNING: ` + progressPattern.String() + `; next: unibusctl cluster wait --timeout 1h\n$`)
	shown := map[string]bool{}
	cluster.WaitWithin(t, 20*time.Minute, "the copy to be whole", func() error {
		wasOpen := len(gate) > 0
		status := w.CLI("status")
		check := w.CLI("cluster", "check")
		pub := w.CLI("pub", "ops", "meanwhile")
		if pub.Code != 0 {
			t.Errorf("a message for a durable room: %+v", pub)
		}
		if isWhole() {
			return nil
		}
		progress := progressPattern.FindStringSubmatch(status.Stdout)
		switch {
		case wasOpen:
			t.Fatalf("the gate has not waited for the copy: %+v", <-gate)
		case progress == nil, status.Code != 0, strings.Contains(status.Stderr, "only replica"):
			t.Fatalf("status during the copy: %+v", status)
		case check.Code != 1, !onlyCopyPattern.MatchString(check.Stdout):
			t.Errorf("the check during the copy: %+v", check)
		}
		shown[progress[1]] = true
		cluster.Wait(t.Context(), time.Second)
		return fmt.Errorf("it is at %s", progress[1])
	})
	copied := time.Since(began)
	opened := <-gate
	t.Logf("the copy took %s, and the gate opened after %s:\n%s%s", copied, time.Since(began), opened.Stderr, opened.Stdout)
	wantOutput(t, opened, 0, "n3 is copying ", "and every replica is current")
	if strings.Contains(opened.Stderr, "CRITICAL") || strings.Contains(opened.Stderr, "repair") {
		t.Error("the gate has raised an alarm while it waited")
	}
	if len(shown) < 3 {
		t.Errorf("status has shown no progress: %v", shown)
	}
	wantOutput(t, w.CLI("cluster", "wait"), 0)
	wantOutput(t, w.CLI("cluster", "check"), 0)
	writers.stop()
}

// fillWithNoise creates a stream with three replicas, and fills it with messages that the servers cannot compress.
func fillWithNoise(t *testing.T, js jetstream.JetStream, name string, messages, size int) {
	t.Helper()
	createStream(t, js, jetstream.StreamConfig{Name: name, Replicas: 3}, 0)
	payload := make([]byte, size)
	_, _ = rand.Read(payload)
	const batch = 100
	for n := range messages {
		_, err := js.PublishAsync(name, payload)
		noError(t, err)
		if n%batch == batch-1 || n == messages-1 {
			select {
			case <-js.PublishAsyncComplete():
			case <-time.After(cluster.Patience):
				tier.GiveUp(t, "%s does not store its messages", name)
			}
		}
	}
	wantMessages(t, js, name, uint64(messages))
}

// writers are programs that write to some streams in turn, with the client's default timeout. Each failed write fails the test.
type writers struct {
	t       *testing.T
	streams []string
	ctx     context.Context
	cancel  context.CancelFunc
	running sync.WaitGroup
}

func newWriters(t *testing.T, streams []string) *writers {
	ws := &writers{t: t, streams: streams}
	ws.ctx, ws.cancel = context.WithCancel(t.Context())
	t.Cleanup(ws.stop)
	return ws
}

func (ws *writers) start(js jetstream.JetStream, node string) {
	ws.running.Go(func() {
		var slowest time.Duration
		writes, failed := 0, 0
		for ; ws.ctx.Err() == nil; writes++ {
			name := ws.streams[writes%len(ws.streams)]
			began := time.Now()
			if _, err := js.Publish(context.WithoutCancel(ws.ctx), name, []byte("order")); err != nil && ws.ctx.Err() == nil {
				failed++
				ws.t.Errorf("a write to %s through %s: %v", name, node, err)
			}
			slowest = max(slowest, time.Since(began))
			cluster.Wait(ws.ctx, 100*time.Millisecond)
		}
		ws.t.Logf("through %s, %d of %d writes failed, and the slowest took %s", node, failed, writes, slowest)
	})
}

func (ws *writers) stop() {
	ws.cancel()
	ws.running.Wait()
}
