// Package forward delivers the messages of a room to a shell command, one at a time. It retries each message
// until the command succeeds, and stores its cursor in a file or on the bus. Messages of a durable room are thus
// delivered at least once and in order, even if the process is killed.
package forward

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/term"
)

const (
	firstWait = 10 * time.Millisecond
	lastWait  = time.Minute
	// warnBackoff is the shortest retry delay that prints a warning.
	toldAfter = time.Second
	// shutdownGrace is how long a running command may continue after ctx has ended. If it succeeds in that time,
	// the message is not redelivered.
	lastMoment = 5 * time.Second
	mostOutput = 64 << 10
	// deletedCheckTimeout limits the request that checks whether a message was deleted.
	askWithin = 10 * time.Second
	// truncateAfter is how long the command may reject a message before it gets a version truncated to about
	// maxTruncatedBytes. ntfy accepts 4,095 bytes of UTF-8, and chat services often 2,000 characters.
	shortAfter = 5 * time.Second
	mostShort  = 1000
	// truncateWindow is how long after a truncation further rejected messages are truncated at once, so that
	// thirty long messages delay an alert no more than one does.
	strictFor = 10 * time.Second
)

// Forwarder runs a command for each message. Only RunOnce is safe for concurrent use.
type Forward struct {
	*term.Console
	Command string        // for /bin/sh
	Environ []string      // the command's environment, without the per-message variables
	Within  time.Duration // limit for one run, after which the command is killed and counts as failed
	Place   string        // path of the cursor file; empty: the cursor is not stored
	Hold    *Hold         // stores the cursor on the bus instead; may be nil
	// IsDeleted reports whether a stored message has been deleted. It may be nil.
	Hidden func(ctx context.Context, seq uint64) (bool, error)

	strict time.Time // when the command last rejected a message but accepted its truncated version
}

// storedCursor is the JSON content of CursorFile: see client.FromPlace.
type place struct {
	Room bus.RoomID `json:"room"`
	Next uint64     `json:"next"`
	At   time.Time  `json:"at"`
}

// LoadCursor reads the room's cursor from CursorFile. next is 0 if there is none yet.
func (f *Forward) Next(room bus.RoomID) (next uint64, at time.Time, err error) {
	if f.Place == "" {
		return 0, at, nil
	}
	raw, err := os.ReadFile(f.Place)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, at, nil
	}
	if err != nil {
		return 0, at, bus.E(bus.Invalid, "the position in room %s cannot be read: %w", room, err)
	}
	if len(bytes.TrimSpace(raw)) == 0 { // pre-created for a container, which can only mount an existing file
		return 0, at, nil
	}
	var p place
	switch err := json.Unmarshal(raw, &p); {
	case err != nil || p.Next == 0:
		return 0, at, bus.E(bus.Invalid, "%s contains no position in a room; without this file, the command gets only new messages", f.Place).WithHint("mv %s %s", f.Place, f.Place+".old")
	case p.Room != room:
		return 0, at, bus.E(bus.Conflict, "%s contains a position in room %s, not in %s: each room needs a file of its own", f.Place, p.Room, room)
	}
	return p.Next, p.At, nil
}

// SaveCursor stores the position from which to resume.
func (f *Forward) Keep(room bus.RoomID, next uint64, at time.Time) error {
	if f.Hold != nil {
		f.Hold.Done(next, at)
		return nil
	}
	if f.Place == "" || next == 0 {
		return nil
	}
	raw, err := json.Marshal(place{room, next, at})
	if err != nil {
		return err
	}
	return term.WriteFile(f.Place, append(raw, '\n'), 0o600, true)
}

// Deliver retries the command until it succeeds, and then saves the cursor. If saving fails, as on a full disk,
// it retries only the save, so that the command does not get the message twice. It returns an error only if ctx
// ends.
func (f *Forward) Hand(ctx context.Context, m client.Message, sender string) error {
	tried, begun := false, time.Now()
	err := f.repeat(ctx, m, "forwarded", func() error {
		if f.Hold != nil {
			f.Hold.Sure(ctx)
		}
		if err := ctx.Err(); err != nil {
			return err
		}
		if tried && f.hidden(ctx, m) {
			return errHidden
		}
		tried = true
		err := f.attempt(ctx, m, sender, time.Since(begun) >= shortAfter)
		if f.Hold != nil && (err == nil || time.Since(begun) > toldAfter) {
			f.Hold.Trouble(err)
		}
		return err
	})
	if errors.Is(err, errHidden) {
		f.Say("message %d of room %s was deleted meanwhile, and is not forwarded", m.Seq, m.Room)
		err = nil
	}
	if err != nil {
		return err
	}
	return f.repeat(ctx, m, "stored as forwarded", func() error { return f.Keep(m.Room, m.Next, m.Time) })
}

// attemptDelivery makes one delivery attempt. If the command has rejected the message for a while, it gets a
// truncated version. If that fails too, the target is at fault, and delivery stays blocked. If it succeeds, the
// whole message is tried once more, in case the target has just recovered.
func (f *Forward) attempt(ctx context.Context, m client.Message, sender string, refused bool) error {
	text, _ := bus.SplitOriginal(m.Header.Get(bus.OriginalHeader), m.Data)
	short, strict := shortened(m, text), time.Since(f.strict) < strictFor
	err := f.run(ctx, m, sender, text)
	if err == nil || ctx.Err() != nil || short == nil || !strict && !refused {
		return err
	}
	if f.run(ctx, m, sender, short, "UNIBUS_CUT=1") != nil {
		return err
	}
	if !strict && f.run(ctx, m, sender, text) == nil {
		return nil
	}
	f.strict = time.Now()
	f.Say("WARNING: only the beginning of message %d of room %s is forwarded: %v", m.Seq, m.Room, err)
	return nil
}

// RunOnce runs the command for m without retries, with extra environment variables.
func (f *Forward) Once(ctx context.Context, m client.Message, sender string, environ ...string) error {
	return f.run(ctx, m, sender, m.Data, environ...)
}

// truncate returns the start of a message as valid UTF-8, followed by the command that shows the rest. It
// returns nil if the result would equal text.
func shortened(m client.Message, text []byte) []byte {
	valid := strings.ToValidUTF8(string(text), "\uFFFD")
	begin := bus.Beginning(valid, mostShort)
	if begin == string(text) {
		return nil
	}
	if begin != valid {
		begin += fmt.Sprintf("\n[the beginning of %d bytes", len(text))
		if m.Seq > 0 {
			begin += bus.Command(": unibusctl room history %s --from %s --limit 1", m.Room, strconv.FormatUint(m.Seq, 10))
		}
		begin += "]"
	}
	return []byte(begin)
}

var errHidden = errors.New("the message is hidden")

// wasDeleted reports whether m has been deleted. If no node answers, it returns false, and m is delivered.
func (f *Forward) hidden(ctx context.Context, m client.Message) bool {
	if f.Hidden == nil || m.Seq == 0 {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, askWithin)
	defer cancel()
	is, err := f.Hidden(ctx, m.Seq)
	return err == nil && is
}

// retry calls do with exponential backoff until it succeeds, and once more after ctx has ended. done describes
// the outcome in log messages.
func (f *Forward) repeat(ctx context.Context, m client.Message, done string, do func() error) error {
	told := false
	for wait := firstWait; ; wait = min(2*wait, lastWait) {
		ended := ctx.Err()
		err := do()
		switch {
		case err == nil && told:
			f.Say("message %d of room %s is %s", m.Seq, m.Room, done)
			return nil
		case err == nil, errors.Is(err, errHidden):
			return err
		case ended != nil:
			return ended
		case wait >= toldAfter:
			told = true
			f.Say("WARNING: message %d of room %s is not %s yet: %v; again in %s", m.Seq, m.Room, done, err, wait.Round(time.Second))
		}
		select {
		case <-ctx.Done():
		case <-time.After(wait):
		}
	}
}

// runCommand runs the command once. The message text goes to stdin and never on the command line, so the shell
// cannot interpret it.
func (f *Forward) run(ctx context.Context, m client.Message, sender string, text []byte, environ ...string) error {
	trying, cancel := context.WithTimeoutCause(context.WithoutCancel(ctx), f.Within,
		bus.E(bus.Unavailable, "the command was stopped after %s; --timeout changes this limit", f.Within))
	defer cancel()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(lastMoment, cancel) })()
	cmd := exec.CommandContext(trying, "/bin/sh", "-c", f.Command)
	term.OwnGroup(cmd) // Cancel then also stops what the shell has started
	cmd.Cancel = func() error { return term.EndGroup(cmd) }
	cmd.WaitDelay = time.Second
	at := m.Time
	if at.IsZero() {
		at = f.Now()
	}
	cmd.Env = slices.Concat(f.Environ, environ, []string{ // a new slice, because RunOnce runs concurrently
		"UNIBUS_ROOM=" + string(m.Room), "UNIBUS_TOPIC=" + m.Topic, "UNIBUS_SENDER=" + sender, "UNIBUS_SENDER_KEY=" + m.Sender.NKey(),
		"UNIBUS_SEQ=" + strconv.FormatUint(m.Seq, 10), "UNIBUS_TIME=" + at.UTC().Format(time.RFC3339Nano),
	})
	whole, err := wholly(text)
	if err != nil {
		return err
	}
	defer whole.Close() //nolint:errcheck // read only, and removed already
	cmd.Stdin = whole
	var out, said bounded
	cmd.Stdout, cmd.Stderr = &out, &said
	err = cmd.Run()
	if errors.Is(err, syscall.EPIPE) || errors.Is(err, exec.ErrWaitDelay) { // it succeeded without reading everything, or left a process running
		err = nil
	}
	if err != nil {
		if trying.Err() != nil {
			err = context.Cause(trying)
		}
		if last := strings.TrimSpace(said.String()); last != "" {
			return bus.E(bus.Unavailable, "%w: %s", err, last[strings.LastIndexByte(last, '\n')+1:])
		}
		return err
	}
	if said.Len() > 0 {
		f.Say("%s", said.String())
	}
	if out.Len() > 0 {
		if err := f.Text(out.String()); err != nil { // the command has succeeded, so this is only a warning
			f.Say("WARNING: what the command says cannot be printed: %v", err)
		}
	}
	return nil
}

// tempFileWith returns an unlinked temporary file that contains data. With a pipe as stdin, the command would
// mistake a partial message for a complete one if this process were killed.
func wholly(data []byte) (*os.File, error) {
	f, err := os.CreateTemp("", "unibus-forward-")
	if err != nil {
		return nil, err
	}
	_, err = f.Write(data)
	if err = errors.Join(err, os.Remove(f.Name())); err == nil {
		_, err = f.Seek(0, io.SeekStart)
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}

// limitedBuffer keeps the first maxOutputBytes of a command's output, and discards the rest.
type bounded struct{ bytes.Buffer }

func (b *bounded) Write(p []byte) (int, error) {
	_, _ = b.Buffer.Write(p[:min(len(p), mostOutput-b.Len())]) // never fails
	return len(p), nil
}
