package forward

import (
	"context"
	"errors"
	"math"
	"slices"
	"strconv"
	"time"

	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/supervisor"
)

const (
	// DefaultGrace is how long a running command may continue after its context is canceled. If it succeeds in that
	// time, the message is not redelivered.
	DefaultGrace = 5 * time.Second
	// killDelay is the time that a command has to obey SIGTERM. With DefaultGrace it fits into the 10 s that container engines
	// allow for a stop.
	killDelay      = 3 * time.Second
	maxOutputBytes = 64 << 10
	// maxFailureLines is how much of each of stdout and stderr is shown after a failure.
	maxFailureLines = 20
)

// ErrOutputTooLarge is returned by Forwarder.Output when the command's output exceeds the limit.
var ErrOutputTooLarge = errors.New("the output of the command is too large")

// commandError is the failure of a command, with the end of its output.
type commandError struct {
	cause          error
	stdout, stderr *supervisor.Output
}

func (e *commandError) Error() string {
	if last := e.stderr.LastLine(); last != "" {
		return e.cause.Error() + ": " + last
	}
	return e.cause.Error()
}

func (e *commandError) Unwrap() error { return e.cause }

// RunOnce runs the command for m without retries, with extra environment variables.
func (f *Forwarder) RunOnce(ctx context.Context, m client.Message, sender string, environ ...string) error {
	return f.runCommand(ctx, m, sender, m.Data, environ...)
}

// Output runs the command for m without retries, and returns its stdout even if the command fails. If stdout exceeds
// limit bytes, it returns no output and ErrOutputTooLarge.
func (f *Forwarder) Output(ctx context.Context, m client.Message, sender string, limit int) ([]byte, error) {
	ctx, cancel := withGrace(ctx)
	defer cancel()

	stdout := &supervisor.Output{MaxHead: limit, MaxTail: maxOutputBytes}
	err := f.execute(ctx, m, sender, m.Data, stdout, nil)

	output, omitted := stdout.Head()
	if omitted > 0 {
		return nil, errors.Join(ErrOutputTooLarge, err)
	}
	return output, err
}

// runCommand runs the command once, and prints its stdout if it succeeds. After ctx is canceled, the command gets
// DefaultGrace to finish.
func (f *Forwarder) runCommand(ctx context.Context, m client.Message, sender string, text []byte, environ ...string) error {
	ctx, cancel := withGrace(ctx)
	defer cancel()
	return f.RunUntil(ctx, m, sender, text, environ...)
}

// RunUntil runs the command for m once, with text on stdin and with extra environment variables, and prints its stdout
// if it succeeds. The command is stopped as soon as ctx is canceled, without a grace period.
func (f *Forwarder) RunUntil(ctx context.Context, m client.Message, sender string, text []byte, environ ...string) error {
	stdout := &supervisor.Output{MaxHead: maxOutputBytes, MaxTail: maxOutputBytes}
	if err := f.execute(ctx, m, sender, text, stdout, environ); err != nil {
		return err
	}

	output, omitted := stdout.Head()
	if len(output) == 0 {
		return nil
	}
	if err := f.PrintText(string(output)); err != nil { // the command has succeeded, so this is only a warning
		f.Infof("WARNING: cannot print the command's output: %v", err)
	}
	if omitted > 0 {
		f.WarnAlways("the command's stdout was truncated at 64 KiB (%d bytes omitted); redirect it to a file to keep all of it", omitted)
	}
	return nil
}

// Check finds out whether the command can start at all: see supervisor.Supervisor.Check.
func (f *Forwarder) Check(ctx context.Context) error {
	return f.processes.Check(ctx, f.Command, f.Environ)
}

// withGrace returns a context that is canceled DefaultGrace after ctx is.
func withGrace(ctx context.Context) (context.Context, context.CancelFunc) {
	graceCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() { time.AfterFunc(DefaultGrace, cancel) })
	return graceCtx, func() {
		stop()
		cancel()
	}
}

// execute runs the command once, with details of m in UNIBUS_* environment variables. The message text goes to stdin
// and never on the command line, so the shell cannot interpret it. If the command succeeds, execute prints its stderr.
// If it fails, the error holds its output.
func (f *Forwarder) execute(
	ctx context.Context, m client.Message, sender string, text []byte, stdout *supervisor.Output, environ []string,
) error {
	stdin, err := supervisor.NewInput(text)
	if err != nil {
		return err
	}
	defer stdin.Close() //nolint:errcheck // it has no name, and nobody reads it any more

	messageTime := m.Time
	if messageTime.IsZero() {
		messageTime = f.Now()
	}

	stderr := &supervisor.Output{MaxTail: maxOutputBytes}
	hasLeftovers, err := f.processes.Run(ctx, supervisor.Command{
		Line: f.Command,
		Environ: slices.Concat(f.Environ, environ, []string{ // a new slice, because commands run concurrently
			"UNIBUS_ROOM=" + string(m.Room), "UNIBUS_TOPIC=" + m.Topic, "UNIBUS_SENDER=" + sender, "UNIBUS_SENDER_KEY=" + m.Sender.NKey(),
			"UNIBUS_SEQ=" + strconv.FormatUint(m.Seq, 10), "UNIBUS_TIME=" + messageTime.UTC().Format(time.RFC3339Nano),
		}),
		Stdin: stdin, Stdout: stdout, Stderr: stderr, Timeout: f.Timeout, KillDelay: killDelay,
		OnSurvivors: f.newSurvivorReporter(ctx),
	})
	if err != nil {
		return &commandError{cause: err, stdout: stdout, stderr: stderr}
	}

	f.printTail("", stderr, math.MaxInt)
	if hasLeftovers {
		f.Infof("WARNING: the command has left a process running, whose further output is discarded; to keep that output, redirect it to a file")
	}
	return nil
}

// newSurvivorReporter returns a callback for one run of the command. The callback is given the run's processes that
// cannot be killed. It prints a warning, and returns whether to keep waiting for them to exit.
func (f *Forwarder) newSurvivorReporter(ctx context.Context) func([]int) bool {
	hasWarned := false
	return func(pids []int) bool {
		switch {
		case f.MayOverlap || ctx.Err() != nil: // the next run may start while they still exist
			f.WarnAlways("the command's processes %v cannot be killed, and are left running", pids)
			return false
		case !hasWarned:
			hasWarned = true
			f.WarnAlways("the command's processes %v cannot be killed; waiting until they exit", pids)
		}
		return true
	}
}

// PrintFailureOutput prints the last lines of a failed command's stdout and stderr to stderr. err is the error from
// that run. Each line starts with label, because several commands may fail at once.
func (f *Forwarder) PrintFailureOutput(label string, err error) {
	failure := new(commandError)
	if !errors.As(err, &failure) {
		return
	}

	f.printTail(label+" stdout: ", failure.stdout, maxFailureLines)

	// The error's text already has the last line of stderr, so print stderr only if there is more.
	if _, omitted := failure.stderr.Tail(1); omitted > 0 {
		f.printTail(label+" stderr: ", failure.stderr, maxFailureLines)
	}
}

// printTail prints the last maxLines lines of output, each preceded by prefix.
func (f *Forwarder) printTail(prefix string, output *supervisor.Output, maxLines int) {
	lines, omitted := output.Tail(maxLines)
	if omitted > 0 {
		f.Infof("%s[%d earlier bytes are left out]", prefix, omitted)
	}
	for _, line := range lines {
		f.Infof("%s%s", prefix, line)
	}
}
