package rooms

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
)

// A forwarder must pass every message of a durable room to its command, in the order of each sender. The
// command fails a third of the time, and the forwarder itself is killed. In full mode it is killed 20 times,
// and a node is killed too.
func (r *roomsWorld) testForwarderDeliversEveryMessage(t *testing.T) {
	messages, kills := 60, 1
	if cluster.Full {
		messages, kills = 10_000, 20
	}
	r.AdminClient.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "forward", "durable": true})
	r.AdminClient.MustChange(t, "PUT", "/v1/rooms/forward/members/alice", jsonObject{"role": "writer"})
	r.AdminClient.MustChange(t, "PUT", "/v1/rooms/forward/members/bob", jsonObject{"role": "reader"})
	dir := t.TempDir()
	out, cursorFile := filepath.Join(dir, "out"), filepath.Join(dir, "place")
	env := map[string]string{"UNIBUS_IDENTITY": r.Bob.SeedFile(t), "OUT": out}
	command := `test $(od -An -N1 -tu1 /dev/urandom) -ge 85 && echo "$(cat) $UNIBUS_ROOM $UNIBUS_SENDER $UNIBUS_SEQ" >> "$OUT"`
	start := func(flags ...string) *exec.Cmd {
		cmd := r.CLICommand(env, append([]string{"room", "sub", "forward", "--state", cursorFile, "--exec", command}, flags...)...)
		cmd.Stderr = os.Stderr
		if err := cmd.Start(); err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
		return cmd
	}
	const injected = "; $(id)" // no shell may run this
	right := regexp.MustCompile(`^(\d+)` + regexp.QuoteMeta(injected) + ` forward alice \d+\n$`)
	handled := func() (numbers []int) {
		raw, _ := os.ReadFile(out)
		for line := range strings.Lines(string(raw)) {
			m := right.FindStringSubmatch(line)
			if m == nil && strings.HasSuffix(line, "\n") {
				t.Fatalf("handed on: %q", line)
			} else if m != nil {
				n, _ := strconv.Atoi(m[1])
				numbers = append(numbers, n)
			}
		}
		return numbers
	}
	running := start()
	cluster.WaitFor(t, 20*time.Second, "a place that is kept before the first message",
		func() error { _, err := os.Stat(cursorFile); return err })
	room := r.OpenRoom(t, r.Alice, "forward")
	runInBackground(t, func() error { // the command may get the last message before its sender has the answer
		ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 10*time.Minute)
		defer cancel()
		var last *sdk.PublishFuture
		for n := range messages {
			last = room.PublishAsync(ctx, sdk.OutgoingMessage{Topic: "n", Data: []byte(strconv.Itoa(n) + injected)})
		}
		_, err := last.Wait(ctx)
		return err
	})
	// If a shell had interpreted a message, the command would fail, and all later waits would hang.
	// So check that first.
	cluster.WaitFor(t, time.Minute, "the first message, as it was sent", func() error {
		if len(handled()) == 0 {
			return errors.New("none is handled")
		}
		return nil
	})
	for k := range kills {
		waitForLineCount(t, out, (k+1)*messages/(kills+2))
		if k == 1 {
			r.Kill(2)
		}
		_ = running.Process.Kill()
		_ = running.Wait()
		running = start()
	}
	r.StartNode(2)
	cluster.WaitFor(t, 10*time.Minute, "the last message", func() error {
		if got := handled(); !slices.Contains(got, messages-1) {
			return fmt.Errorf("%d handled", len(got))
		}
		return nil
	})
	_ = running.Process.Signal(syscall.SIGTERM)
	if err := running.Wait(); running.ProcessState.ExitCode() != 130 {
		t.Errorf("interrupted: %v", err)
	}
	next, repeated := 0, 0
	for _, n := range handled() {
		switch {
		case n == next:
			next++
		case n < next:
			repeated++
		default:
			t.Fatalf("%d was handed on before %d", n, next)
		}
	}
	if next != messages {
		t.Errorf("%d of %d messages were handed on", next, messages)
	}
	t.Logf("%d messages, %d of them more than once, over %d kills", next, repeated, kills)
	r.WaitHealthy(time.Minute)

	// The cursor of --from 1h must be saved before the command has succeeded for the first time.
	cursorFile = filepath.Join(dir, "hour")
	command = "exit 1"
	running = start("--from", "1h")
	cluster.WaitFor(t, 20*time.Second, "the place of an hour ago", func() error {
		raw, err := os.ReadFile(cursorFile)
		if err == nil && !strings.HasPrefix(string(raw), `{"room":"forward","next":1,"at":"`) {
			err = fmt.Errorf("%s", raw)
		}
		return err
	})
	_ = running.Process.Kill()
	_ = running.Wait()

	if !cluster.Full {
		return
	}
	// After a restore, a saved cursor can lie beyond the end of the room. New messages must still be
	// forwarded.
	if err := os.WriteFile(cursorFile, fmt.Appendf(nil, `{"room":"forward","next":%d,"at":%q}`, 2*messages,
		time.Now().UTC().Format(time.RFC3339Nano)), 0o600); err != nil {
		t.Fatal(err)
	}
	within, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	if _, err := room.Publish(within, "n", []byte(strconv.Itoa(messages)+injected)); err != nil {
		t.Fatal(err)
	}
	command = `echo "$(cat) $UNIBUS_ROOM $UNIBUS_SENDER $UNIBUS_SEQ" >> "$OUT"`
	running = start()
	cluster.WaitFor(t, 20*time.Second, "what is new after a restore", func() error {
		if got := handled(); !slices.Contains(got, messages) {
			return fmt.Errorf("%d", got[len(got)-1])
		}
		return nil
	})
	_ = running.Process.Kill()
	_ = running.Wait()
}

// runInBackground runs do beside the test, which fails if do returns an error.
func runInBackground(t *testing.T, do func() error) {
	done := make(chan error, 1)
	go func() { done <- do() }()
	t.Cleanup(func() {
		if err := <-done; err != nil {
			t.Errorf("in the background: %v", err)
		}
	})
}

// waitForLineCount waits until a file has want lines. It fails if the file does not grow for a minute.
func waitForLineCount(t *testing.T, path string, want int) {
	t.Helper()
	for have := 0; have < want; {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		err := cluster.Poll(ctx, func(context.Context) error {
			raw, _ := os.ReadFile(path) // it does not exist at first
			n := bytes.Count(raw, []byte("\n"))
			if n <= have {
				return fmt.Errorf("%d of %d lines", n, want)
			}
			if n < want {
				cluster.Wait(ctx, 100*time.Millisecond)
			}
			have = n
			return nil
		})
		if cancel(); err != nil {
			t.Fatalf("no progress for a minute: %v", err)
		}
	}
}
