package backup

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/supervisor"
)

// maxCommandOutput is the number of trailing bytes of a command's output that are kept for the error message.
const maxCommandOutput = 2 << 10

// Command is a shell command of the operator's that reads a file from stdin and stores it elsewhere.
type Command struct {
	Line    string
	Environ []string
	Timeout time.Duration
	Hint    string // what to do if it fails; the default names --exec
	// ScratchDirs are deleted after the command, so a backup that it leaves there is nowhere.
	ScratchDirs []string
	// Supervisor runs the command. If it is nil, each upload makes its own. Process 1 of a container must set it, because
	// it must start all children through one Supervisor.
	Supervisor *supervisor.Supervisor
}

// Upload runs the command with file on stdin and name in UNIBUS_BACKUP_NAME. It returns a bus.Unavailable error unless the
// command reads all of its input and exits with status 0.
func (c Command) Upload(ctx context.Context, name string, file []byte) error {
	return c.UploadFrom(ctx, name, bytes.NewReader(file), int64(len(file)))
}

// UploadFrom is Upload for a file that does not fit in memory.
func (c Command) UploadFrom(ctx context.Context, name string, file io.Reader, size int64) error {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	// We keep both ends of the pipe: what is left in it shows that the command has not read everything,
	// and the command sees no end of the file before the real one, also when it is stopped.
	stdin, feed, err := os.Pipe()
	if err != nil {
		return fmt.Errorf("cannot run the upload command: %w", err)
	}
	defer stdin.Close() //nolint:errcheck // only read
	steps := newStepLog()
	defer steps.remove()
	hasEnded := make(chan struct{})
	go func() {
		if err := (feeder{feed, steps, hasEnded}).feed(file, size); err != nil {
			stop(fmt.Errorf("cannot read the backup: %w", err))
			<-hasEnded
		}
		_ = feed.Close()
	}()
	output := &supervisor.Output{MaxTail: maxCommandOutput}
	// A process that is left running, or that has time to clean up, could store a partial file.
	hasLeftovers, err := cmp.Or(c.Supervisor, new(supervisor.Supervisor)).Run(ctx, supervisor.Command{
		Line: steps.watch(c.Line), Environ: append(slices.Clone(c.Environ), "UNIBUS_BACKUP_NAME="+name, fmt.Sprint("UNIBUS_BACKUP_BYTES=", size)),
		Stdin: stdin, Stdout: output, Stderr: output, Timeout: c.Timeout, EndsLeftovers: true,
	})
	close(hasEnded)
	switch {
	case hasLeftovers:
		err = errors.New("the upload command left a process running in the background. The command must not exit until the upload is " +
			"complete")
	case err == nil:
		if unread, _ := io.Copy(io.Discard, stdin); unread > 0 {
			err = fmt.Errorf("the upload is incomplete: the upload command left %d of %d bytes in its stdin unread", unread, size)
		}
	}
	err = cmp.Or(context.Cause(ctx), err, steps.check())
	if err == nil {
		return checkNotLeftIn(c.ScratchDirs, name, size)
	}
	if last := output.LastLine(); last != "" {
		err = fmt.Errorf("%w: %s", err, last)
	}
	return bus.E(bus.Unavailable, "backup %s was not copied, because the command failed: %w", name, err).
		WithHint("%s", bus.ShellLiteral(cmp.Or(c.Hint, "fix the --exec command; the next run copies the state again")))
}
