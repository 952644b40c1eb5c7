package term

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
)

const (
	pipeWidth    = 80  // help width when stdout is a pager or a file
	maxHelpWidth = 100 // longer lines are hard to read
	maxTermWidth = 26  // maximum width of a list's left column; a longer term gets its own line
)

func (c *Console) helpWidth() int {
	width, _ := c.Out.size()
	return min(cmp.Or(width, pipeWidth), maxHelpWidth)
}

// printHelp writes the selected command's help to stdout. It is only for explicit requests; after a usage error, unibusctl
// prints one line and a hint instead.
func printHelp(c *Console, l *commandLine) error {
	isOverview := len(l.path) == 1 && !l.showsAll && c.IsPretty() && c.QuickStart != ""
	if isOverview {
		return c.Out.print(l.name() + " - " + l.path[0].Usage + "\n\n" + strings.TrimSuffix(c.QuickStart, "\n"))
	}
	h := &helpWriter{width: c.helpWidth()}
	writeHelp(h, l)
	return c.Out.print(h.String())
}

// guideFor returns the guide that "help NAME" requests. A command of the same name takes precedence, unless
// Syntax.GuideFirst lists it.
func guideFor(c *Console, root *cli.Command, argv []string) (text string, ok bool) {
	if c.Guide == nil || len(argv) != 2 || argv[0] != "help" {
		return "", false
	}
	if root.Command(argv[1]) != nil && !c.Syntax.GuideFirst[argv[1]] {
		return "", false
	}
	return c.Guide(argv[1], c.helpWidth())
}

func writeHelp(h *helpWriter, l *commandLine) {
	c := l.selectedCommand()
	about, examples := splitExamples(c.Description)
	h.writeWrapped("", continuationIndent, l.name()+" - "+c.Usage)
	h.WriteString("\nUsage:\n")
	h.writeWrapped(continuationIndent, continuationIndent+continuationIndent, usageLine(l))
	writeCommands(h, l)
	if about != "" {
		h.WriteString("\n")
		h.writeDescription(about)
	}
	if len(c.Flags) > 0 {
		var flags [][2]string
		for _, f := range c.Flags {
			flags = append(flags, flagHelpEntry(f, slices.Contains(l.syntax.PositionalFlags[l.syntaxKey()], f.Names()[0])))
		}
		h.writeList(map[bool]string{true: "Global flags", false: "Flags"}[len(l.path) == 1], flags, widestTerm(flags))
	}
	if examples != "" {
		h.WriteString("\nExample:\n")
		h.writeDescription(examples)
	}
	if len(l.path) > 1 {
		h.WriteString("\n")
		h.writeWrapped("", "", "Global flags such as --json, --yes and --verbose: "+Program+" help --all")
	}
}

// listedAlias returns the command that an alias in the help's list of commands stands for, or "" if key is not an alias.
func (s Syntax) listedAlias(key string) string { return cmp.Or(s.BareAliases[key], s.Aliases[key]) }

// writeCommands writes the help's list of subcommands, grouped as in Syntax.Groups. Ungrouped commands come last.
func writeCommands(h *helpWriter, l *commandLine) {
	groups := slices.Clone(l.syntax.Groups[l.syntaxKey()])
	rest := slices.DeleteFunc(commandNames(l.selectedCommand()), func(name string) bool {
		return slices.ContainsFunc(groups, func(g Group) bool { return slices.Contains(g.Commands, name) })
	})
	if len(rest) > 0 {
		groups = append(groups, Group{map[bool]string{true: "Commands", false: "Other commands"}[len(groups) == 0], rest})
	}
	lists := make([][][2]string, len(groups))
	for i, g := range groups {
		for _, name := range g.Commands {
			command := lookupCommand(l.path[0], cmp.Or(l.syntax.listedAlias(l.syntaxKey(name)), l.syntaxKey(name)))
			lists[i] = append(lists[i], [2]string{name, command.Usage})
		}
	}
	for i, g := range groups {
		h.writeList(g.Title, lists[i], widestTerm(slices.Concat(lists...)))
	}
}

func usageLine(l *commandLine) string {
	c := l.selectedCommand()
	switch {
	case c.UsageText != "":
		return c.UsageText
	case len(c.Subcommands) > 0:
		return l.name() + " COMMAND"
	}
	line := strings.TrimSpace(l.name() + " [flags] " + c.ArgsUsage)
	for _, name := range l.syntax.PositionalFlags[l.syntaxKey()] {
		_, flag := l.findFlag("--" + name)
		value := cmp.Or(l.nextPlaceholder(flag), "FILE")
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
	for first > 0 && strings.HasPrefix(lines[first-1], continuationIndent) {
		first--
	}
	about = strings.TrimSuffix(strings.TrimSpace(strings.Join(lines[:first], "\n")), "Example:")
	return strings.TrimSpace(about), strings.Join(lines[first:], "\n")
}

// flagHelpEntry returns a flag's two columns in the help. Unlike the manual page, it omits long aliases and a default of
// 0.
func flagHelpEntry(f cli.Flag, operand bool) [2]string {
	flagText, usage := describeFlag(f)
	for _, alias := range f.Names()[1:] {
		if len(alias) > 1 {
			flagText = strings.Replace(flagText, "--"+alias+", ", "", 1)
		}
	}
	if _, value, _ := strings.Cut(flagText[strings.Index(flagText, "--"):], " "); strings.Contains(value, "|") {
		if rest, ok := strings.CutPrefix(usage, value); ok { // the left column shows the choices already
			usage = strings.TrimLeft(rest, ":; ")
		}
	}
	usage = strings.TrimSuffix(usage, " (default 0)")
	if operand {
		usage += "; also as an argument"
	}
	return [2]string{flagText, usage}
}

func isRequired(f cli.Flag) bool {
	r, ok := f.(cli.RequiredFlag)
	return ok && r.IsRequired()
}

// helpWriter builds help text that is wrapped to the terminal width.
type helpWriter struct {
	strings.Builder
	width int
}

// writeWrapped word-wraps text. first is the prefix of the first line, and next that of the following lines.
func (h *helpWriter) writeWrapped(first, next, text string) {
	h.wrapWords(first, next, strings.Fields(text), "")
}

// wrapWords is like writeWrapped for text that is already split into words. It appends mark to each continued line.
func (h *helpWriter) wrapWords(first, next string, words []string, mark string) {
	line, space := first, ""
	for _, word := range words {
		if space != "" && displayWidth(line+space+word+mark) >= h.width {
			h.WriteString(line + mark + "\n")
			line, space = next, ""
		}
		line = line + space + word
		space = " "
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

// writeList writes terms with their explanations in a second column.
func (h *helpWriter) writeList(title string, items [][2]string, termWidth int) {
	h.WriteString("\n" + title + ":\n")
	column := strings.Repeat(" ", len(continuationIndent)+termWidth+2)
	for _, item := range items {
		first := continuationIndent + item[0]
		if len(item[0]) > termWidth {
			h.WriteString(first + "\n")
			first = ""
		}
		if first != "" || item[1] != "" {
			h.writeWrapped(first+column[len(first):], column, item[1])
		}
	}
}

var (
	shellWordPattern        = regexp.MustCompile(`(?:--[\w-]+ )?(?:'[^']*'|"[^"]*"|[^\s'"])+`) // a flag stays with its value
	lineContinuationPattern = regexp.MustCompile(`\\\n\s*`)
)

// writeDescription rewraps the paragraphs of a command's description. An indented line is kept if it fits, and is
// otherwise split with shell line continuations.
func (h *helpWriter) writeDescription(text string) {
	var paragraph []string
	flush := func() {
		if len(paragraph) > 0 {
			h.writeWrapped("", "", strings.Join(paragraph, " "))
		}
		paragraph = nil
	}
	for line := range strings.SplitSeq(lineContinuationPattern.ReplaceAllString(text, ""), "\n") {
		if line != "" && !strings.HasPrefix(line, continuationIndent) {
			paragraph = append(paragraph, line)
			continue
		}
		flush()
		if strings.HasPrefix(line, "   ") {
			line = line[1:]
		}
		if displayWidth(line) < h.width {
			h.WriteString(line + "\n")
			continue
		}
		command, comment, commented := strings.Cut(line, " # ")
		if commented {
			h.writeWrapped(continuationIndent+"# ", continuationIndent+"# ", comment)
		}
		h.wrapWords(continuationIndent, "      ", shellWordPattern.FindAllString(command, -1), ` \`)
	}
	flush()
}

// valueNamePattern finds the `NAME` of a flag's value in its usage, as Go's flag package
// does. A name with bars lists all valid values.
var valueNamePattern = regexp.MustCompile("`([^`]*)`")

// describeFlag returns the names and the value of a flag as the help shows them, and its
// usage.
func describeFlag(f cli.Flag) (flagText, usage string) {
	d, ok := f.(cli.DocGenerationFlag)
	if !ok {
		return "--" + f.Names()[0], ""
	}
	flagText = "--" + f.Names()[0]
	usage = d.GetUsage()
	for _, alias := range f.Names()[1:] {
		flagText = strings.Repeat("-", min(len(alias), 2)) + alias + ", " + flagText
	}
	if d.TakesValue() {
		name := "VALUE"
		if m := valueNamePattern.FindStringSubmatch(usage); m != nil {
			name = m[1]
		}
		flagText += " " + name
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
	return flagText, usage
}
