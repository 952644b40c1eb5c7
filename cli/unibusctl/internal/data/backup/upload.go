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

// Command is a shell command, supplied by the operator, that reads a file from stdin and stores it elsewhere.
type Command struct {
	Line    string
	Environ []string
	Timeout time.Duration
	Hint    string // what to do if the command fails; the default mentions --exec
	// ScratchDirs are deleted after the command, so a backup that it leaves there hasn't been stored.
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

// UploadFrom runs the operator's upload command, and streams a backup of the given size from file to its stdin.
//
// The main danger is a partial upload that looks successful. So the upload fails, in this order of precedence, if:
//
//   - ctx is canceled, or file can't be read
//   - the command leaves a process running, fails, or doesn't read all of its input
//   - one of the command's steps fails
//   - the command has only copied the file to a temporary directory
func (c Command) UploadFrom(ctx context.Context, name string, file io.Reader, size int64) error {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)

	// Use a pipe of our own, and keep its read end open after the command has exited. Anything left in it shows that
	// the command didn't read all of its input.
	stdin, pipeWriter, err := os.Pipe()
	if err != nil {
		return fmt.Errorf("cannot run the upload command: %w", err)
	}
	defer stdin.Close() //nolint:errcheck // only read

	// steps is a temporary file in which the shell logs the failed steps of the command, which its exit code may hide.
	steps := newStepLog()
	defer steps.remove()

	// Feed the file to the command. Closing the write end signals EOF. If the file can't be read, an early EOF would
	// make the command store a partial file. So stop the command first, and wait until it has exited.
	commandDone := make(chan struct{})
	go func() {
		if err := (feeder{pipeWriter /* pipe */, steps, commandDone}).feed(file, size); err != nil {
			stop(fmt.Errorf("cannot read the backup: %w", err))
			<-commandDone
		}
		_ = pipeWriter.Close()
	}()

	// Run the command. Leftover processes are killed, because one that keeps running or has time to clean up could
	// store a partial file.
	output := &supervisor.Output{MaxTail: maxCommandOutput}
	hasLeftovers, err := cmp.Or(c.Supervisor, new(supervisor.Supervisor)).Run(ctx, supervisor.Command{
		Line: steps.wrapCommand(c.Line), Environ: append(slices.Clone(c.Environ), "UNIBUS_BACKUP_NAME="+name,
			fmt.Sprint("UNIBUS_BACKUP_BYTES=", size)),
		Stdin: stdin, Stdout: output, Stderr: output, Timeout: c.Timeout, EndsLeftovers: true,
	})
	close(commandDone)

	// An exit code of 0 isn't enough: look for signs that the upload was incomplete.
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
