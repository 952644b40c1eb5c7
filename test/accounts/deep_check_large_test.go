package accounts

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// manyMessages is more than a client can buffer, and more than the largest window of a push consumer.
const manyMessages = 400_000

// fillLarge creates the stream LARGE with three replicas. The payload of each message names its sequence.
func (w shopWorld) fillLarge(messages int) {
	w.t.Helper()
	began := time.Now()
	js := w.jetStream(1)
	createStream(w.t, js, jetstream.StreamConfig{Name: "LARGE", Replicas: 3}, 0)
	moveLeader(w.t, js, "LARGE", "n1")
	const batch = 5000
	for seq := 1; seq <= messages; seq++ {
		if seq%batch != 0 {
			noError(w.t, js.Conn().Publish("LARGE", payloadOf(seq)))
			continue
		}
		ctx, cancel := context.WithTimeout(w.t.Context(), 2*time.Minute)
		ack, err := js.Publish(ctx, "LARGE", payloadOf(seq))
		cancel()
		if err != nil || ack.Sequence != uint64(seq) {
			tier.GiveUp(w.t, "message %d: %+v, %v", seq, ack, err)
		}
	}
	w.waitForOutput(0, "cluster gate")
	w.t.Logf("stored %d messages in %s", messages, time.Since(began).Round(time.Second))
}

func payloadOf(seq int) []byte { return fmt.Appendf(nil, "order %010d", seq) }

// changeMessage flips a bit in one payload of a stopped server's replica of LARGE.
func changeMessage(t *testing.T, store string, seq int) {
	t.Helper()
	blocks, err := filepath.Glob(messageFile(store, "LARGE", "*.blk"))
	noError(t, err)
	for _, path := range blocks {
		data, err := os.ReadFile(path)
		noError(t, err)
		if at := bytes.Index(data, payloadOf(seq)); at >= 0 {
			data[at] ^= 1
			noError(t, os.WriteFile(path, data, 0o600))
			return
		}
	}
	t.Fatalf("no block has message %d", seq)
}

// runningCheck is a cluster check --deep --json that a test can disturb.
type runningCheck struct {
	t              *testing.T
	cmd            *exec.Cmd
	began          time.Time
	stdout, stderr bytes.Buffer
}

func (w shopWorld) startCheck(flags ...string) *runningCheck {
	w.t.Helper()
	c := &runningCheck{t: w.t, began: time.Now(), cmd: w.CLICommand(nil, append(flags, "cluster", "check", "--deep", "--json")...)}
	c.cmd.Stdout = &c.stdout
	c.cmd.Stderr = &c.stderr
	noError(w.t, c.cmd.Start())
	return c
}

// wait returns the report, whose code must be the exit code, and the most memory that the check has used.
func (c *runningCheck) wait() (report deepReport, peakMiB int) {
	c.t.Helper()
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = c.cmd.Wait() // the exit code tells
	}()
	look := time.NewTicker(50 * time.Millisecond)
	defer look.Stop()
	for isRunning := true; isRunning; {
		select {
		case <-ended:
			isRunning = false
		case <-look.C:
			if kib, err := cluster.ProcessMemoryKiB(c.cmd.Process.Pid, "VmHWM"); err == nil {
				peakMiB = int(kib >> 10)
			}
		}
	}
	state := c.cmd.ProcessState
	c.t.Logf("after %s, with %s of CPU and %d MiB:\n%s", time.Since(c.began).Round(time.Second),
		(state.UserTime() + state.SystemTime()).Round(time.Second), peakMiB, &c.stderr)
	decode(c.t, c.stdout.String(), &report)
	c.t.Log(report.Line)
	if state.ExitCode() != report.Code {
		c.t.Errorf("exit code %d: %+v", state.ExitCode(), report)
	}
	return report, peakMiB
}

// The deep check finds one changed message among 5 million, in bounded memory. The nodes are those of a release, because the check must
// need no right that they do not give.
func TestDeepCheckFindsOneMessageAmongMillions(t *testing.T) {
	tier.Long(t, tier.Alone)
	t.Parallel()
	messages := manyMessages
	if cluster.Full {
		messages = 5_000_000
	}
	changed := messages - messages/10
	now := cluster.Binaries(t)
	w := startShop(t, "disk=3GB", cluster.Options{Bin: cluster.Released(t, cluster.Release12b), Long: true})
	w.fillLarge(messages)
	w.stopNode(3)
	changeMessage(t, w.StoreDir(3), changed)
	w.startUnchecked(3)
	w.WaitHealthy(2 * time.Minute)
	w.waitForOutput(0, "cluster gate")
	w.Bin = now

	r, peakMiB := w.startCheck().wait()
	got := r.of("LARGE")
	want := fmt.Sprintf("n3 lacks messages that the others hold: 1 in all, the first at %d", changed)
	if r.Code != 2 || got.Compared != "messages" || !slices.Equal(got.accused(), []string{"n3"}) || got.Differences[0].Found != want {
		t.Errorf("message %d is not found: %+v", changed, r)
	}
	const maxMiB = 200
	if len(r.Unread) > 0 || peakMiB > maxMiB {
		t.Errorf("with %d MiB, it has not read %v", peakMiB, r.Unread)
	}
}

// A deep check that could not read a stream to its end says UNKNOWN, and names the stream. A slow link alone is no reason.
func TestDeepCheckThatIsCutShortIsUnknown(t *testing.T) {
	tier.Long(t, tier.Heavy)
	t.Parallel()
	w := startShop(t, "disk=1GB", cluster.Options{Long: true})
	w.fillLarge(manyMessages)
	wantUnknown := func(t *testing.T, r deepReport, words string) {
		t.Helper()
		isNamed := slices.Contains(r.unreadStreams(), "shop/LARGE") && strings.Contains(r.Line, "shop/LARGE")
		if r.Code != 3 || !strings.HasPrefix(r.Line, "UNKNOWN: not read: ") || !isNamed || !strings.Contains(r.Line, words) {
			t.Errorf("want UNKNOWN with %q: %+v", words, r)
		}
	}
	// checkWhile holds a check through the server of a node in the middle of its read, until the fault is there.
	checkWhile := func(w shopWorld, node int, fault func()) deepReport {
		w.t.Helper()
		nc := w.connectShop(1)
		defer nc.Close()
		created, err := nc.SubscribeSync("$JS.EVENT.ADVISORY.CONSUMER.CREATED.LARGE.*")
		noError(w.t, cmp.Or(err, nc.Flush()))
		check := w.startCheck("--nats-url", w.NATSURL(node))
		const consumersUnderWay = 40 // the check creates about 9 for every 15,000 messages
		for range consumersUnderWay {
			_, err := created.NextMsg(2 * time.Minute)
			noError(w.t, err)
		}
		noError(w.t, check.cmd.Process.Signal(syscall.SIGSTOP))
		fault()
		noError(w.t, check.cmd.Process.Signal(syscall.SIGCONT))
		r, _ := check.wait()
		return r
	}
	waitUntilWhole := func(w shopWorld) {
		w.t.Helper()
		w.WaitHealthy(2 * time.Minute)
		w.waitForOutput(0, "cluster gate")
	}

	t.Run("from far away", func(t *testing.T) {
		w := w.in(t)
		far := w.StartLink(100*time.Millisecond, 20_000_000)
		if r, _ := w.startCheck("--nats-url", far.NATSURL(1)).wait(); r.Code != 0 || len(r.Unread)+len(r.NotJudged) > 0 || r.of("LARGE").Compared != "messages" {
			t.Errorf("%+v", r)
		}
	})
	t.Run("timeout", func(t *testing.T) {
		w := w.in(t)
		slow := w.StartLink(0, 4_000_000) // the headers of LARGE need five minutes
		r, _ := w.startCheck("--nats-url", slow.NATSURL(1), "--timeout", "30s").wait()
		wantUnknown(t, r, "--timeout 30s has passed; next: repeat the check without --timeout")
	})
	for name, through := range map[string]int{"another node dies": 1, "its own node dies": 3} {
		t.Run(name, func(t *testing.T) {
			w := w.in(t)
			wantUnknown(t, checkWhile(w, through, func() { w.Kill(3) }), "next: unibusctl status")
			w.StartNode(3)
			waitUntilWhole(w)
		})
	}
	t.Run("two nodes freeze", func(t *testing.T) {
		w := w.in(t)
		wantUnknown(t, checkWhile(w, 1, func() { w.Pause(2); w.Pause(3) }), "next: unibusctl status")
		w.Resume(2)
		w.Resume(3)
	})
}
