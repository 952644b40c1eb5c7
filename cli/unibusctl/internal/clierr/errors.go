// Package clierr defines and classifies the errors that decide unibusctl's advice and exit code.
package clierr

import (
	"context"
	"errors"
	"fmt"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/diag"
)

// The exit codes, which main.go explains.
const (
	ExitDone         = 0
	ExitFailed       = 1
	ExitUsage        = 2
	ExitUnavailable  = 3
	ExitKnowsSecrets = 4
	ExitInterrupted  = 130
)

// ErrNotConfirmed is wrapped by the error for a change that is stored, but that some node may not have applied yet.
var ErrNotConfirmed = errors.New("saved, but not confirmed")

// ErrKnowsSecrets is wrapped by the error for a user who has been removed, but knows working secrets that are neither
// ended nor kept.
var ErrKnowsSecrets = errors.New("knows secrets that still work")

// UsageError reports a command line that can't be run as written. Next is an optional hint, such as the correct
// command.
type UsageError struct {
	Problem, Next string

	Kind UsageKind // zero for most errors
	Name string    // what is missing, such as USER or --sign-pub
}

// UsageKind identifies the usage errors for which a caller may be able to give better advice.
type UsageKind int

// The kinds of usage errors.
const (
	MissingArgument UsageKind = iota + 1 // or a required flag
	MissingProfile                       // the CA or the identity, which a profile would supply
	ExtraArgument
	UnquotedText   // an extra argument that is probably a part of TEXT
	UnknownCommand // without a suggestion
)

// MissingError returns the error for a missing argument or required flag.
func MissingError(name string) error {
	return &UsageError{Problem: name + " is missing", Kind: MissingArgument, Name: name}
}

func (e *UsageError) Error() string { return e.Problem }

// Usagef returns an error for an invalid command line. It causes exit code 2, and its hint is the command's help.
func Usagef(format string, args ...any) error {
	return &UsageError{Problem: fmt.Sprintf(format, args...)}
}

// OutcomeError wraps an error that describes the outcome of an interrupted change. After an interrupt it is printed in
// full, while other errors are shortened to "interrupted".
type OutcomeError struct{ Err error }

func (o *OutcomeError) Error() string { return o.Err.Error() }

func (o *OutcomeError) Unwrap() error { return o.Err }

// ExitCode returns the process exit code for err, as listed in main.go. A timeout maps to ExitUnavailable, because the
// outcome on the cluster is unknown.
func ExitCode(err error) int {
	var usage *UsageError
	var check *diag.CheckResult
	switch {
	case err == nil:
		return ExitDone
	case errors.As(err, &check):
		return check.Code
	case errors.As(err, &usage):
		return ExitUsage
	case bus.CodeOf(err) == bus.Unavailable, errors.Is(err, context.DeadlineExceeded):
		return ExitUnavailable
	case errors.Is(err, ErrKnowsSecrets):
		return ExitKnowsSecrets
	}
	return ExitFailed
}
