package power

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// Disks become full under load: one, and then all three. When they have space again, the nodes return by themselves. They
// see no damage, and have lost nothing.
func TestFullDisks(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	w := newWorld(t, cluster.Options{Long: true}, 1, bus.DuplicateWindow)
	for _, nodes := range [][]int{{2}, {1, 2, 3}} {
		stop, finish := w.startLoad(usualPause)
		w.runFor(5 * time.Second)
		before := map[int]int{}
		for _, i := range nodes {
			before[i] = w.countFailedWrites(i)
		}
		w.waitFor(time.Minute, fmt.Sprint("the servers ", nodes, " to find their disks full"), func() error {
			failed := 0
			for _, i := range nodes {
				if w.fillDisk(i); w.countFailedWrites(i) > before[i] { // again, because the servers delete files too
					failed++
				}
			}
			if failed < min(2, len(nodes)) { // without a quorum the third may have nothing to write
				return fmt.Errorf("only %d have", failed)
			}
			return nil
		})
		w.runFor(20 * time.Second)
		stop()
		for _, i := range nodes {
			check(t, os.Remove(w.ballast(i)))
		}
		w.waitServing(time.Now())
		finish()
		w.verify()
	}
	w.finish(5)
}

// A stream whose only replica is on a full disk is listed as unavailable, until the disk has space again.
func TestFullDiskHidesNoStream(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	w := newAccountWorld(t, cluster.Options{}, 1)
	js := w.programs.js[shop]
	var single jetstream.Stream
	w.mustConfirm(func(ctx context.Context) (err error) {
		single, err = js.CreateStream(ctx, jetstream.StreamConfig{Name: "SINGLE", Replicas: 1})
		return err
	})
	node := slices.IndexFunc(w.Nodes(), func(i int) bool { return w.Node(i) == single.CachedInfo().Cluster.Leader }) + 1
	isListedAs := func(condition string) func() error {
		return func() error {
			cluster.Wait(t.Context(), time.Second) // each run is a process
			r := w.CLI("stream", "list", "--api-url", w.APIURL(node%3+1))
			if !strings.Contains(strings.Join(strings.Fields(r.Stdout), " "), "shop/SINGLE "+condition) {
				return fmt.Errorf("%+v", r)
			}
			return nil
		}
	}
	w.waitFor(time.Minute, "the stream to be listed", isListedAs("ok"))
	w.waitFor(time.Minute, "the stream to refuse a message", func() error {
		w.fillDisk(node)
		if _, err := js.Publish(t.Context(), "SINGLE", make([]byte, 512<<10)); err == nil {
			return errors.New("it is stored")
		}
		return nil
	})
	// Nothing supervises the server meanwhile, because the streams of one that was stopped are unavailable anyway.
	cluster.WaitFor(t, 2*time.Minute, "the stream to be unavailable", isListedAs("unavailable"))
	check(t, os.Remove(w.ballast(node)))
	w.waitFor(3*time.Minute, "the stream to be back", isListedAs("ok"))
}

func (m *machines) ballast(node int) string { return filepath.Join(m.NodeDir(node), "ballast") }

func (m *machines) fillDisk(node int) {
	m.t.Helper()
	f := must(os.OpenFile(m.ballast(node), os.O_CREATE|os.O_WRONLY, 0o600))(m.t)
	defer func() { _ = f.Close() }()
	end := must(f.Stat())(m.t).Size()
	for size := int64(64 << 20); size >= 4096; {
		switch err := syscall.Fallocate(int(f.Fd()), 0, end, size); {
		case err == nil:
			end += size
		case errors.Is(err, syscall.ENOSPC):
			size /= 2
		default:
			m.t.Fatal(err)
		}
	}
}

func (m *machines) countFailedWrites(node int) int {
	log, _ := os.ReadFile(m.LogFile(node, cluster.NATS))
	return strings.Count(string(log), "no space left")
}
