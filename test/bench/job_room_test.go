package bench

import (
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
)

// BenchmarkJobRoom measures what the cleanup of a job room costs. Each round publishes jobs and works them off, in turn in a
// durable room and in a job room that has to remove as many as it gets. It runs once, regardless of b.N.
func BenchmarkJobRoom(b *testing.B) {
	rounds, senders, jobs, t := sized(5, 2), sized(32, 4), sized(6400, 400), table{os.Stdout}
	const jobBytes = 512 // as stored
	roomBytes := max(int64(8*jobs*jobBytes), 1<<20)
	payload := make([]byte, 256)
	var sides []func() [2]float64
	for _, keep := range []bus.Retention{{MaxBytes: roomBytes, MinAgeSeconds: 1}, {MaxBytes: roomBytes, Jobs: true}} {
		w := newWorld(b, cluster.Options{})
		q := w.startQueue(b, senders, keep)
		must(b, q.limit(prefetch))
		w.Join(gatewayRoom, w.Admin, bus.Reader)
		js, err := jetstream.NewWithAPIPrefix(w.ConnectNATS(b, 1, w.Admin), protocol.JetStreamPrefix(w.Admin.Key()))
		must(b, err)
		cpu := func() float64 { return w.cpu(cluster.NATS) + w.cpu(cluster.Membership) }
		side := func() [2]float64 {
			began, cpuBefore := time.Now(), cpu()
			runLoad(b, senders, jobs, func(_, c int) error { return q.publish(c, payload) })
			must(b, q.work(jobs))
			if keep.Jobs {
				waitForCleanup(b, js, roomBytes/4)
			}
			return [2]float64{float64(jobs) / time.Since(began).Seconds(), 1000 * (cpu() - cpuBefore) / float64(jobs)}
		}
		for range 3 { // until the job room has more than it keeps
			side()
		}
		sides = append(sides, side)
	}
	t.head("%d alternating rounds of %d jobs of 256 bytes, from %d senders to one worker.", rounds, jobs, senders)
	results := alternate(rounds, sides...)
	for figure, name := range []string{"jobs a second", "CPU of the nodes for a job, in us"} {
		var values [2][]float64
		for side, all := range results {
			for _, r := range all {
				values[side] = append(values[side], r[figure])
			}
		}
		t.ratioRow("job room / durable room: "+name, "", values[1], values[0])
		t.row("  durable room / job room", "", "%.0f / %.0f", median(values[0]), median(values[1]))
	}
}

func waitForCleanup(b *testing.B, js jetstream.JetStream, size int64) {
	cluster.WaitFor(b, time.Minute, "the cleanup", func() error {
		s, err := js.Stream(b.Context(), gatewayStream)
		if err == nil && int64(s.CachedInfo().State.Bytes) > size {
			err = fmt.Errorf("the room has %d bytes", s.CachedInfo().State.Bytes)
		}
		return err
	})
}
