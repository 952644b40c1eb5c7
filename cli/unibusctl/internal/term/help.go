package term

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/dialog"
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

// printHelp writes the selected command's help to stdout. At a terminal, the top-level help is just the quick start
// text, unless --all is given.
//
// It is only for explicit requests. After a usage error, unibusctl prints one line and a hint instead.
func printHelp(c *Console, l *commandLine) error {
	isOverview := len(l.path) == 1 && !l.showsAll && c.IsPretty() && c.QuickStart != "" // a path of length 1 is the root command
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

// writeHelp writes the full help of the command that l selects: its summary, usage line, subcommands, description,
// flags and examples. l.path is that command and its parents, so a length of 1 means unibusctl itself.
func writeHelp(h *helpWriter, l *commandLine) {
	command := l.selectedCommand()
	about, examples := splitExamples(command.Description)

	h.writeWrapped("", continuationIndent, l.name()+" - "+command.Usage)
	h.WriteString("\nUsage:\n")
	h.writeWrapped(continuationIndent, continuationIndent+continuationIndent, usageLine(l))
	writeCommands(h, l)
	if about != "" {
		h.WriteString("\n")
		h.writeDescription(about)
	}

	if len(command.Flags) > 0 {
		writeFlags(h, l)
	}

	if examples != "" {
		h.WriteString("\nExample:\n")
		h.writeDescription(examples)
	}
	if len(l.path) > 1 {
		h.WriteString("\n")
		h.writeWrapped("", "", "Global flags such as --json, --yes and --verbose: "+dialog.Program+" help --all")
	}
}

// writeFlags writes the part of the help that lists the selected command's flags.
func writeFlags(h *helpWriter, l *commandLine) {
	var flags [][2]string
	for _, f := range l.selectedCommand().VisibleFlags() {
		// Such a flag's value may also be given as a plain argument, as in `user add alice` for `user add --handle alice`.
		isPositional := slices.Contains(l.syntax.PositionalFlags[l.commandPath()], f.Names()[0])
		flags = append(flags, flagHelpEntry(f, isPositional))
	}

	title := "Flags"
	if isRoot := len(l.path) == 1; isRoot {
		title = "Global flags"
	}
	h.writeList(title, flags, widestTerm(flags))
}

// aliasTarget returns the command that an alias in the help's list of commands stands for, or "" if key isn't an alias.
func (s Syntax) aliasTarget(key string) string { return cmp.Or(s.BareAliases[key], s.Aliases[key]) }

// writeCommands writes the part of the help that lists a command's subcommands. They appear in titled groups, one row
// per subcommand, with its name and summary. Those that Syntax.Groups doesn't assign to a group come last.
func writeCommands(h *helpWriter, l *commandLine) {
	// commandPath() is the selected command, such as "room". commandPath("create") is "room create".
	groups := slices.Clone(l.syntax.Groups[l.commandPath()])
	ungrouped := slices.DeleteFunc(commandNames(l.selectedCommand()), func(name string) bool {
		return slices.ContainsFunc(groups, func(g Group) bool { return slices.Contains(g.Commands, name) })
	})
	if len(ungrouped) > 0 {
		title := "Other commands"
		if len(groups) == 0 {
			title = "Commands"
		}
		groups = append(groups, Group{title, ungrouped})
	}

	rowsByGroup := make([][][2]string, len(groups)) // each row is {name, summary}
	for i, g := range groups {
		for _, name := range g.Commands {
			// Look up the subcommand from the root command, l.path[0]. If the name is an alias, look up its target
			// instead.
			command := lookupCommand(l.path[0], cmp.Or(l.syntax.aliasTarget(l.commandPath(name)), l.commandPath(name)))
			rowsByGroup[i] = append(rowsByGroup[i], [2]string{name, command.Usage})
		}
	}

	// Use the same column width for all groups.
	for i, g := range groups {
		h.writeList(g.Title, rowsByGroup[i], widestTerm(slices.Concat(rowsByGroup...)))
	}
}

// usageLine returns the synopsis of the selected command, such as "unibusctl room create [flags] ROOM".
func usageLine(l *commandLine) string {
	c := l.selectedCommand()
	switch {
	case c.UsageText != "":
		return c.UsageText
	case len(c.Subcommands) > 0:
		return l.name() + " COMMAND"
	}

	line := strings.TrimSpace(l.name() + " [flags] " + c.ArgsUsage)

	// Append the flags whose values may also be given as arguments.
	for _, name := range l.syntax.PositionalFlags[l.commandPath()] {
		_, flag := l.findFlag("--" + name)
		placeholder := cmp.Or(l.nextPlaceholder(flag), "FILE") // the name of the flag's value
		if !isRequired(flag) {
			placeholder = "[" + placeholder + "]"
		}
		line += " " + placeholder
	}
	return line
}

// splitExamples splits a command's description into its prose and the indented example lines at its end. It drops an
// "Example:" label between them.
func splitExamples(description string) (about, examples string) {
	lines := strings.Split(description, "\n")
	firstExample := len(lines)
	for firstExample > 0 && strings.HasPrefix(lines[firstExample-1], continuationIndent) {
		firstExample--
	}

	about = strings.TrimSuffix(strings.TrimSpace(strings.Join(lines[:firstExample], "\n")), "Example:")
	return strings.TrimSpace(about), strings.Join(lines[firstExample:], "\n")
}

// flagHelpEntry returns a flag's two columns in the help: its names and its usage. Unlike the man page, it omits long
// aliases and a default of 0. isPositional says that the flag's value may also be given as an argument.
func flagHelpEntry(f cli.Flag, isPositional bool) [2]string {
	flagText, usage := describeFlag(f)
	for _, alias := range f.Names()[1:] {
		if len(alias) > 1 {
			flagText = strings.Replace(flagText, "--"+alias+", ", "", 1)
		}
	}

	// If the value is a choice such as "reader|writer", the left column already shows it, so don't repeat it at the
	// start of the usage.
	if _, value, _ := strings.Cut(flagText[strings.Index(flagText, "--"):], " "); strings.Contains(value, "|") {
		if rest, ok := strings.CutPrefix(usage, value); ok {
			usage = strings.TrimLeft(rest, ":; ")
		}
	}

	usage = strings.TrimSuffix(usage, " (default 0)")
	if isPositional {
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

// writeWrapped word-wraps text. firstPrefix starts the first line, and nextPrefix starts each following line.
func (h *helpWriter) writeWrapped(firstPrefix, nextPrefix, text string) {
	h.wrapWords(firstPrefix, nextPrefix, strings.Fields(text), "")
}

// wrapWords writes words separated by spaces, wrapped to h.width. firstPrefix starts the first line, and nextPrefix
// each following line. lineEnd, such as a shell's backslash, is appended to every line but the last.
func (h *helpWriter) wrapWords(firstPrefix, nextPrefix string, words []string, lineEnd string) {
	line, space := firstPrefix, "" // space is empty until the line has a word
	for _, word := range words {
		if space != "" && displayWidth(line+space+word+lineEnd) >= h.width {
			h.WriteString(line + lineEnd + "\n")
			line, space = nextPrefix, ""
		}
		line = line + space + word
		space = " "
	}
	h.WriteString(strings.TrimRight(line, " ") + "\n")
}

// widestTerm returns the width of the left column for a two-column list. It ignores terms that are longer than
// maxTermWidth.
func widestTerm(items [][2]string) (width int) {
	for _, item := range items {
		if len(item[0]) <= maxTermWidth {
			width = max(width, len(item[0]))
		}
	}
	return width
}

// writeList writes a titled two-column list of terms and their explanations. A term that is wider than termWidth gets a
// line of its own.
func (h *helpWriter) writeList(title string, items [][2]string, termWidth int) {
	h.WriteString("\n" + title + ":\n")
	indent := strings.Repeat(" ", len(continuationIndent)+termWidth+2)

	for _, item := range items {
		prefix := continuationIndent + item[0]
		if len(item[0]) > termWidth {
			h.WriteString(prefix + "\n")
			prefix = "" // the term has been written, so the explanation starts on its own line
		}

		// Pad the term to the width of its column. Skip the line if there is nothing left to write.
		if prefix != "" || item[1] != "" {
			h.writeWrapped(prefix+indent[len(prefix):], indent, item[1])
		}
	}
}

var (
	shellWordPattern        = regexp.MustCompile(`(?:--[\w-]+ )?(?:'[^']*'|"[^"]*"|[^\s'"])+`) // a flag stays with its value
	lineContinuationPattern = regexp.MustCompile(`\\\n\s*`)
)

// writeDescription writes a command's description, fitted to the terminal's width. The text has three kinds of line:
//   - Unindented lines are prose. Consecutive ones form a paragraph, which is rewrapped.
//   - Empty lines end a paragraph, and are kept.
//   - Indented lines are example commands. They are kept if they fit, and otherwise split with shell backslashes.
func (h *helpWriter) writeDescription(text string) {
	var paragraph []string
	flush := func() {
		if len(paragraph) > 0 {
			h.writeWrapped("", "", strings.Join(paragraph, " "))
		}
		paragraph = nil
	}

	// The regexp first removes each backslash-newline, so that every example is one line that can be split afresh.
	for line := range strings.SplitSeq(lineContinuationPattern.ReplaceAllString(text, ""), "\n") {
		if line != "" && !strings.HasPrefix(line, continuationIndent) { // prose: continuationIndent is two spaces
			paragraph = append(paragraph, line)
			continue
		}

		// This is an empty line or an example.
		flush()
		if strings.HasPrefix(line, "   ") {
			line = line[1:] // some examples are indented by three spaces, so reduce that to the usual two
		}
		if displayWidth(line) < h.width {
			h.WriteString(line + "\n")
			continue
		}

		// The example is too long. Move a trailing shell comment above it. Then split the command, indenting its first
		// line by two spaces and the others by six.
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

// describeFlag returns the two parts of a flag's documentation. flagText has its names and value, such as "-o, --out
// FILE". usage is its description, followed by its environment variables, whether it is required, and its default.
func describeFlag(f cli.Flag) (flagText, usage string) {
	d, ok := f.(cli.DocGenerationFlag)
	if !ok {
		return "--" + f.Names()[0], ""
	}

	flagText = "--" + f.Names()[0]
	usage = d.GetUsage()
	for _, alias := range f.Names()[1:] {
		flagText = strings.Repeat("-", min(len(alias), 2)) + alias + ", " + flagText // "-x" for a one-letter alias, otherwise "--name"
	}
	if d.TakesValue() {
		name := "VALUE"

		// The usage text may name the value in backquotes, as in "write to `FILE`".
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
