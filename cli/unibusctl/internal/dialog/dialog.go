// Package dialog defines how the packages below the commands talk to the person or script that runs unibusctl. They know
// nothing about terminals or the parser: term.Console implements these interfaces, and documents each method in full.
//
// Take the smallest interface that will do. A package that needs a method of its own declares an interface for it.
package dialog

import (
	"context"
	"io"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
)

// Reporter prints messages for people, on stderr, and asks for confirmation.
type Reporter interface {
	// Infof prints one line, unless --quiet is set.
	Infof(format string, args ...any)
	// Warn prints a non-fatal error and its hint, unless --quiet is set.
	Warn(err error)
	// WarnAlways prints a warning even with --quiet.
	WarnAlways(format string, args ...any)
	// Confirm returns nil if the user agrees, or if --yes is set.
	Confirm(prompt string) error
}

// Session is what a workflow needs that returns its result: a Reporter, and the flags, clock and environment of the run.
type Session interface {
	Reporter

	Invoked() *Invocation
	Now() time.Time
	Getenv(name string) string
	// WithTimeout returns a context that expires after --timeout, or after limit if that flag is not set.
	WithTimeout(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc)

	// PrintHeading names the cluster, unless it has done so before.
	PrintHeading()
	// Progress starts a progress line.
	Progress(name string) Progress
}

// Progress is a line that shows how far a long step has got. It is safe for concurrent use.
type Progress interface {
	// Update shows that done of total bytes are transferred.
	Update(done, total int64)
	// Add counts n more items of work whose total is unknown.
	Add(n int)
	// Clear erases the line, so that other output can follow.
	Clear()
}

// Printer prints a command's results, on stdout. With --json, the methods that take v print v instead.
type Printer interface {
	Print(v any, fill func(t table.Writer)) error
	PrintResult(v any, format string, args ...any) error
	PrintPlan(what string, details ...string) error
	Printf(format string, args ...any) error
	PrintText(s string) error
	PrintNote(line string)

	// FormatTable returns the table that fill populates, for PrintText.
	FormatTable(fill func(t table.Writer)) string
	// CompleteCommands adds the flags that select this cluster to each command that text suggests.
	CompleteCommands(text string) string

	IsPretty() bool
	IsStdoutTerminal() bool
}

// Console is what a workflow needs that shows its own plan and prints its own results.
type Console interface {
	Session
	Printer

	Stdin() io.Reader
	// ConfirmPlan prints the lines of a plan, and then asks like Confirm.
	ConfirmPlan(lines []string, prompt string) error
	// WarnOnce prints a warning even with --quiet, unless it has printed the same one before.
	WarnOnce(warning string)
	IsInteractive() bool
	IsStderrBrief() bool

	// Clone returns a copy whose flags can be changed for one step of a workflow.
	Clone() Console
	// WithoutResults returns such a copy that also discards what is printed on stdout.
	WithoutResults() Console
}
