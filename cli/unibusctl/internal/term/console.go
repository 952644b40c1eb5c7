package term

import (
	"cmp"
	"context"
	"flag"
	"io"
	"os"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/dialog"
)

// Console connects one run of unibusctl to a terminal or a script. Data goes to Out, and messages for people go to Err.
// Its methods are safe for concurrent use. Its fields don't change while a command runs.
type Console struct {
	dialog.Invocation

	In       io.Reader
	Out, Err Screen
	Env      func(string) string // looks up environment variables, such as NO_COLOR
	Clock    func() time.Time    // clock for progress and elapsed times

	Color string // auto, always, never

	// Syntax has the aliases of commands, and their order in the help.
	Syntax Syntax
	// QuickStart is the text that is printed when the program runs without arguments. At a terminal, it is also the program's help.
	QuickStart string
	// Guide returns the named guide, wrapped to width. ok is false if there is no such guide. Guide may be nil.
	Guide func(name string, width int) (text string, ok bool)

	// CompleteArg returns shell completions for an argument. noun is the argument's placeholder in the usage, such as
	// USER, partial is what has been typed of it, and before holds the preceding arguments. The caller drops the results
	// that don't begin with partial. It must return quickly, and may be nil.
	CompleteArg func(ctx context.Context, command, noun, partial string, before []string) []string

	Interrupted <-chan struct{} // closed by SIGINT, SIGTERM and SIGHUP

	// FlagsForSuggestion returns the flags to add to a command that a message suggests: before goes after the program's
	// name, and after goes at the end. It may be nil.
	FlagsForSuggestion func(Suggestion) (before, after string)

	line *commandLine // the parsed command line; nil before Run

	stdinSpool     *os.File // temporary copy of stdin; see InputPath
	stdinSpoolPath string
	shownWarnings  []string // see WarnOnce
}

// Invoked returns the command line and the global flags.
func (c *Console) Invoked() *dialog.Invocation { return &c.Invocation }

// Now returns the time on c.Clock.
func (c *Console) Now() time.Time { return c.Clock() }

// Getenv returns the value of an environment variable in c.Env.
func (c *Console) Getenv(name string) string { return c.Env(name) }

// Clone returns a copy of c whose flags can be changed without affecting c.
func (c *Console) Clone() dialog.Console { return new(*c) }

// WithoutResults returns a copy of c that discards what is printed on stdout.
func (c *Console) WithoutResults() dialog.Console {
	clone := *c
	clone.Out = NewScreen(io.Discard)
	return &clone
}

// WithTimeout returns a context that expires after --timeout, or after limit if that flag is not set.
func (c *Console) WithTimeout(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, cmp.Or(c.Timeout, limit))
}

// Run executes one command line against the command tree under root. It also handles requests for shell completions,
// guides, help and the version. before runs after the flags are parsed, and before the command.
func (c *Console) Run(ctx context.Context, root *cli.Command, argv []string, before cli.BeforeFunc) error {
	c.Command = root.Name
	c.Argv = slices.Clone(argv)
	c.Out.interrupted = c.Interrupted
	c.Err.interrupted = c.Interrupted

	if words, ok := completionRequest(argv); ok {
		return printCompletions(ctx, c, root, words, before)
	}
	if text, ok := guideFor(c, root, argv); ok {
		return c.Out.print(text)
	}

	line, err := c.Syntax.parse(root, argv)
	c.line = line
	c.Command = line.name()
	c.Args = line.args

	switch {
	case len(argv) == 0 && c.QuickStart != "":
		_ = c.Err.print(c.QuickStart) // a usage error is returned in any case
		return clierr.Usagef("%s needs a command: the most common ones are listed above", root.Name)
	case err != nil:
		return err
	case line.help:
		return printHelp(c, line)
	case line.version:
		return c.PrintVersion()
	}

	if err := line.rejectEmptyValues(); err != nil {
		return err
	}
	return runCommand(ctx, c, line, before)
}

// PrintVersion prints the name and the version of the program.
func (c *Console) PrintVersion() error {
	v := cmp.Or(c.Version, buildVersion())
	return c.PrintResult(map[string]string{"version": v}, "%s %s", dialog.Program, v)
}

// runCommand parses the flag values, calls the before hook with the root command's flags, and runs the selected
// command.
func runCommand(ctx context.Context, c *Console, line *commandLine, before cli.BeforeFunc) error {
	contexts, err := parseFlagValues(ctx, line)
	if err != nil {
		return err
	}

	// Replace "-" in input file flags with a temporary copy of stdin.
	for i, values := range contexts {
		if err := resolveStdinFlags(c, line.path[i], values); err != nil {
			return err
		}
	}
	if before != nil {
		if err := before(contexts[0]); err != nil {
			return err
		}
	}

	return line.selectedCommand().Action(contexts[len(contexts)-1])
}

// parseFlagValues parses the flag values. It returns a cli.Context for each command on the line, root first.
//
// Only the flags and contexts of urfave/cli are used. Its App and Command.Run also treat arguments as commands,
// including built-in ones, so "user revoke help" would print help and succeed instead of revoking the user "help".
func parseFlagValues(ctx context.Context, line *commandLine) ([]*cli.Context, error) {
	app := &cli.App{
		Name: line.path[0].Name, Writer: io.Discard, ErrWriter: io.Discard,
		ExitErrHandler: func(*cli.Context, error) {},
	}
	contexts := make([]*cli.Context, len(line.path))

	var current *cli.Context
	for i, command := range line.path {
		flagSet := flag.NewFlagSet(command.Name, flag.ContinueOnError)
		flagSet.SetOutput(io.Discard)
		for _, f := range command.Flags {
			if err := f.Apply(flagSet); err != nil { // an environment variable has an invalid value
				return nil, clierr.Usagef("%v", err)
			}
		}

		// Only the selected command gets the arguments. "--" keeps them from being parsed as flags.
		words := append(slices.Clone(line.flags[i]), "--")
		if i == len(line.path)-1 {
			words = append(words, line.args...)
		}
		if err := flagSet.Parse(words); err != nil {
			return nil, clierr.Usagef("%s", formatFlagError(err))
		}

		// Chain each context to that of its parent command.
		current = cli.NewContext(app, flagSet, current)
		current.Command = command
		if i == 0 {
			current.Context = ctx
		}
		contexts[i] = current
	}
	return contexts, nil
}

// formatFlagError rewrites a parse error of package flag so that it names the flag as --name.
func formatFlagError(err error) string {
	return strings.NewReplacer(" for flag -", " for --", " for -", " for --").Replace(strings.TrimSuffix(err.Error(), ": parse error"))
}

// buildVersion returns the version that the Go tool has written into the binary.
func buildVersion() string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return "unknown"
	}
	return info.Main.Version + " " + info.GoVersion
}
