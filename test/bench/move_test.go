package bench

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
)

const (
	// moveSizeEnv sets the megabytes that BenchmarkMove copies, and moveRoundsEnv how often.
	moveSizeEnv   = "UNIBUS_BENCH_MOVE_MB"
	moveRoundsEnv = "UNIBUS_BENCH_MOVE_ROUNDS"
)

// BenchmarkMove compares migrate copy with a backup and a restore of the nats program, from one plain server into the same cluster.
// That program returns when the leaders have the streams, and checks nothing; unibusctl returns when all replicas have them, and it has
// read them back. It runs once, regardless of b.N.
func BenchmarkMove(b *testing.B) {
	megabytes, err := strconv.Atoi(cmp.Or(os.Getenv(moveSizeEnv), sized("1000", "20")))
	must(b, err)
	rounds, err := strconv.Atoi(cmp.Or(os.Getenv(moveRoundsEnv), sized("3", "1")))
	must(b, err)
	r := newRestoreBench(b, megabytes)
	url, old := r.startOldServer()
	// Each size gets a quarter of the data, from small events to the chunks of objects.
	for _, messageBytes := range []int{1 << 10, 8 << 10, 32 << 10, 128 << 10} {
		name := fmt.Sprint("OF", messageBytes)
		r.counts[name] = megabytes << 20 / 4 / messageBytes
		fillOldStream(b, old, name, r.counts[name], messageBytes)
		_, err := r.js.CreateStream(b.Context(), jetstream.StreamConfig{Name: name}) // each measurement begins by deleting it
		must(b, err)
	}

	stock := filepath.Join(r.dir, "nats")
	withNATS := func() {
		cmd := exec.CommandContext(b.Context(), cluster.NatsCLI(b), "--no-context", "--server", url, "--timeout", "1m", "backup", "account", stock, "--force")
		cmd.Env = []string{"HOME=" + r.dir}
		if out, err := cmd.CombinedOutput(); err != nil {
			b.Fatalf("nats backup: %v: %s", err, out)
		}
		for name := range r.counts {
			r.nats("backup", "restore", "stream", filepath.Join(stock, name), "--replicas", "3")
		}
	}
	times := alternate(rounds,
		func() restoreTimes {
			return r.measure(func() { r.unibusctl("migrate", "copy", "shop", "--from", url, "--final") })
		},
		func() restoreTimes {
			must(b, os.RemoveAll(stock))
			return r.measure(withNATS)
		},
	)

	returned := func(t restoreTimes) float64 { return t.returned.Seconds() }
	replicated := func(t restoreTimes) float64 { return t.replicated.Seconds() }
	ours := figures(times[0], replicated)
	out := table{os.Stdout}
	out.head("%d alternating rounds of %d MB in %d streams, from one server to three replicas.", rounds, megabytes, len(r.counts))
	out.ratioRow("move: unibusctl / nats, until all replicas have it", "at most 1", ours, figures(times[1], replicated))
	out.ratioRow("move: unibusctl / nats, until the commands end", "", figures(times[0], returned), figures(times[1], returned))
	out.row("  seconds, unibusctl", "", "%.1f", median(ours))
	out.row("  seconds from its end until all replicas have it", "", "%.1f",
		median(figures(times[0], func(t restoreTimes) float64 { return (t.replicated - t.returned).Round(time.Millisecond).Seconds() })))
	out.row("  seconds, nats until all replicas have it", "", "%.1f", median(figures(times[1], replicated)))
	out.row("  seconds, nats until it ends", "", "%.1f", median(figures(times[1], returned)))
}

// fillOldStream stores messages that cannot be compressed. It waits for an acknowledgement only after every few
// messages, which is several times quicker.
func fillOldStream(b *testing.B, js jetstream.JetStream, name string, count, messageBytes int) {
	const windowBytes = 4 << 20
	_, err := js.CreateStream(b.Context(), jetstream.StreamConfig{Name: name})
	must(b, err)
	random := rand.NewChaCha8([32]byte{})
	payload := make([]byte, messageBytes)
	for n := 1; n <= count; n++ {
		_, _ = random.Read(payload)
		if n%(windowBytes/messageBytes) == 0 || n == count {
			_, err = js.Publish(b.Context(), name, payload)
		} else {
			err = js.Conn().Publish(name, payload)
		}
		must(b, err)
	}
}

// startOldServer starts a plain server, from which the admin may move streams.
func (r *restoreBench) startOldServer() (string, jetstream.JetStream) {
	b := r.b
	r.unibusctl("account", "grant", "shop", "admin")
	port := strconv.Itoa(cluster.ReservePorts(b))
	url := "nats://127.0.0.1:" + port
	external.Start(b, filepath.Join(r.c.Bin, "nats-server"), "--addr", "127.0.0.1", "--port", port, "--jetstream", "--store_dir", b.TempDir())
	var nc *nats.Conn
	cluster.WaitFor(b, stallTimeout, "the old server", func() (err error) {
		nc, err = nats.Connect(url)
		return err
	})
	b.Cleanup(nc.Close)
	old, err := jetstream.New(nc, jetstream.WithDefaultTimeout(stallTimeout))
	must(b, err)
	return url, old
}
