package bench

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const smallMessageBytes = 128

// BenchmarkManyMessages is like BenchmarkRestore, for streams of small messages and a bucket with many deletes. It runs once, regardless
// of b.N.
func BenchmarkManyMessages(b *testing.B) {
	scale := sized(1, 20)
	r := newRestoreBench(b, 1000)
	url, old := r.startOldServer()
	key := filepath.Join(r.dir, "key")
	r.unibusctl("backup", "key", "--out", key)
	out := table{os.Stdout}
	out.head("Restores of messages of %d bytes, until three replicas are whole.", smallMessageBytes)
	for _, data := range []struct {
		name                      string
		messages, deletes, rounds int
	}{{"SHORT", 300_000, 0, sized(3, 1)}, {"KV_keys", 500_000, 200_000, 1}, {"LONG", 3_000_000, 0, 1}} {
		messages, deletes := data.messages/scale, data.deletes/scale
		what := fmt.Sprint(messages, " messages")
		if deletes > 0 {
			what = fmt.Sprintf("%d keys, %d deletes", messages, deletes)
			fillOldBucket(b, old, messages, deletes)
		} else {
			fillOldStream(b, old, data.name, messages, smallMessageBytes)
		}
		r.counts = map[string]int{data.name: messages}
		moved := r.timeUntilWhole(func() { r.unibusctl("migrate", "copy", "shop", "--from", url, "--final") })
		must(b, old.DeleteStream(b.Context(), data.name))
		stock := filepath.Join(r.dir, data.name)
		file := stock + ".backup"
		r.unibusctl("--direct", "backup", "create", "--out", file, "--recipients-file", key+".pub")
		r.nats("backup", "account", stock, "--force")

		var used usage
		restore := func() {
			used = r.runMeasured("--direct", "restore", file, "--age-identity", key, "--account", "shop", "--yes")
		}
		times := alternate(data.rounds,
			func() restoreTimes { return r.measure(restore) },
			func() restoreTimes { return r.measure(func() { r.nats("backup", "restore", "account", stock) }) },
		)
		r.deleteStreams()
		replicated := func(t restoreTimes) float64 { return t.replicated.Seconds() }
		ours, theirs := figures(times[0], replicated), figures(times[1], replicated)
		out.ratioRow(what+": unibusctl / nats", "at most 1.5", ours, theirs)
		out.row("  seconds: unibusctl, nats, migrate copy", "", "%.1f, %.1f, %.1f", median(ours), median(theirs), replicated(moved))
		out.row("  MB of memory of unibusctl", "at most 200", "%d", used.megabytes)
	}
}

// BenchmarkLargeAccount moves, backs up and restores 5 GB in 10 million messages with default settings. It needs 23 GB of disk, and runs
// once, regardless of b.N.
func BenchmarkLargeAccount(b *testing.B) {
	scale := sized(1, 200)
	r := newRestoreBench(b, 5000/scale)
	url, old := r.startOldServer()
	r.counts = map[string]int{"EVENTS": 9_460_000 / scale, "FILES": 40_000 / scale, "KV_keys": 500_000 / scale}
	fillOldStream(b, old, "EVENTS", r.counts["EVENTS"], 210)
	fillOldStream(b, old, "FILES", r.counts["FILES"], 64<<10)
	fillOldBucket(b, old, r.counts["KV_keys"], 200_000/scale)
	account, err := old.AccountInfo(b.Context())
	must(b, err)
	out := table{os.Stdout}
	out.head("%d MB in the messages %v.", account.Store/1e6, r.counts)
	step := func(name string, args ...string) {
		var used usage
		took := r.timeUntilWhole(func() { used = r.runMeasured(args...) })
		out.row(name, "", "%.0f s; processor %.0f s, of which unibusctl %.0f s in %d MB",
			took.replicated.Seconds(), took.processor, used.processor.Seconds(), used.megabytes)
	}

	step("move", "migrate", "copy", "shop", "--from", url, "--final")
	for name := range r.counts {
		must(b, old.DeleteStream(b.Context(), name))
	}
	key := filepath.Join(r.dir, "key")
	file := filepath.Join(r.dir, "unibus.backup")
	r.unibusctl("backup", "key", "--out", key)
	step("backup", "--direct", "backup", "create", "--out", file, "--recipients-file", key+".pub")
	info, err := os.Stat(file)
	must(b, err)
	out.row("  MB of its file", "", "%d", info.Size()/1e6)
	r.deleteStreams()
	step("restore", "--direct", "restore", file, "--age-identity", key, "--account", "shop", "--yes")
}

// usage is what one command has needed.
type usage struct {
	processor time.Duration
	megabytes int64
}

// runMeasured runs unibusctl, which shows its progress with -v.
func (r *restoreBench) runMeasured(args ...string) usage {
	var output strings.Builder
	cmd := r.c.CLICommand(nil, args...)
	cmd.Stdout, cmd.Stderr = &output, &output
	if testing.Verbose() {
		cmd.Stdout, cmd.Stderr = os.Stderr, os.Stderr
	}
	if err := cmd.Run(); err != nil {
		r.b.Fatalf("unibusctl %s: %v: %s", strings.Join(args, " "), err, &output)
	}
	state := cmd.ProcessState
	return usage{state.UserTime() + state.SystemTime(), state.SysUsage().(*syscall.Rusage).Maxrss << 10 / 1e6}
}

// fillOldBucket fills the bucket keys, and deletes keys all over it. Each delete leaves a gap and a marker.
func fillOldBucket(b *testing.B, js jetstream.JetStream, keys, deletes int) {
	const window = 5000
	_, err := js.CreateKeyValue(b.Context(), jetstream.KeyValueConfig{Bucket: "keys"})
	must(b, err)
	random := rand.NewChaCha8([32]byte{})
	value := make([]byte, smallMessageBytes)
	for n := range keys + deletes {
		_, _ = random.Read(value)
		m := &nats.Msg{Subject: fmt.Sprint("$KV.keys.", n), Data: value}
		if n >= keys {
			m = &nats.Msg{Subject: fmt.Sprint("$KV.keys.", (n-keys)*keys/deletes), Header: nats.Header{"KV-Operation": {"DEL"}}}
		}
		if n%window == 0 || n == keys+deletes-1 {
			_, err = js.PublishMsg(b.Context(), m)
		} else {
			err = js.Conn().PublishMsg(m)
		}
		must(b, err)
	}
}
