package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/term"
)

// maxCommandOutput is the number of trailing bytes of a command's output that are kept for the error message.
const maxCommandOutput = 2 << 10

// Command is a shell command of the operator's that reads a file from stdin and stores it elsewhere.
type Command struct {
	Line    string
	Environ []string
	Timeout time.Duration
}

// Upload runs the command with file on stdin and name in UNIBUS_BACKUP_NAME. It returns a bus.Unavailable error unless the
// command reads all of its input and exits with status 0.
func (c Command) Upload(ctx context.Context, name string, file []byte) error {
	ctx, cancel := context.WithTimeoutCause(ctx, c.Timeout,
		fmt.Errorf("it was stopped after %s; --exec-timeout changes this limit", c.Timeout))
	defer cancel()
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
	var output tailBuffer
	cmd := exec.CommandContext(ctx, "/bin/sh", "-c", c.Line)
	cmd.Env = append(slices.Clone(c.Environ), "UNIBUS_BACKUP_NAME="+name)
	cmd.Stdin, cmd.Stdout, cmd.Stderr = stdin, &output, &output
	term.SetProcessGroup(cmd)
	cmd.Cancel = func() error { return term.KillGroup(cmd) }
	cmd.WaitDelay = time.Second
	err = cmd.Run()
	if cmd.Process != nil {
		_ = term.KillGroup(cmd) // leftover child processes would store a partial file
	}
	switch {
	case ctx.Err() != nil && err != nil:
		err = context.Cause(ctx)
	case errors.Is(err, exec.ErrWaitDelay):
		err = errors.New("it left a process running, and must wait until the file is stored")
	case err == nil:
		if unread, _ := io.Copy(io.Discard, stdin); unread > 0 {
			err = fmt.Errorf("it left %d of %d bytes in its stdin unread", unread, len(file))
		}
	}
	if err == nil {
		return nil
	}
	if last := output.lastLine(); last != "" {
		err = fmt.Errorf("%w: %s", err, last)
	}
	return bus.E(bus.Unavailable, "%s is not copied, because the command failed: %w", name, err).
		WithHint("correct the command of --exec; the next run copies the state again")
}

// tailBuffer keeps the end of what is written to it.
type tailBuffer struct{ data []byte }

func (b *tailBuffer) Write(p []byte) (int, error) {
	b.data = append(b.data, p...)
	b.data = b.data[max(0, len(b.data)-maxCommandOutput):]
	return len(p), nil
}

func (b *tailBuffer) lastLine() string {
	text := strings.TrimSpace(string(b.data))
	return text[strings.LastIndexByte(text, '\n')+1:]
}
