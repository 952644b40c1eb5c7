package term

import (
	"context"
	"errors"
	"fmt"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
)

// The exit codes; main.go explains them.
const (
	ExitDone        = 0
	ExitFailed      = 1
	ExitUsage       = 2
	ExitNotProven   = 3
	ExitInterrupted = 130
)

var exitMeanings = map[int]string{
	ExitDone:        "done",
	ExitFailed:      "refused or failed",
	ExitUsage:       "wrong usage; nothing was done",
	ExitNotProven:   "not ready or not proven: no quorum, no answer in time. The same line again makes sense",
	ExitInterrupted: "interrupted",
}

// UsageError is a command line that cannot be run as written.
type UsageError struct{ Problem, Next string }

func (e *UsageError) Error() string { return e.Problem }

// Usagef returns an error for a wrong command line: exit code 2, with the
// command's help as the hint.
func Usagef(format string, args ...any) error {
	return &UsageError{Problem: fmt.Sprintf(format, args...)}
}

// Verdict is the result of a check command: a Nagios code (0 OK, 1 WARNING, 2
// CRITICAL, 3 UNKNOWN) and one line for stdout. With --json the command prints its own
// object instead of the line.
type Verdict struct {
	Code int
	Line string
}

func (r *Verdict) Error() string { return r.Line }

// Outcome is an error that describes the result of an interrupted change. Report
// prints it in full, and shortens other errors after an interrupt.
type Outcome struct{ Err error }

func (o *Outcome) Error() string { return o.Err.Error() }

func (o *Outcome) Unwrap() error { return o.Err }

// ExitCode returns the exit code of an error, as listed in main.go. A timeout without
// another error is "not proven", because it does not show what the cluster did.
func ExitCode(err error) int {
	var usage *UsageError
	var check *Verdict
	switch {
	case err == nil:
		return ExitDone
	case errors.As(err, &check):
		return check.Code
	case errors.As(err, &usage):
		return ExitUsage
	case bus.CodeOf(err) == bus.Unavailable, errors.Is(err, context.DeadlineExceeded):
		return ExitNotProven
	}
	return ExitFailed
}

// Args returns the arguments of a command. It returns a usage error unless there are
// exactly as many as names.
func Args(c *cli.Context, names ...string) ([]string, error) {
	args := c.Args().Slice()
	if len(args) < len(names) {
		return nil, Usagef("%s is missing", names[len(args)])
	}
	if len(args) > len(names) {
		return nil, Usagef("unexpected argument %q", args[len(names)])
	}
	return args, nil
}
