// Package forward passes a room's messages to a shell command, one at a time.
//
// It retries each message until the command succeeds, then saves its position (the cursor) in a file or in the
// cluster. For a durable room, which stores its messages, this gives in-order, at-least-once delivery even if the
// process is killed.
package forward

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/supervisor"
)

const (
	minBackoff = 10 * time.Millisecond
	maxBackoff = time.Minute
	// warnBackoff is the shortest retry delay that prints a warning.
	warnBackoff = time.Second
	// deletedCheckTimeout limits the request that checks whether a message was deleted.
	deletedCheckTimeout = 10 * time.Second
)

// Forwarder runs a command for each message. Deliver and the methods for the cursor are not safe for concurrent use.
type Forwarder struct {
	dialog.Console
	Command    string         // shell command, run with /bin/sh
	Environ    []string       // the command's environment, without the per-message variables
	Timeout    time.Duration  // limit for one run, after which the command is killed and counts as failed
	MayOverlap bool           // continue even if processes of an earlier run cannot be killed
	CursorFile string         // path of the cursor file; empty: the cursor is not stored
	Lease      *Lease         // stores the cursor on the bus instead; may be nil
	Stalls     *StallReporter // tells the cluster about stalls if there is no Lease; may be nil
	// IsDeleted reports whether a stored message has been deleted. It may be nil.
	IsDeleted func(ctx context.Context, seq uint64) (bool, error)

	processes supervisor.Supervisor
}

// storedCursor is the JSON content of CursorFile: see client.FromCursor.
type storedCursor struct {
	Room bus.RoomID `json:"room"`
	Next uint64     `json:"next"`
	At   time.Time  `json:"at"`
}

// LoadCursor reads the room's cursor from CursorFile: the sequence number of the next message to forward, and the time
// of the message before it. next is 0 if there is no cursor yet.
func (f *Forwarder) LoadCursor(room bus.RoomID) (next uint64, at time.Time, err error) {
	if f.CursorFile == "" {
		return 0, at, nil
	}

	raw, err := userfile.ReadFile(f.CursorFile, userfile.MaxFileSize)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, at, nil
	}
	if err != nil {
		return 0, at, bus.E(bus.Invalid, "the saved position (cursor) for room %s cannot be read: %w", room, err)
	}

	raw = userfile.NormalizeText(raw)

	// An empty file is created in advance for a container, which can only mount an existing file.
	if len(bytes.TrimSpace(raw)) == 0 {
		return 0, at, nil
	}

	var cursor storedCursor
	switch err := json.Unmarshal(raw, &cursor); {
	case err != nil || cursor.Next == 0:
		return 0, at, bus.E(bus.Invalid,
			"state file %s contains no cursor (saved position), so forwarding can't resume. Move the file away, "+
				"and then choose where to start with --from", f.CursorFile).
			WithHint("mv %s %s", f.CursorFile, f.CursorFile+".old")
	case cursor.Room != room:
		return 0, at, bus.E(bus.Conflict,
			"state file %s contains a cursor for room %s, not for %s: each room needs its own file", f.CursorFile, cursor.Room, room)
	}
	return cursor.Next, cursor.At, nil
}

// SaveCursor stores the position from which to resume: in the cluster if f has a Lease, and otherwise in CursorFile, if
// set.
func (f *Forwarder) SaveCursor(room bus.RoomID, next uint64, at time.Time) error {
	if f.Lease != nil {
		f.Lease.Advance(next, at)
		return nil
	}
	if f.CursorFile == "" || next == 0 {
		return nil
	}

	raw, err := json.Marshal(storedCursor{room, next, at})
	if err != nil {
		return err
	}
	return localfile.Replace(f.CursorFile, append(raw, '\n'), 0o600)
}

// Deliver runs the command for m, retrying until it succeeds, and then saves the cursor. It gives up on a message that
// has been deleted in the meantime. It returns an error only if ctx is canceled.
func (f *Forwarder) Deliver(ctx context.Context, m client.Message, sender string) error {
	text, _ := bus.SplitOriginal(m.Header.Get(bus.OriginalHeader), m.Data) // a webhook's message may have the original document after its text

	if f.Stalls != nil {
		f.Stalls.next.Store(m.Seq)
	}

	isRetry := false
	start := time.Now()
	err := f.retry(ctx, m, "forwarded", func() error {
		// The lease makes this process the forwarder's only active worker. Renewing it cancels ctx if another process
		// has taken over.
		if f.Lease != nil {
			f.Lease.RenewIfStale(ctx)
		}
		if err := ctx.Err(); err != nil {
			return err
		}

		if isRetry && f.wasDeleted(ctx, m) {
			return errDeleted
		}
		isRetry = true

		err := f.runCommand(ctx, m, sender, text)

		if err == nil || time.Since(start) > warnBackoff { // ignore brief failures
			f.SetStalled(err)
		}
		return err
	})
	if errors.Is(err, errDeleted) {
		f.Infof("message %d of room %s was deleted meanwhile, so it won't be forwarded", m.Seq, m.Room)
		f.SetStalled(nil)
		err = nil
	}
	if err != nil {
		return err
	}

	// If saving fails, as on a full disk, retry only the save, so that the command doesn't get the message twice.
	return f.retry(ctx, m, "stored as forwarded", func() error { return f.SaveCursor(m.Room, m.Next, m.Time) })
}

// SetStalled tells the cluster why delivery is stalled. A nil error means that it works.
func (f *Forwarder) SetStalled(cause error) {
	switch {
	case f.Lease != nil:
		f.Lease.SetStalled(cause)
	case f.Stalls != nil:
		f.Stalls.setStalled(cause)
	}
}

var errDeleted = errors.New("the message was deleted")

// wasDeleted reports whether m has been deleted from its room. If that can't be determined, it returns false, so m is
// delivered.
func (f *Forwarder) wasDeleted(ctx context.Context, m client.Message) bool {
	if f.IsDeleted == nil || m.Seq == 0 {
		return false
	}

	ctx, cancel := context.WithTimeout(ctx, deletedCheckTimeout)
	defer cancel()
	deleted, err := f.IsDeleted(ctx, m.Seq)
	return err == nil && deleted
}

// retry calls attempt with exponential backoff until it succeeds or returns errDeleted. After ctx is canceled, it makes
// one last attempt. outcome says what attempt does to m, such as "forwarded", for log messages.
func (f *Forwarder) retry(ctx context.Context, m client.Message, outcome string, attempt func() error) error {
	warned := false
	for wait := minBackoff; ; wait = min(2*wait, maxBackoff) {
		ctxErr := ctx.Err() // read before the attempt, so that one attempt follows the cancellation
		err := attempt()
		switch {
		case err == nil && warned:
			f.Infof("message %d of room %s is %s", m.Seq, m.Room, outcome)
			return nil
		case err == nil, errors.Is(err, errDeleted):
			return err
		case ctxErr != nil:
			return ctxErr
		case wait >= warnBackoff:
			warned = true
			f.Infof("WARNING: message %d of room %s is not %s yet: %v; retrying in %s", m.Seq, m.Room, outcome, err,
				wait.Round(time.Second))
			f.PrintFailureOutput(fmt.Sprint("message ", m.Seq), err)
		}

		select {
		case <-ctx.Done():
		case <-time.After(wait):
		}
	}
}
