package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/supervisor"
)

// maxCommandOutput is the number of trailing bytes of a command's output that are kept for the error message.
const maxCommandOutput = 2 << 10

// Command is a shell command of the operator's that reads a file from stdin and stores it elsewhere.
type Command struct {
	Line    string
	Environ []string
	Timeout time.Duration
	// Supervisor runs the command. If it is nil, each upload makes its own. Process 1 of a container must set it, because
	// it must start all children through one Supervisor.
	Supervisor *supervisor.Supervisor
}

// Upload runs the command with file on stdin and name in UNIBUS_BACKUP_NAME. It returns a bus.Unavailable error unless the
// command reads all of its input and exits with status 0.
func (c Command) Upload(ctx context.Context, name string, file []byte) error {
	// We keep both ends of the pipe: what is left in it shows that the command has not read everything,
	// and the command sees no end of the file before the real one, also when it is stopped.
	stdin, feed, err := os.Pipe()
	if err != nil {
		return fmt.Errorf("run the command: %w", err)
	}
	defer stdin.Close() //nolint:errcheck // only read
	go func() {
		_, _ = feed.Write(file) // fails only after stdin is closed
		_ = feed.Close()
	}()
	output := &supervisor.Output{MaxTail: maxCommandOutput}
	// A process that is left running, or that has time to clean up, could store a partial file.
	hasLeftovers, err := cmp.Or(c.Supervisor, new(supervisor.Supervisor)).Run(ctx, supervisor.Command{
		Line: c.Line, Environ: append(slices.Clone(c.Environ), "UNIBUS_BACKUP_NAME="+name),
		Stdin: stdin, Stdout: output, Stderr: output, Timeout: c.Timeout, EndsLeftovers: true,
	})
	switch {
	case hasLeftovers:
		err = errors.New("it left a process running, and must wait until the file is stored")
	case err == nil:
		if unread, _ := io.Copy(io.Discard, stdin); unread > 0 {
			err = fmt.Errorf("it left %d of %d bytes in its stdin unread", unread, len(file))
		}
	}
	if err == nil {
		return nil
	}
	if last := output.LastLine(); last != "" {
		err = fmt.Errorf("%w: %s", err, last)
	}
	return bus.E(bus.Unavailable, "%s was not copied, because the command failed: %w", name, err).
		WithHint("correct the command of --exec; the next run copies the state again")
}
