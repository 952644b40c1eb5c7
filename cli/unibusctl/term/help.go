package term

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
)

const (
	pipeWidth    = 80  // of help that goes into a pager or a file
	maxHelpWidth = 100 // longer lines are hard to read
	maxTermWidth = 26  // of the left column in a list; a longer term gets a line of its own
)

func (c *Console) helpWidth() int {
	width, _ := c.Out.size()
	return min(cmp.Or(width, pipeWidth), maxHelpWidth)
}

// printHelp writes help to stdout if the user has asked for it. After a mistake
// unibusctl prints one line and a hint instead.
func printHelp(c *Console, l *commandLine) error {
	h := &helpWriter{width: c.helpWidth()}
	writeHelp(h, l)
	return c.Out.print(h.String())
}

// guideFor returns the page that "help NAME" asks for. The help of a command wins.
func guideFor(c *Console, root *cli.Command, argv []string) (text string, ok bool) {
	if c.Guide == nil || len(argv) != 2 || argv[0] != "help" || root.Command(argv[1]) != nil {
		return "", false
	}
	return c.Guide(argv[1], c.helpWidth())
}

func writeHelp(h *helpWriter, l *commandLine) {
	c := l.leaf()
	about, examples := splitExamples(c.Description)
	h.fill("", indent, l.name()+" - "+c.Usage)
	h.WriteString("\nUsage:\n")
	h.fill(indent, indent+indent, usageLine(l))
	writeCommands(h, l)
	if about != "" {
		h.WriteString("\n")
		h.description(about)
	}
	if len(c.Flags) > 0 {
		var flags [][2]string
		for _, f := range c.Flags {
			flags = append(flags, helpOfFlag(f, slices.Contains(l.syntax.Operands[l.key()], f.Names()[0])))
		}
		h.list(map[bool]string{true: "Global flags", false: "Flags"}[len(l.path) == 1], flags, widestTerm(flags))
	}
	if examples != "" {
		h.WriteString("\nExample:\n")
		h.description(examples)
	}
	if len(l.path) > 1 {
		h.WriteString("\n")
		h.fill("", "", "Global flags such as --json, --yes and --verbose: "+Program+" --help")
	}
}

// writeCommands lists the subcommands by task. Those in no group come last.
func writeCommands(h *helpWriter, l *commandLine) {
	groups := slices.Clone(l.syntax.Groups[l.key()])
	rest := slices.DeleteFunc(commandNames(l.leaf()), func(name string) bool {
		return slices.ContainsFunc(groups, func(g Group) bool { return slices.Contains(g.Commands, name) })
	})
	if len(rest) > 0 {
		groups = append(groups, Group{map[bool]string{true: "Commands", false: "Other commands"}[len(groups) == 0], rest})
	}
	lists := make([][][2]string, len(groups))
	for i, g := range groups {
		for _, name := range g.Commands {
			command := lookup(l.path[0], cmp.Or(l.syntax.Aliases[l.key(name)], l.key(name)))
			lists[i] = append(lists[i], [2]string{name, command.Usage})
		}
	}
	for i, g := range groups {
		h.list(g.Title, lists[i], widestTerm(slices.Concat(lists...)))
	}
}

func usageLine(l *commandLine) string {
	c := l.leaf()
	switch {
	case c.UsageText != "":
		return c.UsageText
	case len(c.Subcommands) > 0:
		return l.name() + " COMMAND"
	}
	line := strings.TrimSpace(l.name() + " [flags] " + c.ArgsUsage)
	for _, name := range l.syntax.Operands[l.key()] {
		_, flag := l.find("--" + name)
		value := cmp.Or(l.expects(flag), "FILE")
		if !isRequired(flag) {
			value = "[" + value + "]"
		}
		line += " " + value
	}
	return line
}

// splitExamples splits a description into its text and the indented lines at its end.
func splitExamples(description string) (about, examples string) {
	lines := strings.Split(description, "\n")
	first := len(lines)
	for first > 0 && strings.HasPrefix(lines[first-1], indent) {
		first--
	}
	about = strings.TrimSuffix(strings.TrimSpace(strings.Join(lines[:first], "\n")), "Example:")
	return strings.TrimSpace(about), strings.Join(lines[first:], "\n")
}

// helpOfFlag is describe without what only the manual page needs: other names, and a default of 0.
func helpOfFlag(f cli.Flag, operand bool) [2]string {
	spelled, usage := describe(f)
	for _, alias := range f.Names()[1:] {
		if len(alias) > 1 {
			spelled = strings.Replace(spelled, "--"+alias+", ", "", 1)
		}
	}
	if _, value, _ := strings.Cut(spelled[strings.Index(spelled, "--"):], " "); strings.Contains(value, "|") {
		if rest, ok := strings.CutPrefix(usage, value); ok { // the left column shows the choices already
			usage = strings.TrimLeft(rest, ":; ")
		}
	}
	if usage = strings.TrimSuffix(usage, " (default 0)"); operand {
		usage += "; also as an argument"
	}
	return [2]string{spelled, usage}
}

func isRequired(f cli.Flag) bool {
	r, ok := f.(cli.RequiredFlag)
	return ok && r.IsRequired()
}

// helpWriter lays help out for a window.
type helpWriter struct {
	strings.Builder
	width int
}

// fill writes words behind first, and continues them behind next.
func (h *helpWriter) fill(first, next, text string) { h.wrap(first, next, strings.Fields(text), "") }

// wrap is fill for single words. Each line that is continued ends with mark.
func (h *helpWriter) wrap(first, next string, words []string, mark string) {
	line, space := first, ""
	for _, word := range words {
		if space != "" && length(line+space+word+mark) >= h.width {
			h.WriteString(line + mark + "\n")
			line, space = next, ""
		}
		line, space = line+space+word, " "
	}
	h.WriteString(strings.TrimRight(line, " ") + "\n")
}

func widestTerm(items [][2]string) (width int) {
	for _, item := range items {
		if len(item[0]) <= maxTermWidth {
			width = max(width, len(item[0]))
		}
	}
	return width
}

// list writes terms with their explanations in a second column.
func (h *helpWriter) list(title string, items [][2]string, termWidth int) {
	h.WriteString("\n" + title + ":\n")
	column := strings.Repeat(" ", len(indent)+termWidth+2)
	for _, item := range items {
		first := indent + item[0]
		if len(item[0]) > termWidth {
			h.WriteString(first + "\n")
			first = ""
		}
		if first != "" || item[1] != "" {
			h.fill(first+column[len(first):], column, item[1])
		}
	}
}

var (
	shellWord    = regexp.MustCompile(`(?:--[\w-]+ )?(?:'[^']*'|"[^"]*"|[^\s'"])+`) // a flag stays with its value
	continuation = regexp.MustCompile(`\\\n\s*`)
)

// description fills paragraphs anew. An indented line stays as it is if it fits, and is otherwise
// continued as in a shell.
func (h *helpWriter) description(text string) {
	var paragraph []string
	flush := func() {
		if len(paragraph) > 0 {
			h.fill("", "", strings.Join(paragraph, " "))
		}
		paragraph = nil
	}
	for line := range strings.SplitSeq(continuation.ReplaceAllString(text, ""), "\n") {
		if line != "" && !strings.HasPrefix(line, indent) {
			paragraph = append(paragraph, line)
			continue
		}
		flush()
		if strings.HasPrefix(line, "   ") {
			line = line[1:]
		}
		if length(line) < h.width {
			h.WriteString(line + "\n")
			continue
		}
		command, comment, commented := strings.Cut(line, " # ")
		if commented {
			h.fill(indent+"# ", indent+"# ", comment)
		}
		h.wrap(indent, "      ", shellWord.FindAllString(command, -1), ` \`)
	}
	flush()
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
	if isRequired(f) {
		usage += " (required)"
	}
	if v := d.GetValue(); d.TakesValue() && v != "" && v != `""` {
		usage += " (default " + v + ")"
	}
	return spelled, usage
}
