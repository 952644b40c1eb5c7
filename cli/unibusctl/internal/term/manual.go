package term

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/clierr"
)

var exitMeanings = map[int]string{
	clierr.ExitDone:         "done",
	clierr.ExitFailed:       "refused or failed",
	clierr.ExitUsage:        "wrong usage; nothing was done",
	clierr.ExitUnavailable:  "not ready or not proven: no quorum, no answer in time. The same line again makes sense",
	clierr.ExitKnowsSecrets: "the user was removed, but knows secrets that still work: replace, end or keep them",
	clierr.ExitInterrupted:  "interrupted",
}

// ManualCommand returns the hidden command that prints the unibusctl(1) man page for the packages. The man page and the
// help use the same command tree, so they always agree.
func (c *Console) ManualCommand(root func() *cli.Command) *cli.Command {
	return &cli.Command{
		Name:   "manual",
		Hidden: true,
		Usage:  "print the manual page, in roff",
		Description: "Prints a man page that covers every command.\n\n" +
			"  unibusctl manual > unibusctl.1\n" +
			"  man -l unibusctl.1",
		Action: func(ctx *cli.Context) error {
			if _, err := Args(ctx); err != nil {
				return err
			}

			var b strings.Builder
			w := &roffWriter{w: &b}
			w.writeManual(root(), c.Syntax)
			if w.err != nil {
				return w.err
			}
			return c.Out.print(b.String())
		},
	}
}

// roffWriter writes a manual page in man(7) format. err holds the first write error.
type roffWriter struct {
	w   io.Writer
	err error
}

// roffEscaper escapes text for roff. Unescaped, a backslash would start an escape sequence, and "-" would become a typographic
// hyphen that does not work when pasted into a shell.
var roffEscaper = strings.NewReplacer(`\`, `\e`, "-", `\-`)

func (r *roffWriter) writeLine(format string, args ...any) {
	if r.err == nil {
		_, r.err = fmt.Fprintf(r.w, format+"\n", args...)
	}
}

// writeText writes s as escaped roff text.
func (r *roffWriter) writeText(s string) {
	for line := range strings.SplitSeq(strings.TrimRight(s, "\n"), "\n") {
		line = roffEscaper.Replace(line)

		// At the start of a line, these characters would begin a roff request. The zero-width \& prevents that.
		if strings.HasPrefix(line, ".") || strings.HasPrefix(line, "'") {
			line = `\&` + line
		}
		if line == "" {
			line = ".sp" // man warns about empty lines
		}
		r.writeLine("%s", line)
	}
}

func (r *roffWriter) writeSection(name string) { r.writeLine(".SH %s", name) }

// writeVerbatim writes text with its line breaks preserved.
func (r *roffWriter) writeVerbatim(s string) {
	r.writeLine(".nf")
	r.writeText(s)
	r.writeLine(".fi")
}

// writeManual writes the complete man page for the command tree under root.
func (r *roffWriter) writeManual(root *cli.Command, syntax Syntax) {
	r.writeLine(`.TH %s 1 "" "unibus" "unibus"`, strings.ToUpper(root.Name))
	r.writeSection("NAME")
	r.writeText(root.Name + " - " + root.Usage)
	r.writeSection("SYNOPSIS")
	r.writeText(root.Name + " COMMAND [flags] [arguments]")

	r.writeSection("DESCRIPTION")
	r.writeText("Commands normally call the cluster's API with your own key. With --direct, they access the control-plane data " +
		"with the operator's key instead. You can give flags and arguments in any order. Use - as a file name for stdin " +
		"or stdout, or ./- for a file with that name. Write times as 2027-01-31 or 2027-01-31T18:00Z, and durations as " +
		"90m, 24h or 30d. Data goes to stdout (as JSON with --json), and messages go to stderr. Terminal output is a " +
		"summary unless you add --verbose. Tables, columns and identifiers in piped output keep their format across releases.")

	r.writeSection("GLOBAL FLAGS")
	r.writeFlags(root.VisibleFlags())
	r.writeSection("COMMANDS")
	r.writeCommands(root.Name, root.Subcommands)
	r.writeAliases(root, syntax)

	r.writeSection("EXIT STATUS")
	for _, code := range slices.Sorted(maps.Keys(exitMeanings)) {
		r.writeItem(strconv.Itoa(code), exitMeanings[code])
	}
	r.writeText("Commands named check, and doctor, use 0 OK, 1 WARNING, 2 CRITICAL, 3 UNKNOWN.")

	r.writeSection("FILES")
	r.writeItem("/etc/unibus", "the configuration of a node")
	r.writeItem("/usr/share/doc/unibus/operate", "the operator's guides")
	r.writeSection("SEE ALSO")
	r.writeText("unibus-membership(8), unibus-authcallout(8)")
}

// writeItem writes a term in bold, followed by its indented explanation.
func (r *roffWriter) writeItem(name, explanation string) {
	r.writeLine(".TP")
	r.writeLine(`.B "%s"`, strings.ReplaceAll(roffEscaper.Replace(name), `"`, `\(dq`))
	r.writeText(explanation)
}

func (r *roffWriter) writeFlags(flags []cli.Flag) {
	for _, f := range flags {
		flagText, usage := describeFlag(f)
		r.writeItem(flagText, usage)
	}
}

// writeAliases writes the manual's section on command aliases.
func (r *roffWriter) writeAliases(root *cli.Command, syntax Syntax) {
	r.writeSection("ALIASES")
	for _, name := range slices.Sorted(maps.Keys(syntax.Aliases)) {
		if target := lookupCommand(root, syntax.Aliases[name]); target == nil || !target.Hidden {
			r.writeItem(name, syntax.Aliases[name])
		}
	}
}

// writeCommands writes a man page section for each runnable command in commands, descending into groups of subcommands.
// parentName is the full name of their parent. Hidden commands are skipped.
func (r *roffWriter) writeCommands(parentName string, commands []*cli.Command) {
	for _, c := range commands {
		if !c.Hidden {
			r.writeCommand(parentName+" "+c.Name, c)
		}
	}
}

// writeCommand writes the section of command c, or those of its subcommands if it has any. name is its full name.
func (r *roffWriter) writeCommand(name string, c *cli.Command) {
	if len(c.Subcommands) > 0 {
		r.writeCommands(name, c.Subcommands)
		return
	}

	r.writeLine(`.SS "%s"`, roffEscaper.Replace(strings.TrimSpace(name+" [flags] "+c.ArgsUsage)))
	r.writeText(c.Usage)
	if c.Description != "" {
		r.writeLine(".sp")
		r.writeVerbatim(c.Description)
	}
	r.writeFlags(c.Flags)
}
