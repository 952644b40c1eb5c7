package term

import (
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
)

// The operating system does not interrupt a read of stdin, or a write into a pipe whose
// reader has stopped. So each one runs in a goroutine that an interrupted command leaves
// behind.

// lastWrite is how long an interrupted command waits for the reader of its output.
const lastWrite = 2 * time.Second

var errInterrupted = errors.New("interrupted")

// input is the stdin of a command.
type input struct{ *Console }

func (i input) Read(b []byte) (int, error) {
	select {
	case <-i.Interrupted: // there may be no end of what can be read at once
		return 0, errInterrupted
	default:
	}
	return unless(i.Interrupted, 0, func() (int, error) { return i.In.Read(b) })
}

// output is the stream of a Screen.
type output Screen

func (o output) Write(b []byte) (int, error) {
	return unless(o.interrupted, lastWrite, func() (int, error) { return o.w.Write(b) })
}

// unless returns the result of do, or errInterrupted if do still runs some time after an
// interruption.
func unless(interrupted <-chan struct{}, patience time.Duration, do func() (int, error)) (int, error) {
	type result struct {
		n   int
		err error
	}
	done := make(chan result, 1)
	go func() {
		n, err := do()
		done <- result{n, err}
	}()
	select {
	case r := <-done:
		return r.n, r.err
	case <-interrupted:
	}
	select {
	case r := <-done:
		return r.n, r.err
	case <-time.After(patience):
		return 0, errInterrupted
	}
}

// Stdout gives stdout to the data of a command, for a - in place of a file to write. From
// then on, the command's reports go to stderr. It refuses a terminal.
func (c *Console) Stdout() (io.Writer, error) {
	w, err := c.Out.Pipe()
	if err != nil {
		return nil, err
	}
	if c.Out = c.Err; c.Quiet {
		c.Out = To(io.Discard)
	}
	return w, nil
}

// Input returns the name of a file to read: path, or for - the name of a file that holds
// what is in stdin. Only its owner can read that file, and it ends with this process.
func (c *Console) Input(path string) (string, error) {
	if path != "-" {
		return path, nil
	}
	f, err := c.Spool()
	if err != nil {
		return "", err
	}
	c.In, c.spooled = strings.NewReader(""), f
	// Programs that this one starts can read the file too.
	c.spooledAs = fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), f.Fd())
	return c.spooledAs, nil
}

// Spool copies stdin to a temporary file that has no name any more.
func (c *Console) Spool() (*os.File, error) {
	f, err := os.CreateTemp("", "unibus-*")
	if err != nil {
		return nil, fmt.Errorf("keep stdin: %w", err)
	}
	err = os.Remove(f.Name())
	if err == nil {
		_, err = io.Copy(f, c.Stdin())
	}
	if err == nil {
		_, err = f.Seek(0, io.SeekStart)
	}
	if err != nil {
		_ = f.Close()
		return nil, fmt.Errorf("keep stdin: %w", err)
	}
	return f, nil
}

// Flags with TakesFile name a file to read, except these.
var (
	written = []string{"out", "dir", "nats-server"} // each command does what a - asks, if that is possible
	kept    = []string{"save", "state", "trust"}    // files that the command reads again
)

// namesDirectory reports whether a flag names a directory that a command may write to. Such a flag
// refuses a -, which would become a directory of that name.
func namesDirectory(f *cli.StringFlag) bool {
	return slices.Contains([]string{"dir", "secrets", "pki"}, f.Name) || f.Name == "out" && !f.TakesFile
}

// readStdin replaces the - of a flag that names a file to read by the file of Input.
func readStdin(c *Console, command *cli.Command, values *cli.Context) error {
	for _, f := range command.Flags {
		s, ok := f.(*cli.StringFlag)
		switch {
		case ok && namesDirectory(s) && values.String(s.Name) == "-":
			return Usagef("--%s needs the name of a directory; for one that is called -, write ./-", s.Name)
		case !ok || !s.TakesFile || slices.Contains(written, s.Name) || values.String(s.Name) != "-":
			continue
		case slices.Contains(kept, s.Name):
			return Usagef("--%s needs the name of a file, because it is read again", s.Name)
		case c.spooled != nil:
			return Usagef("--%s cannot be stdin too: another flag reads it", s.Name)
		}
		name, err := c.Input("-")
		if err != nil {
			return bus.E(bus.Invalid, "--%s: %w", s.Name, err)
		}
		if err := values.Set(s.Name, name); err != nil {
			return err
		}
	}
	return nil
}

// IsStdin reports whether a path is what Input has made of a -. Such a path must not be
// kept.
func (c *Console) IsStdin(path string) bool { return c.spooled != nil && path == c.spooledAs }
