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
)

// Program is the name of the command, in its messages and in the hints of its
// errors.
const Program = "unibusctl"

// Console connects one run of the program to a terminal or a script. Data goes to Out,
// messages for people go to Err. Its methods are safe for concurrent use. Its fields
// do not change while a command runs.
type Console struct {
	In       io.Reader
	Out, Err Screen
	Getenv   func(string) string // NO_COLOR
	Now      func() time.Time    // for progress and elapsed times

	JSON    bool          // print data as JSON
	Verbose bool          // print details at a terminal too
	Quiet   bool          // print only errors on Err
	Yes     bool          // ask for no confirmation
	NoInput bool          // refuse instead of asking
	Color   string        // auto, always, never
	Timeout time.Duration // limit of --timeout; 0: each command has its own
	Version string        // of the program; empty: the version that the Go tool has recorded

	// Syntax has the aliases of commands, and their order in the help.
	Syntax Syntax
	// First is what somebody reads who types the name of the program alone.
	First string
	// Guide returns a page of the manual for a window of this width; false: there is none.
	// It may be nil.
	Guide func(name string, width int) (text string, ok bool)

	// Propose returns words that complete an argument of a command. noun is the name of the
	// argument in the usage, such as USER, and before has the arguments before it.
	// Propose must return quickly. It may be nil.
	Propose func(ctx context.Context, command, noun string, before []string) []string

	Command     string          // as typed, "unibusctl user revoke"; for hints
	Args        []string        // its arguments, without flags
	Interrupted <-chan struct{} // closed by SIGINT, SIGTERM and SIGHUP

	spooled   *os.File // see Input
	spooledAs string
}

const (
	// ReadWithin limits a command that changes nothing. It is long enough to try a
	// third node after two that hang.
	ReadWithin = 12 * time.Second
	// ChangeWithin limits a change. It is long enough for a node that answers late,
	// and a second one after it.
	ChangeWithin = 40 * time.Second
)

// Within limits a step of a command to --timeout, or else to its own limit.
func (c *Console) Within(ctx context.Context, limit time.Duration) (context.Context, context.CancelFunc) {
	return context.WithTimeout(ctx, cmp.Or(c.Timeout, limit))
}

// Run executes one command line against the tree below root. before runs between
// the parsing of the flags and the command.
func (c *Console) Run(ctx context.Context, root *cli.Command, argv []string, before cli.BeforeFunc) error {
	c.Command = root.Name
	c.Out.interrupted, c.Err.interrupted = c.Interrupted, c.Interrupted
	if words, ok := completionRequest(argv); ok {
		return complete(ctx, c, root, words, before)
	}
	if text, ok := guideFor(c, root, argv); ok {
		return c.Out.print(text)
	}
	line, err := c.Syntax.parse(root, argv)
	c.Command, c.Args = line.name(), line.args
	switch {
	case len(argv) == 0 && c.First != "":
		_ = c.Err.print(c.First) // the error follows
		return Usagef("%s needs a command: the first ones are above", root.Name)
	case err != nil:
		return err
	case line.help:
		return printHelp(c, line)
	case line.version:
		return c.PrintVersion()
	}
	return act(ctx, c, line, before)
}

// PrintVersion prints the name and the version of the program.
func (c *Console) PrintVersion() error {
	v := cmp.Or(c.Version, version())
	return c.Result(map[string]string{"version": v}, "%s %s", Program, v)
}

// act runs the command that the line names.
func act(ctx context.Context, c *Console, line *commandLine, before cli.BeforeFunc) error {
	values, err := read(ctx, line)
	for i := 0; err == nil && i < len(values); i++ {
		err = readStdin(c, line.path[i], values[i])
	}
	if err == nil && before != nil {
		err = before(values[0])
	}
	if err != nil {
		return err
	}
	return line.leaf().Action(values[len(values)-1])
}

// read reads the values of the flags. It returns a context for each command on the line,
// root first.
//
// Only the flags and the context are those of cli/v2. Its App and Command.Run look for
// commands among the arguments too, and have some of their own: with them "user revoke
// help" prints help to nobody, and succeeds.
func read(ctx context.Context, line *commandLine) ([]*cli.Context, error) {
	app := &cli.App{Name: line.path[0].Name, Writer: io.Discard, ErrWriter: io.Discard, ExitErrHandler: func(*cli.Context, error) {}}
	contexts := make([]*cli.Context, len(line.path))
	var above *cli.Context
	for i, command := range line.path {
		set := flag.NewFlagSet(command.Name, flag.ContinueOnError)
		set.SetOutput(io.Discard)
		for _, f := range command.Flags {
			if err := f.Apply(set); err != nil { // the value of a variable
				return nil, Usagef("%v", err)
			}
		}
		words := append(slices.Clone(line.flags[i]), "--")
		if i == len(line.path)-1 {
			words = append(words, line.args...)
		}
		if err := set.Parse(words); err != nil {
			return nil, Usagef("%s", wrongValue(err))
		}
		above = cli.NewContext(app, set, above)
		if above.Command = command; i == 0 {
			above.Context = ctx
		}
		contexts[i] = above
	}
	return contexts, nil
}

// wrongValue returns what package flag says about a value of the wrong type, with the flag
// as a user types it.
func wrongValue(err error) string {
	return strings.NewReplacer(" for flag -", " for --", " for -", " for --").Replace(strings.TrimSuffix(err.Error(), ": parse error"))
}

// version returns the version that the Go tool has written into the binary.
func version() string {
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return "unknown"
	}
	return info.Main.Version + " " + info.GoVersion
}
