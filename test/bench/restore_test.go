package bench

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/internal/natsd/appstream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// restoreSizeEnv sets the megabytes that BenchmarkRestore restores.
const restoreSizeEnv = "UNIBUS_BENCH_RESTORE_MB"

// BenchmarkRestore compares the restore of an account with that of the nats program, on the same cluster. That program returns when the
// leaders have the streams, and checks nothing; unibusctl returns when all replicas have them, and it has read them back. It runs once,
// regardless of b.N.
func BenchmarkRestore(b *testing.B) {
	megabytes, err := strconv.Atoi(cmp.Or(os.Getenv(restoreSizeEnv), sized("1000", "20")))
	must(b, err)
	rounds := sized(3, 1)
	r := newRestoreBench(b, megabytes)
	// Each size gets a quarter of the data, from small events to the chunks of objects.
	for _, messageBytes := range []int{1 << 10, 8 << 10, 32 << 10, 128 << 10} {
		r.fill(fmt.Sprint("OF", messageBytes), megabytes<<20/4/messageBytes, messageBytes)
	}
	key := filepath.Join(r.dir, "key")
	file := filepath.Join(r.dir, "unibus.backup")
	stock := filepath.Join(r.dir, "nats")
	r.unibusctl("backup", "key", "--out", key)
	r.unibusctl("--direct", "backup", "create", "--out", file, "--recipients-file", key+".pub")
	r.nats("backup", "account", stock, "--force")

	restore := []string{"--direct", "restore", file, "--age-identity", key, "--account", "shop"}
	times := alternate(rounds,
		func() restoreTimes { return r.measure(func() { r.unibusctl(append(restore, "--yes")...) }) },
		func() restoreTimes { return r.measure(func() { r.nats("backup", "restore", "account", stock) }) },
	)
	r.deleteStreams()
	began := time.Now()
	r.unibusctl(append(restore, "--dry-run")...)
	planning := time.Since(began)

	returned := func(t restoreTimes) float64 { return t.returned.Seconds() }
	replicated := func(t restoreTimes) float64 { return t.replicated.Seconds() }
	ours := figures(times[0], returned)
	out := table{os.Stdout}
	out.head("%d alternating rounds of %d MB in %d streams with three replicas.", rounds, megabytes, len(r.counts))
	out.ratioRow("restore: unibusctl / nats, until all replicas have it", "at most 1.5", ours, figures(times[1], replicated))
	out.ratioRow("restore: unibusctl / nats, until the command ends", "", ours, figures(times[1], returned))
	processor := func(t restoreTimes) float64 { return t.processor }
	out.ratioRow("restore: unibusctl / nats, processor time with the servers", "", figures(times[0], processor), figures(times[1], processor))
	out.row("  seconds, unibusctl", "", "%.1f", median(ours))
	out.row("  seconds, unibusctl before its first stream", "", "%.1f", planning.Seconds())
	out.row("  seconds, nats until all replicas have it", "", "%.1f", median(figures(times[1], replicated)))
	out.row("  seconds, nats until it ends", "", "%.1f", median(figures(times[1], returned)))
}

type restoreBench struct {
	b      *testing.B
	c      *cluster.Cluster
	js     jetstream.JetStream
	survey sys.AppSurvey
	dir    string
	seed   string
	counts map[string]int // of messages, by stream
}

type restoreTimes struct {
	returned, replicated time.Duration
	processor            float64 // seconds, of the program and the servers
}

// processorTime returns the seconds that the servers, and the programs that have ended, have used so far.
func (r *restoreBench) processorTime() float64 {
	var ended syscall.Rusage
	must(r.b, syscall.Getrusage(syscall.RUSAGE_CHILDREN, &ended))
	sum := time.Duration(ended.Utime.Nano() + ended.Stime.Nano()).Seconds()
	for _, i := range r.c.Nodes() {
		used, err := processCPU(r.c.PID(i, cluster.NATS))
		must(r.b, err)
		sum += used / 1000 // from milliseconds
	}
	return sum
}

func newRestoreBench(b *testing.B, megabytes int) *restoreBench {
	user := team.NewPerson(b, "app")
	c := startWithAccount(b, user, fmt.Sprintf("disk=%dMB", 4*megabytes))
	r := &restoreBench{b: b, c: c, dir: b.TempDir(), counts: map[string]int{}}
	r.survey = sys.AppSurvey{Conn: c.Sys(), IsSystem: true, Nodes: []string{"n1", "n2", "n3"}}
	r.seed = filepath.Join(r.dir, "app.nk")
	seed, err := user.Pair.Seed()
	must(b, err)
	must(b, os.WriteFile(r.seed, seed, 0o600))
	nc, err := c.Dial(1, nats.Nkey(user.Key().NKey(), user.Pair.Sign))
	must(b, err)
	r.js, err = jetstream.New(nc, jetstream.WithDefaultTimeout(stallTimeout))
	must(b, err)
	return r
}

// fill stores messages that cannot be compressed.
func (r *restoreBench) fill(name string, count, messageBytes int) {
	const windowBytes = 2 << 20
	cluster.WaitFor(r.b, stallTimeout, "the stream", func() error {
		_, err := r.js.CreateStream(r.b.Context(), jetstream.StreamConfig{Name: name, Replicas: 3})
		return err
	})
	random := rand.NewChaCha8([32]byte{})
	for n := 1; n <= count; n++ {
		payload := make([]byte, messageBytes)
		_, _ = random.Read(payload)
		_, err := r.js.PublishAsync(name, payload)
		must(r.b, err)
		if n%(windowBytes/messageBytes) == 0 || n == count {
			<-r.js.PublishAsyncComplete()
		}
	}
	r.counts[name] = count
}

func (r *restoreBench) unibusctl(args ...string) {
	if result := r.c.CLI(args...); result.Code != 0 {
		r.b.Fatalf("unibusctl %s: %s", strings.Join(args, " "), result.Stderr)
	}
}

func (r *restoreBench) nats(args ...string) {
	login := []string{"--no-context", "--server", r.c.NATSURL(1), "--tlsca", r.c.CA(), "--nkey", r.seed, "--timeout", "1m"}
	cmd := exec.CommandContext(r.b.Context(), cluster.NatsCLI(r.b), append(login, args...)...)
	cmd.Env = []string{"HOME=" + r.dir}
	if out, err := cmd.CombinedOutput(); err != nil {
		r.b.Fatalf("nats %s: %v: %s", strings.Join(args, " "), err, out)
	}
}

func (r *restoreBench) deleteStreams() {
	for name := range r.counts {
		must(r.b, r.js.DeleteStream(r.b.Context(), name))
	}
	cluster.WaitFor(r.b, stallTimeout, "an empty account", func() error {
		for _, i := range r.c.Nodes() {
			if left, _ := filepath.Glob(filepath.Join(r.c.StoreDir(i), "jetstream", "APP_shop", "streams", "*", "msgs")); len(left) > 0 {
				return fmt.Errorf("%q", left)
			}
		}
		info, err := r.js.AccountInfo(r.b.Context())
		if err == nil && info.Store > 0 {
			err = fmt.Errorf("it has %d bytes", info.Store)
		}
		return err
	})
}

func (r *restoreBench) measure(restore func()) restoreTimes {
	r.deleteStreams()
	return r.timeUntilWhole(restore)
}

func (r *restoreBench) timeUntilWhole(restore func()) (t restoreTimes) {
	before := r.processorTime()
	began := time.Now()
	restore()
	t.returned = time.Since(began)
	// A leader calls its followers current before they have begun to copy, so each server is asked.
	cluster.WaitFor(r.b, 30*time.Minute, "the replicas", func() error {
		byNode, err := appstream.ReplicasByNode(r.b.Context(), r.survey, "shop")
		for _, node := range r.survey.Nodes {
			held := map[string]int{}
			for _, replica := range byNode[node] {
				held[replica.Name] = int(replica.State.Messages)
			}
			if !maps.Equal(held, r.counts) {
				return fmt.Errorf("%s has %v", node, held)
			}
		}
		return err
	})
	t.replicated = time.Since(began)
	t.processor = r.processorTime() - before
	return t
}
