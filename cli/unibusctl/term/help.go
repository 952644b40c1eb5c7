package term

import (
	"cmp"
	"fmt"
	"io"
	"regexp"
	"strings"
	"text/tabwriter"

	"github.com/urfave/cli/v2"
)

// printHelp writes help to stdout if the user has asked for it. After a mistake
// unibusctl prints one line and a hint instead.
func printHelp(c *Console, l *commandLine) error {
	var b strings.Builder
	if err := writeHelp(&b, l); err != nil {
		return err
	}
	return c.Out.print(b.String())
}

// guideWidth is the width of a guide where no window sets one.
const guideWidth = 100

// guideFor returns the page that "help NAME" asks for. The help of a command wins.
func guideFor(c *Console, root *cli.Command, argv []string) (text string, ok bool) {
	if c.Guide == nil || len(argv) != 2 || argv[0] != "help" || root.Command(argv[1]) != nil {
		return "", false
	}
	width, _ := c.Out.size()
	return c.Guide(argv[1], min(cmp.Or(width, guideWidth), guideWidth))
}

func writeHelp(out io.Writer, l *commandLine) error {
	c := l.leaf()
	w := tabwriter.NewWriter(out, 0, 8, 2, ' ', 0)
	fmt.Fprintf(w, "%s - %s\n\nUsage:\n  %s\n", l.name(), c.Usage, usageLine(l))
	if len(c.Subcommands) > 0 {
		fmt.Fprintf(w, "\nCommands:\n")
		for _, s := range c.Subcommands {
			if !s.Hidden {
				fmt.Fprintf(w, "  %s\t%s\n", s.Name, s.Usage)
			}
		}
	}
	if len(c.Flags) > 0 {
		fmt.Fprintf(w, "\nFlags:\n")
		for _, f := range c.Flags {
			spelled, usage := describe(f)
			fmt.Fprintf(w, "  %s\t%s\n", spelled, usage)
		}
	}
	if c.Description != "" {
		fmt.Fprintf(w, "\n%s\n", c.Description)
	}
	if len(l.path) > 1 {
		fmt.Fprintf(w, "\nGlobal flags work anywhere on the line: %s --help\n", Program)
	}
	return w.Flush()
}

func usageLine(l *commandLine) string {
	c := l.leaf()
	switch {
	case c.UsageText != "":
		return c.UsageText
	case len(c.Subcommands) > 0:
		return l.name() + " COMMAND"
	}
	return strings.TrimSpace(l.name() + " [flags] " + c.ArgsUsage)
}

// valueName finds the `NAME` of a flag's value in its usage, as Go's flag package
// does. A name with bars lists all valid values.
var valueName = regexp.MustCompile("`([^`]*)`")

// describe returns the names and the value of a flag as the help shows them, and its
// usage.
func describe(f cli.Flag) (spelled, usage string) {
	d, ok := f.(cli.DocGenerationFlag)
	if !ok {
		return "--" + f.Names()[0], ""
	}
	spelled, usage = "--"+f.Names()[0], d.GetUsage()
	for _, alias := range f.Names()[1:] {
		spelled = strings.Repeat("-", min(len(alias), 2)) + alias + ", " + spelled
	}
	if d.TakesValue() {
		name := "VALUE"
		if m := valueName.FindStringSubmatch(usage); m != nil {
			name = m[1]
		}
		spelled += " " + name
	}
	usage = strings.ReplaceAll(usage, "`", "")
	for _, variable := range d.GetEnvVars() {
		usage += " ($" + variable + ")"
	}
	if r, ok := f.(cli.RequiredFlag); ok && r.IsRequired() {
		usage += " (required)"
	}
	if v := d.GetValue(); d.TakesValue() && v != "" && v != `""` {
		usage += " (default " + v + ")"
	}
	return spelled, usage
}
