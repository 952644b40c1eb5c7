package forward

import (
	"bytes"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/term"
)

func newTestForwarder(t *testing.T, command string) (f *Forwarder, out *bytes.Buffer, m client.Message) {
	t.Helper()
	out = &bytes.Buffer{}
	c := &term.Console{Out: term.NewScreen(out), Err: term.NewScreen(out), Clock: time.Now, Env: func(string) string { return "" }}
	pair, err := nkeys.CreateUser(nkeys.AlgEd25519)
	if err != nil {
		t.Fatal(err)
	}
	public, _ := pair.PublicKey()
	key, err := bus.ParseUserKey(public)
	if err != nil {
		t.Fatal(err)
	}
	f = &Forwarder{
		Console: c, Command: command, Environ: os.Environ(), Timeout: time.Minute,
		CursorFile: filepath.Join(t.TempDir(), "place"),
	}
	return f, out, client.Message{Room: "ops", Topic: "x", Sender: key, Seq: 7, Next: 8}
}

// The text of a member reaches the command unchanged, and no shell interprets it.
func TestShellDoesNotInterpretMessage(t *testing.T) {
	f, out, m := newTestForwarder(t, `cat; printf ' %s %s' "$UNIBUS_SENDER" "$UNIBUS_SEQ"`)
	m.Data = []byte("$(id) `id`; id \" ' \\ | id")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if err := f.Deliver(ctx, m, "alice"); err != nil || out.String() != string(m.Data)+" alice 7" {
		t.Errorf("%v: %q", err, out)
	}
}

// The command gets the text of a hook's message without the document behind it, which a
// receiver of short messages would refuse every time.
func TestHookDocumentIsNotForwarded(t *testing.T) {
	f, out, m := newTestForwarder(t, "cat")
	m.Data, m.Header = []byte("disk full\n{}"), nats.Header{bus.OriginalHeader: {"10"}}
	if err := f.Deliver(t.Context(), m, "alertmanager"); err != nil || out.String() != "disk full" {
		t.Errorf("%v: %q", err, out)
	}
}

// If the output of a successful command cannot be printed, the command does not get
// the message again.
func TestNoRedeliveryWhenOutputFails(t *testing.T) {
	f, out, m := newTestForwarder(t, `echo run >> "$RUNS"; echo done`)
	runs := filepath.Join(t.TempDir(), "runs")
	f.Environ, f.Console.(*term.Console).Out = append(f.Environ, "RUNS="+runs), term.NewScreen(fullDiskWriter{})
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	if err := f.Deliver(ctx, m, "alice"); err != nil || !strings.Contains(out.String(), "no space left") {
		t.Errorf("%v: %q", err, out)
	}
	if got, err := os.ReadFile(runs); err != nil || string(got) != "run\n" {
		t.Errorf("the command ran: %q, %v", got, err)
	}
}

type fullDiskWriter struct{}

func (fullDiskWriter) Write([]byte) (int, error) { return 0, syscall.ENOSPC }

// The cursor advances only after the command has succeeded, and a cursor file belongs to one room.
func TestCursorAdvancesAfterSuccess(t *testing.T) {
	f, out, m := newTestForwarder(t, `test -e "$DONE"`)
	done := filepath.Join(t.TempDir(), "done")
	f.Environ = append(f.Environ, "DONE="+done)
	ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
	defer cancel()
	if err := f.Deliver(ctx, m, "alice"); err == nil {
		t.Error("a command that fails has taken the message")
	}
	if next, _, err := f.LoadCursor("ops"); next != 0 || err != nil {
		t.Errorf("the place is %d, %v", next, err)
	}
	if err := os.WriteFile(done, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := f.Deliver(t.Context(), m, "alice"); err != nil {
		t.Errorf("%v: %s", err, out)
	}
	if next, at, err := f.LoadCursor("ops"); next != 8 || !at.Equal(m.Time) || err != nil {
		t.Errorf("the place is %d at %s, %v", next, at, err)
	}
	if _, _, err := f.LoadCursor("dev"); bus.CodeOf(err) != bus.Conflict {
		t.Errorf("another room begins at the place of this one: %v", err)
	}
	// containers mount an empty file
	for content, code := range map[string]bus.Code{"": "", `{"room":"ops"`: bus.Invalid, "{}": bus.Invalid} {
		if err := os.WriteFile(f.CursorFile, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		if next, _, err := f.LoadCursor("ops"); next != 0 || bus.CodeOf(err) != code {
			t.Errorf("a file with %q: %d, %v", content, next, err)
		}
	}
	f.CursorFile = t.TempDir()
	if _, _, err := f.LoadCursor("ops"); err == nil || !strings.Contains(err.Error(), "is a directory") {
		t.Errorf("the reason is missing: %v", err)
	}
}

// A message is not redelivered while the cursor cannot be saved.
func TestNoRedeliveryWhenCursorSaveFails(t *testing.T) {
	f, out, m := newTestForwarder(t, `echo run >> "$RUNS"`)
	runs := filepath.Join(t.TempDir(), "runs")
	f.Environ = append(f.Environ, "RUNS="+runs)
	f.CursorFile = filepath.Join(t.TempDir(), "missing", "place")
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	go func() { // the time for a second run begins after the first
		for ; ctx.Err() == nil; <-time.After(10 * time.Millisecond) {
			if got, _ := os.ReadFile(runs); len(got) > 0 {
				time.AfterFunc(300*time.Millisecond, cancel)
				return
			}
		}
	}()
	if err := f.Deliver(ctx, m, "alice"); !errors.Is(err, context.Canceled) {
		t.Errorf("%v: %s", err, out)
	}
	if got, err := os.ReadFile(runs); err != nil || string(got) != "run\n" {
		t.Errorf("the command ran: %q, %v", got, err)
	}
}

// A run that takes too long is stopped, with all processes that it has started.
func TestCommandTimeout(t *testing.T) {
	f, _, m := newTestForwarder(t, "sleep 60 | cat")
	f.Timeout = 100 * time.Millisecond
	began := time.Now()
	if err := f.runCommand(t.Context(), m, "alice", m.Data); err == nil ||
		!strings.Contains(err.Error(), "stopped after 100ms") || time.Since(began) > 50*time.Second {
		t.Errorf("%v after %s", err, time.Since(began))
	}
}

// A message that is deleted while its command keeps failing is skipped.
func TestDeletedMessageIsSkipped(t *testing.T) {
	f, out, m := newTestForwarder(t, "exit 1")
	asked := 0
	f.IsDeleted = func(_ context.Context, seq uint64) (bool, error) {
		if asked++; seq != m.Seq {
			t.Errorf("message %d is asked for", seq)
		}
		return asked == 2, nil
	}
	if err := f.Deliver(t.Context(), m, "alice"); err != nil || asked != 2 ||
		!strings.Contains(out.String(), "message 7 of room ops was deleted meanwhile") {
		t.Errorf("%v after %d questions: %s", err, asked, out)
	}
	if next, _, err := f.LoadCursor("ops"); next != 8 || err != nil {
		t.Errorf("the place is %d, %v", next, err)
	}
}

// A destination that rejects a message gets the same bytes in every attempt, and the cursor waits for it. That holds even
// if the destination would accept a shorter text, or valid UTF-8.
func TestRejectedMessageStaysWhole(t *testing.T) {
	t.Parallel()
	f, _, m := newTestForwarder(t, `size=$(wc -c); echo $size >> "$SIZES"; test $size -le 1200`)
	sizes := filepath.Join(t.TempDir(), "sizes")
	f.Environ = append(f.Environ, "SIZES="+sizes)
	m.Data = []byte("\xff" + strings.Repeat("x", 2999))

	// The delays before the eleventh attempt add up to ten seconds.
	const attempts = 11
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	retries := 0
	f.IsDeleted = func(context.Context, uint64) (bool, error) {
		if retries++; retries == attempts-1 {
			cancel()
		}
		return false, nil
	}
	if err := f.Deliver(ctx, m, "alice"); !errors.Is(err, context.Canceled) {
		t.Errorf("a rejected message counts as forwarded: %v", err)
	}

	if got, err := os.ReadFile(sizes); err != nil || string(got) != strings.Repeat("3000\n", attempts) {
		t.Errorf("the attempts had these sizes: %q, %v", got, err)
	}
	if next, _, err := f.LoadCursor("ops"); next != 0 || err != nil {
		t.Errorf("the cursor has moved to %d: %v", next, err)
	}
}

// Concurrent RunOnce calls each get their own environment.
func TestRunOnceConcurrently(t *testing.T) {
	f, _, m := newTestForwarder(t, `printf %s "$UNIBUS_TO" > "$UNIBUS_FILE"`)
	f.Environ = append(make([]string, 0, 2*len(f.Environ)+10), f.Environ...) // as os.Environ returns it if a variable was removed
	dir := t.TempDir()
	var all sync.WaitGroup
	for i := range 20 {
		all.Go(func() {
			who := strconv.Itoa(i)
			file := filepath.Join(dir, who)
			if err := f.RunOnce(t.Context(), m, "caller", "UNIBUS_TO="+who, "UNIBUS_FILE="+file); err != nil {
				t.Error(err)
			}
			if got, err := os.ReadFile(file); err != nil || string(got) != who {
				t.Errorf("the command for %s: %q, %v", who, got, err)
			}
		})
	}
	all.Wait()
}
