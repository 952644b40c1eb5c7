package term

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/internal/wording"
)

// commandLine is a parsed command line. Only Syntax.parse creates a complete one.
type commandLine struct {
	path          []*cli.Command // the selected command and its parents, root first
	flags         [][]string     // flags[i] belongs to path[i], as "--name" or "--name=value"
	seenFlags     map[cli.Flag]bool
	args          []string
	help, version bool
	showsAll      bool // print unibusctl's full help, even at a terminal
	syntax        Syntax
}

// parseLine parses argv against the command tree under root.
//
// A command's flags may appear anywhere after it, and global flags anywhere. A word that starts with a dash but is not a known
// flag is an error, unless it follows "--". After a command without subcommands, every other word is an argument, even if it
// is the name of a command or flag. On error the returned line still names the command.
func parseLine(root *cli.Command, argv []string) (*commandLine, error) {
	return Syntax{}.parse(root, argv)
}

// parse parses argv against the command tree under root, resolving the aliases and synonyms in s. It follows the same
// rules as parseLine. On error, the returned line still names the command that was reached.
func (s Syntax) parse(root *cli.Command, argv []string) (*commandLine, error) {
	l := &commandLine{path: []*cli.Command{root}, flags: [][]string{nil}, seenFlags: map[cli.Flag]bool{}, syntax: s}
	if len(argv) > 0 && argv[0] == "help" {
		l.help = true
		argv = argv[1:]
	}

	for len(argv) > 0 {
		word := argv[0]
		argv = argv[1:]
		if expanded, ok := l.expandAlias(word, argv); ok {
			argv = expanded
			continue
		}

		var err error
		switch {
		case word == "--":
			l.args = append(l.args, argv...)
			argv = nil
		case word == "--help" || word == "-h":
			l.help = true
		case word == "--all" && l.help && len(l.path) == 1: // help --all
			l.showsAll = true
		case word == "--version":
			l.version = true
		case l.splitShortFlags(word) != nil: // -jy
			argv = append(l.splitShortFlags(word), argv...)
		case isFlag(word):
			argv, err = l.addFlag(word, argv)
		case l.restoreFlagHyphens(word) != "" && !strings.Contains(l.selectedCommand().ArgsUsage, "TEXT"):
			// The flag's "--" was pasted as a typographic dash. In a command that takes free text, such a word may
			// really be text.
			argv, err = l.addFlag(l.restoreFlagHyphens(word), argv)
		case len(l.selectedCommand().Subcommands) > 0:
			err = l.enterSubcommand(word)
		default:
			l.args = append(l.args, word)
		}
		if err != nil {
			return l, err
		}
	}

	if l.help || l.version {
		return l, nil
	}
	l.movePositionalFlags()
	return l, l.validate()
}

// isFlag reports whether a word is a flag. A lone dash is an argument, which usually
// means stdin.
func isFlag(word string) bool { return len(word) > 1 && word[0] == '-' }

func (l *commandLine) selectedCommand() *cli.Command { return l.path[len(l.path)-1] }

// name returns the full name of the selected command, such as "unibusctl room create".
func (l *commandLine) name() string {
	names := make([]string, len(l.path))
	for i, c := range l.path {
		names[i] = c.Name
	}
	return strings.Join(names, " ")
}

// splitShortFlags splits combined boolean flags, such as -jy, into -j and -y. It returns nil for any other word.
func (l *commandLine) splitShortFlags(word string) (flags []string) {
	if len(word) < 3 || word[0] != '-' || word[1] == '-' {
		return nil
	}

	for _, letter := range word[1:] {
		_, flag := l.findFlag("-" + string(letter))
		if flag == nil || takesValue(flag) {
			return nil
		}
		flags = append(flags, "-"+string(letter))
	}
	return flags
}

// unicodeDashes are the characters that word processors substitute for "--".
const unicodeDashes = "\u2013\u2014\u2015\u2212"

// restoreFlagHyphens restores a flag whose "--" a word processor has turned into a dash, as in –ca-pin. It returns "" for any
// other word.
func (l *commandLine) restoreFlagHyphens(word string) string {
	name := strings.TrimLeft(word, unicodeDashes)
	flagText, _, _ := strings.Cut(name, "=")
	if _, flag := l.findFlag("--" + flagText); name == word || len(flagText) < 2 || flag == nil { // no leading dash, a one-letter name, or an unknown flag
		return ""
	}
	return "--" + name
}

// pasteErrorHint checks words for typographic dashes, quotes or spaces, which come from copying and pasting. It returns
// an explanation that starts with ": ", to be appended to an error message, or "" if it finds none.
func (l *commandLine) pasteErrorHint(words ...string) string {
	for _, w := range words {
		switch {
		case l.restoreFlagHyphens(w) != "":
			return ": " + wording.Quote(w) + " begins with a typographic dash instead of two hyphens: " + l.restoreFlagHyphens(w)
		case strings.ContainsAny(w, "\u201c\u201d\u201e\u2018\u2019\u201a\u00ab\u00bb"): // curly quotes and guillemets
			return ": a shell takes only \" and ' for quotes, not those in " + wording.Quote(w)
		case strings.ContainsAny(w, "\u00a0\u202f\u2007\u200b\ufeff"): // no-break and zero-width spaces
			return ": there is a space in " + wording.Quote(w) + " that does not end a word: type it again"
		}
	}
	return ""
}

// suggestedVerbs maps verbs from other tools to similar unibusctl commands. Unlike synonyms, these commands are only suggested
// in an error, never run.
var suggestedVerbs = map[string][]string{
	"all": {"list"}, "status": {"show", "list"}, "show": {"list"}, "info": {"list"}, "describe": {"list"}, "make": {"create", "add"},
	"delete": {"revoke", "archive", "withdraw"}, "del": {"revoke", "archive", "withdraw"}, "remove": {"revoke", "archive", "withdraw"},
	"destroy": {"revoke", "archive"}, "cancel": {"withdraw"}, "close": {"archive", "kick"}, "disconnect": {"kick"},
	"change": {"set"}, "modify": {"set"}, "rename": {"set"}, "promote": {"set"},
	"lock": {"suspend"}, "block": {"suspend"}, "ban": {"revoke"}, "unlock": {"resume"}, "activate": {"resume"},
	"say": {"pub"}, "post": {"pub"}, "listen": {"sub"}, "follow": {"sub", "tail"}, "watch": {"sub", "tail"},
	"read": {"history"}, "search": {"history", "list"}, "messages": {"history"}, "log": {"list"}, "logs": {"list"},
	"invite": {"add"}, "kick": {"remove"}, "users": {"members"},
}

// enterSubcommand selects the subcommand named word, or returns a usage error if there is none. The word "help"
// requests help instead.
func (l *commandLine) enterSubcommand(word string) error {
	next := l.selectedCommand().Command(word)
	switch {
	case next != nil:
		l.path = append(l.path, next)
		l.flags = append(l.flags, nil)
	case word == "help": // unibusctl user help revoke
		l.help = true
	default:
		return l.unknownCommand(word)
	}
	return nil
}

// addFlag records the flag in word for the innermost command that defines it. If the flag needs a value and isn't
// written as --name=VALUE, it takes the value from rest. It returns the remaining arguments.
func (l *commandLine) addFlag(word string, rest []string) ([]string, error) {
	flagText, value, hasValue := strings.Cut(word, "=")
	depth, flag := l.findFlag(flagText)
	if flag == nil {
		return nil, l.unknownFlag(flagText)
	}

	arg := "--" + flag.Names()[0]
	if l.seenFlags[flag] && !isRepeatable(flag) {
		return nil, clierr.Usagef("%s is given twice", arg)
	}
	l.seenFlags[flag] = true

	if !hasValue && takesValue(flag) {
		if len(rest) == 0 || isFlag(rest[0]) {
			return nil, clierr.Usagef("%s needs a value (one that starts with a dash is written %s=VALUE)", arg, arg)
		}
		value = rest[0]
		rest = rest[1:]
		hasValue = true
	}

	if hasValue {
		arg += "=" + trimLeadingZeros(flag, value)
	}
	l.flags[depth] = append(l.flags[depth], arg)
	return rest, nil
}

// findFlag looks up a flag written as --name, or as -x for a one-letter name. It returns the flag of the innermost
// command that defines it, and that command's index in l.path. flag is nil if there is no such flag.
func (l *commandLine) findFlag(flagText string) (depth int, flag cli.Flag) {
	name := strings.TrimPrefix(flagText, "-")
	if len(name) > 1 {
		if name[0] != '-' || len(name) == 2 {
			return 0, nil // neither -name nor --x is valid
		}
		name = name[1:]
	}

	for depth, command := range slices.Backward(l.path) {
		for _, f := range command.Flags {
			if slices.Contains(f.Names(), name) {
				return depth, f
			}
		}
	}
	return 0, nil
}

// validate checks a parsed command line for a missing subcommand, missing required flags and extra arguments.
func (l *commandLine) validate() error {
	command := l.selectedCommand()
	if len(command.Subcommands) > 0 {
		return clierr.Usagef("%s needs a command: %s", l.name(), strings.Join(commandNames(command), ", "))
	}

	for _, f := range command.Flags {
		if isRequired(f) && !l.seenFlags[f] {
			return clierr.MissingError("--" + f.Names()[0])
		}
	}

	return l.rejectExtraArguments()
}

// rejectExtraArguments returns a usage error if the line has more arguments than its command declares. ArgsUsage has one
// word for each, as in "ROOM TEXT". With "...", any number is allowed.
func (l *commandLine) rejectExtraArguments() error {
	usage := l.selectedCommand().ArgsUsage
	maxArgs := len(strings.Fields(usage))
	if len(l.args) <= maxArgs || strings.Contains(usage, "...") {
		return nil
	}

	err := &clierr.UsageError{Problem: "unexpected argument " + wording.Quote(l.args[maxArgs]), Kind: clierr.ExtraArgument}
	pasteHint := l.pasteErrorHint(l.args...)
	hasPositionalFlags := l.syntax.PositionalFlags[l.commandPath()] != nil // `user add alice` for `user add --handle alice`
	switch {
	case pasteHint != "":
		err.Problem += pasteHint
	case usage == "" && !hasPositionalFlags:
		err.Problem += ": " + l.name() + " takes flags only"
	case strings.Contains(usage, "TEXT"):
		err.Problem += ": put TEXT in quotes"
		err.Kind = clierr.UnquotedText
	}
	return err
}

// trimLeadingZeros strips leading zeros from the value of an integer flag, because package flag would parse 0100 as
// octal 64. It returns the values of other flags unchanged.
func trimLeadingZeros(f cli.Flag, value string) string {
	switch f.(type) {
	case *cli.IntFlag, *cli.Int64Flag, *cli.UintFlag, *cli.Uint64Flag:
	default:
		return value
	}

	digits := strings.TrimLeft(value, "+-")
	if strings.Trim(digits, "0123456789_") != "" { // an explicit base, as in 0x64 or 0o144, is kept
		return value
	}
	sign := value[:len(value)-len(digits)]
	return sign + cmp.Or(strings.TrimLeft(digits, "0_"), digits) // keep a value that is all zeros
}

// takesValue reports whether f must be followed by a value.
func takesValue(f cli.Flag) bool {
	if g, ok := f.(*cli.GenericFlag); ok { // a boolean flag with an optional value: --name=VALUE
		if s, ok := g.Value.(interface{ IsBoolFlag() bool }); ok && s.IsBoolFlag() {
			return false
		}
	}
	d, ok := f.(cli.DocGenerationFlag)
	return ok && d.TakesValue()
}

func isRepeatable(f cli.Flag) bool {
	d, ok := f.(cli.DocGenerationSliceFlag)
	return ok && d.IsSliceFlag()
}

// commandNames returns the names of c's subcommands, except the hidden ones.
func commandNames(c *cli.Command) []string {
	var names []string
	for _, s := range c.Subcommands {
		if !s.Hidden {
			names = append(names, s.Name)
		}
	}
	return names
}

// flagNames returns the long names, with their "--", of the flags that the selected command accepts, except the
// hidden ones.
func (l *commandLine) flagNames() []string {
	names := []string{"help", "version"}
	for _, c := range l.path {
		for _, f := range c.VisibleFlags() {
			names = append(names, f.Names()[0])
		}
	}

	for i := range names {
		names[i] = "--" + names[i]
	}
	return names
}

// Args returns a command's arguments. It returns a usage error unless there is exactly one argument for each of names,
// which are placeholders such as USER.
func Args(c *cli.Context, names ...string) ([]string, error) {
	args := c.Args().Slice()
	if len(args) < len(names) {
		return nil, clierr.MissingError(names[len(args)])
	}
	if len(args) > len(names) {
		return nil, &clierr.UsageError{Problem: fmt.Sprintf("unexpected argument %q", args[len(names)]), Kind: clierr.ExtraArgument}
	}
	return args, nil
}
