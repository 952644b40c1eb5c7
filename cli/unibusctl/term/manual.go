package term

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"
)

// ManualCommand returns the command that prints unibusctl(1) for the packages. The
// manual and the help use the same command tree, so they always agree.
func (c *Console) ManualCommand(root func() *cli.Command) *cli.Command {
	return &cli.Command{
		Name:   "manual",
		Hidden: true,
		Usage:  "print the manual page, in roff",
		Description: "Example:\n  unibusctl manual > unibusctl.1\n" +
			"  man -l unibusctl.1",
		Action: func(ctx *cli.Context) error {
			if _, err := Args(ctx); err != nil {
				return err
			}
			var b strings.Builder
			w := &roff{w: &b}
			w.manual(root(), c.Syntax)
			if w.err != nil {
				return w.err
			}
			return c.Out.print(b.String())
		},
	}
}

// roff writes a page of man(7). err is the first error of a write.
type roff struct {
	w   io.Writer
	err error
}

// roffText escapes text for roff. A backslash would begin an escape, and a minus would
// become a hyphen, which nobody can paste into a shell.
var roffText = strings.NewReplacer(`\`, `\e`, "-", `\-`)

func (r *roff) line(format string, args ...any) {
	if r.err == nil {
		_, r.err = fmt.Fprintf(r.w, format+"\n", args...)
	}
}

func (r *roff) text(s string) {
	for line := range strings.SplitSeq(strings.TrimRight(s, "\n"), "\n") {
		line = roffText.Replace(line)
		if strings.HasPrefix(line, ".") || strings.HasPrefix(line, "'") {
			line = `\&` + line
		}
		if line == "" {
			line = ".sp" // man warns about empty lines
		}
		r.line("%s", line)
	}
}

func (r *roff) section(name string) { r.line(".SH %s", name) }

// asTyped writes text with its own line breaks.
func (r *roff) asTyped(s string) {
	r.line(".nf")
	r.text(s)
	r.line(".fi")
}

func (r *roff) manual(root *cli.Command, syntax Syntax) {
	r.line(`.TH %s 1 "" "unibus" "unibus"`, strings.ToUpper(root.Name))
	r.section("NAME")
	r.text(root.Name + " - " + root.Usage)
	r.section("SYNOPSIS")
	r.text(root.Name + " COMMAND [flags] [arguments]")
	r.section("DESCRIPTION")
	r.text("Works over the API of a cluster with an identity of your own, or with --direct on its control-plane state with the ops " +
		"seed. Flags and arguments may come in any order. A - in place of a file is stdin or stdout, and ./- is a file of " +
		"that name. Times are written 2027-01-31 or 2027-01-31T18:00Z, and durations 90m, 24h or 30d. Data goes to stdout, with --json as JSON, and " +
		"messages go to stderr. A terminal gets a summary, and details with --verbose. A pipe gets a format that never changes.")
	r.section("GLOBAL FLAGS")
	r.flags(root.Flags)
	r.section("COMMANDS")
	r.commands(root.Name, root.Subcommands)
	r.aliases(root, syntax)
	r.section("EXIT STATUS")
	for _, code := range slices.Sorted(maps.Keys(exitMeanings)) {
		r.item(strconv.Itoa(code), exitMeanings[code])
	}
	r.text("Commands named check, and doctor, use 0 OK, 1 WARNING, 2 CRITICAL, 3 UNKNOWN.")
	r.section("FILES")
	r.item("/etc/unibus", "the configuration of a node")
	r.item("/usr/share/doc/unibus/operate", "what to do, page by page")
	r.section("SEE ALSO")
	r.text("unibus-membership(8), unibus-authcallout(8)")
}

func (r *roff) item(what, about string) {
	r.line(".TP")
	r.line(`.B "%s"`, strings.ReplaceAll(roffText.Replace(what), `"`, `\(dq`))
	r.text(about)
}

func (r *roff) flags(flags []cli.Flag) {
	for _, f := range flags {
		spelled, usage := describe(f)
		r.item(spelled, usage)
	}
}

// aliases lists the other names of commands. A deprecated one has its own section, with its flags,
// because scripts still use it.
func (r *roff) aliases(root *cli.Command, syntax Syntax) {
	r.section("ALIASES")
	for _, name := range slices.Sorted(maps.Keys(syntax.Aliases)) {
		r.item(name, syntax.Aliases[name])
	}
	r.section("DEPRECATED COMMANDS")
	for _, name := range slices.Sorted(maps.Keys(syntax.Deprecated)) {
		c := lookup(root, syntax.Deprecated[name])
		r.line(`.SS "%s"`, roffText.Replace(strings.TrimSpace(root.Name+" "+name+" [flags] "+c.ArgsUsage)))
		r.text("deprecated alias of " + root.Name + " " + syntax.Deprecated[name])
		r.flags(c.Flags)
	}
}

// commands writes a section for each command that can run, with its full name.
func (r *roff) commands(above string, commands []*cli.Command) {
	for _, c := range commands {
		name := above + " " + c.Name
		switch {
		case c.Hidden:
		case len(c.Subcommands) > 0:
			r.commands(name, c.Subcommands)
		default:
			r.line(`.SS "%s"`, roffText.Replace(strings.TrimSpace(name+" [flags] "+c.ArgsUsage)))
			r.text(c.Usage)
			if c.Description != "" {
				r.line(".sp")
				r.asTyped(c.Description)
			}
			r.flags(c.Flags)
		}
	}
}
