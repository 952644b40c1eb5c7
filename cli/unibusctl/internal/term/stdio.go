package term

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/localfile"
)

// A blocked read of stdin or write to a stalled pipe cannot be cancelled. Each therefore runs in a goroutine, which
// an interrupted command abandons.

// finalWriteTimeout is how long an interrupted command waits for a blocked write to finish.
const finalWriteTimeout = 2 * time.Second

var errInterrupted = errors.New("interrupted")

// interruptibleReader reads stdin, and fails with errInterrupted after an interrupt.
type interruptibleReader struct{ *Console }

// Read reads from stdin, but returns errInterrupted as soon as the command is interrupted.
func (i interruptibleReader) Read(b []byte) (int, error) {
	select {
	case <-i.Interrupted: // check first: stdin may always have more data ready
		return 0, errInterrupted
	default:
	}
	return runInterruptible(i.Interrupted, 0 /* gracePeriod */, func() (int, error) { return i.In.Read(b) })
}

// interruptibleWriter writes to a Screen's stream, and abandons a blocked write after an interrupt.
type interruptibleWriter Screen

func (w interruptibleWriter) Write(b []byte) (int, error) {
	return runInterruptible(w.interrupted, finalWriteTimeout, func() (int, error) { return w.w.Write(b) })
}

// runInterruptible runs a blocking read or write in a goroutine, and returns its result. If do is still running
// gracePeriod after interrupted is closed, it abandons do and returns errInterrupted.
func runInterruptible(interrupted <-chan struct{}, gracePeriod time.Duration, do func() (int, error)) (int, error) {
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
	case <-time.After(gracePeriod):
		return 0, errInterrupted
	}
}

// Stdout reserves stdout for raw data, for an output file named "-". The command's later output goes to stderr instead.
// It fails if stdout is a terminal.
func (c *Console) Stdout() (io.Writer, error) {
	w, err := c.Out.RawWriter()
	if err != nil {
		return nil, err
	}

	c.Out = c.Err
	if c.Quiet {
		c.Out = NewScreen(io.Discard)
	}
	return w, nil
}

// InputPath returns path unchanged, or for "-" the path of a temporary copy of stdin. Only the owner can read that copy,
// and it disappears when this process exits.
func (c *Console) InputPath(path string) (string, error) {
	if path != "-" {
		return path, nil
	}

	f, err := c.SpoolStdin()
	if err != nil {
		return "", err
	}

	// Stdin has been consumed. The copy has no name, so keep it open and refer to it through /proc, which child
	// processes can open too.
	c.In = strings.NewReader("")
	c.stdinSpool = f
	c.stdinSpoolPath = fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), f.Fd())
	return c.stdinSpoolPath, nil
}

// SpoolStdin copies stdin to an unlinked temporary file, and returns that file positioned at its start.
func (c *Console) SpoolStdin() (*os.File, error) {
	f, err := os.CreateTemp("", "unibus-*")
	if err != nil {
		return nil, fmt.Errorf("cannot save stdin to a temporary file: %w", err)
	}

	if err := c.fillSpool(f); err != nil {
		_ = f.Close()
		return nil, fmt.Errorf("cannot save stdin to a temporary file: %w", err)
	}
	return f, nil
}

// fillSpool unlinks f, copies stdin to it, and goes back to its start.
func (c *Console) fillSpool(f *os.File) error {
	if err := os.Remove(f.Name()); err != nil {
		return err
	}
	if _, err := io.Copy(f, c.Stdin()); err != nil {
		return err
	}
	_, err := f.Seek(0, io.SeekStart)
	return err
}

// Exceptions to the rule that a flag with TakesFile names an input file, for which "-" means stdin.
var (
	outputFileFlags     = []string{"out", "dir", "nats-server"} // each command handles "-" itself, where it can
	persistentFileFlags = []string{"save", "state", "trust"}    // files that the command reads again
)

// isDirectoryFlag reports whether f names a directory that a command may write to. Such flags reject the value "-", which
// would otherwise create a directory of that name.
func isDirectoryFlag(f *cli.StringFlag) bool {
	isOutputDirectory := f.Name == "out" && !f.TakesFile
	return isOutputDirectory || slices.Contains([]string{"dir", "secrets", "pki"}, f.Name)
}

// resolveStdinFlags replaces "-" in a command's input file flags with the path of a temporary copy of stdin. It returns
// a usage error if "-" is given for a flag that can't use stdin, or for more than one flag.
func resolveStdinFlags(c *Console, command *cli.Command, values *cli.Context) error {
	for _, f := range command.Flags {
		stringFlag, isString := f.(*cli.StringFlag)
		switch {
		case isString && isDirectoryFlag(stringFlag) && values.String(stringFlag.Name) == "-":
			return clierr.Usagef("--%s needs the name of a directory, and cannot use stdin or stdout (-). If the directory is really named -, write ./-",
				stringFlag.Name)
		case !isString || !stringFlag.TakesFile || slices.Contains(outputFileFlags, stringFlag.Name) || values.String(stringFlag.Name) != "-":
			continue // not an input file flag that is set to "-"
		case slices.Contains(persistentFileFlags, stringFlag.Name):
			return clierr.Usagef("--%s needs the name of a file, not - (stdin), because the file must be read again later", stringFlag.Name)
		case c.stdinSpool != nil:
			return clierr.Usagef("--%s cannot read from stdin, because another flag already does", stringFlag.Name)
		}

		spoolPath, err := c.InputPath("-")
		if err != nil {
			return bus.E(bus.Invalid, "--%s: %w", stringFlag.Name, err)
		}
		if err := values.Set(stringFlag.Name, spoolPath); err != nil {
			return err
		}
	}
	return nil
}

// IsStdin reports whether path is the temporary copy of stdin made by InputPath. Such a path must not be saved.
func (c *Console) IsStdin(path string) bool { return c.stdinSpool != nil && path == c.stdinSpoolPath }

// WriteFile writes a command's output file, as [localfile.Write] does. If path is "-", the data goes to stdout and the
// command's other output goes to stderr.
func (c *Console) WriteFile(path string, data []byte, mode fs.FileMode, force bool) error {
	if path != "-" {
		return localfile.Write(path, data, mode, force)
	}

	w, err := c.Stdout()
	if err != nil {
		return err
	}
	_, err = w.Write(data)
	return err
}
