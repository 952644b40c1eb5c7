package term

import (
	"cmp"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
)

// commandLine is a parsed command line. Only parseLine makes one.
type commandLine struct {
	path          []*cli.Command // root first
	flags         [][]string     // flags[i] belongs to path[i], as "--name" or "--name=value"
	given         map[cli.Flag]bool
	args          []string
	help, version bool
	syntax        Syntax
}

// parseLine parses argv with the command tree.
//
// It accepts a command's flags anywhere after it, and global flags anywhere. It refuses a
// word that starts with a dash and is no flag. "--" ends the flags. Every other word behind
// a command without subcommands is an argument, also if it is the name of a command or a
// flag. On error the returned line still names the command.
func parseLine(root *cli.Command, argv []string) (*commandLine, error) {
	return Syntax{}.parse(root, argv)
}

// parse is parseLine with the other spellings of commands.
func (s Syntax) parse(root *cli.Command, argv []string) (*commandLine, error) {
	l := &commandLine{path: []*cli.Command{root}, flags: [][]string{nil}, given: map[cli.Flag]bool{}, syntax: s}
	if len(argv) > 0 && argv[0] == "help" {
		l.help, argv = true, argv[1:]
	}
	for len(argv) > 0 {
		word := argv[0]
		argv = argv[1:]
		if expanded, ok := l.expand(word, argv); ok {
			argv = expanded
			continue
		}
		var err error
		switch {
		case word == "--":
			l.args, argv = append(l.args, argv...), nil
		case word == "--help" || word == "-h":
			l.help = true
		case word == "--version":
			l.version = true
		case l.switches(word) != nil:
			argv = append(l.switches(word), argv...)
		case isFlag(word):
			argv, err = l.addFlag(word, argv)
		case l.pastedFlag(word) != "" && !strings.Contains(l.leaf().ArgsUsage, "TEXT"):
			argv, err = l.addFlag(l.pastedFlag(word), argv)
		case len(l.leaf().Subcommands) > 0:
			err = l.descend(word)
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
	l.moveOperands()
	return l, l.complete()
}

// isFlag reports whether a word is a flag. A lone dash is an argument, which usually
// means stdin.
func isFlag(word string) bool { return len(word) > 1 && word[0] == '-' }

func (l *commandLine) leaf() *cli.Command { return l.path[len(l.path)-1] }

// name returns the command as a person types it.
func (l *commandLine) name() string {
	names := make([]string, len(l.path))
	for i, c := range l.path {
		names[i] = c.Name
	}
	return strings.Join(names, " ")
}

// switches splits several switches of one letter that are written as one word: -jy. It
// returns nil for every other word.
func (l *commandLine) switches(word string) (each []string) {
	if len(word) < 3 || word[0] != '-' || word[1] == '-' {
		return nil
	}
	for _, letter := range word[1:] {
		_, flag := l.find("-" + string(letter))
		if flag == nil || takesValue(flag) {
			return nil
		}
		each = append(each, "-"+string(letter))
	}
	return each
}

// dashes are the characters that a word processor makes of two hyphens.
const dashes = "\u2013\u2014\u2015\u2212"

// pastedFlag returns the flag that a word was before a word processor has changed its
// hyphens into a dash: –ca-pin. It returns "" for every other word.
func (l *commandLine) pastedFlag(word string) string {
	name := strings.TrimLeft(word, dashes)
	spelled, _, _ := strings.Cut(name, "=")
	if _, flag := l.find("--" + spelled); name == word || len(spelled) < 2 || flag == nil {
		return ""
	}
	return "--" + name
}

// pasted explains a word that a word processor or a mail has changed. It returns "" if
// there is nothing to explain.
func (l *commandLine) pasted(words ...string) string {
	for _, w := range words {
		switch {
		case l.pastedFlag(w) != "":
			return ": " + Quote(w) + " begins with a dash, and not with two hyphens: " + l.pastedFlag(w)
		case strings.ContainsAny(w, "\u201c\u201d\u201e\u2018\u2019\u201a\u00ab\u00bb"):
			return ": a shell takes only \" and ' for quotes, not those in " + Quote(w)
		case strings.ContainsAny(w, "\u00a0\u202f\u2007\u200b\ufeff"):
			return ": there is a space in " + Quote(w) + " that does not end a word: type it again"
		}
	}
	return ""
}

// otherWords maps the verbs of other tools to commands that do something similar, and are only
// suggested. See also synonyms.
var otherWords = map[string][]string{
	"all": {"list"}, "status": {"show", "list"}, "show": {"list"}, "info": {"list"}, "describe": {"list"}, "make": {"create", "add"},
	"delete": {"revoke", "archive", "withdraw"}, "del": {"revoke", "archive", "withdraw"}, "remove": {"revoke", "archive", "withdraw"},
	"destroy": {"revoke", "archive"}, "cancel": {"withdraw"}, "close": {"archive", "kick"}, "disconnect": {"kick"},
	"change": {"set"}, "modify": {"set"}, "rename": {"set"}, "promote": {"set"},
	"lock": {"suspend"}, "block": {"suspend"}, "ban": {"revoke"}, "unlock": {"resume"}, "activate": {"resume"},
	"say": {"pub"}, "post": {"pub"}, "listen": {"sub"}, "follow": {"sub", "tail"}, "watch": {"sub", "tail"},
	"read": {"history"}, "search": {"history", "list"}, "messages": {"history"}, "log": {"list"}, "logs": {"list"},
	"invite": {"add"}, "kick": {"remove"}, "users": {"members"},
}

func (l *commandLine) descend(word string) error {
	next := l.leaf().Command(word)
	switch {
	case next != nil:
		l.path, l.flags = append(l.path, next), append(l.flags, nil)
	case word == "help": // unibusctl user help revoke
		l.help = true
	default:
		return l.unknownCommand(word)
	}
	return nil
}

// addFlag adds a flag, with the value that follows it, to the innermost command that
// has this flag. It returns the rest of argv.
func (l *commandLine) addFlag(word string, rest []string) ([]string, error) {
	spelled, value, joined := strings.Cut(word, "=")
	level, flag := l.find(spelled)
	if flag == nil {
		return nil, l.unknownFlag(spelled)
	}
	name := "--" + flag.Names()[0]
	if l.given[flag] && !repeatable(flag) {
		return nil, Usagef("%s is given twice", name)
	}
	l.given[flag] = true
	if !joined && takesValue(flag) {
		if len(rest) == 0 || isFlag(rest[0]) {
			return nil, Usagef("%s needs a value (one that starts with a dash is written %s=VALUE)", name, name)
		}
		value, rest, joined = rest[0], rest[1:], true
	}
	if joined {
		name += "=" + decimal(flag, value)
	}
	l.flags[level] = append(l.flags[level], name)
	return rest, nil
}

// find returns the flag with that name, and the index of its command in path. The name
// is --name, or -x for a name of one letter.
func (l *commandLine) find(spelled string) (level int, flag cli.Flag) {
	name := strings.TrimPrefix(spelled, "-")
	if len(name) > 1 {
		if name[0] != '-' || len(name) == 2 {
			return 0, nil
		}
		name = name[1:]
	}
	for level := len(l.path) - 1; level >= 0; level-- {
		for _, f := range l.path[level].Flags {
			if slices.Contains(f.Names(), name) {
				return level, f
			}
		}
	}
	return 0, nil
}

// complete makes the checks that need the whole line.
func (l *commandLine) complete() error {
	leaf := l.leaf()
	if len(leaf.Subcommands) > 0 {
		return Usagef("%s needs a command: %s", l.name(), strings.Join(commandNames(leaf), ", "))
	}
	for _, f := range leaf.Flags {
		if isRequired(f) && !l.given[f] {
			return Usagef("--%s is missing", f.Names()[0])
		}
	}
	if leaf.ArgsUsage == "" && len(l.args) > 0 {
		why := ": " + l.name() + " takes flags only"
		if l.syntax.Operands[l.key()] != nil {
			why = ""
		}
		return Usagef("unexpected argument %s%s", Quote(l.args[0]), cmp.Or(l.pasted(l.args...), why))
	}
	if most := len(strings.Fields(leaf.ArgsUsage)); len(l.args) > most && !strings.Contains(leaf.ArgsUsage, "...") {
		why := l.pasted(l.args...)
		if why == "" && strings.Contains(leaf.ArgsUsage, "TEXT") {
			why = ": put TEXT in quotes"
		}
		return Usagef("unexpected argument %s%s", Quote(l.args[most]), why)
	}
	return nil
}

// decimal returns the value of a flag without the zeros before a number. Package flag
// would read 0100 as octal, and keep 64 messages of a room instead of 100.
func decimal(f cli.Flag, value string) string {
	switch f.(type) {
	case *cli.IntFlag, *cli.Int64Flag, *cli.UintFlag, *cli.Uint64Flag:
	default:
		return value
	}
	digits := strings.TrimLeft(value, "+-")
	if strings.Trim(digits, "0123456789_") != "" { // 0x64 and 0o144 say what they are
		return value
	}
	sign := value[:len(value)-len(digits)]
	return sign + cmp.Or(strings.TrimLeft(digits, "0_"), digits)
}

func takesValue(f cli.Flag) bool {
	if g, ok := f.(*cli.GenericFlag); ok { // a switch that may have a value: --name=VALUE
		if s, ok := g.Value.(interface{ IsBoolFlag() bool }); ok && s.IsBoolFlag() {
			return false
		}
	}
	d, ok := f.(cli.DocGenerationFlag)
	return ok && d.TakesValue()
}

func repeatable(f cli.Flag) bool {
	d, ok := f.(cli.DocGenerationSliceFlag)
	return ok && d.IsSliceFlag()
}

func commandNames(c *cli.Command) []string {
	var names []string
	for _, s := range c.Subcommands {
		if !s.Hidden {
			names = append(names, s.Name)
		}
	}
	return names
}

// flagNames returns the long names of all flags that this command accepts.
func (l *commandLine) flagNames() []string {
	names := []string{"help", "version"}
	for _, c := range l.path {
		for _, f := range c.Flags {
			names = append(names, f.Names()[0])
		}
	}
	for i := range names {
		names[i] = "--" + names[i]
	}
	return names
}

// DidYouMean suggests the most similar name, if word could be a typing error for it.
// Otherwise it returns "".
func DidYouMean(word string, names []string) string {
	best, least := "", 1+len(word)/3
	for _, n := range names {
		if d := distance(word, strings.TrimPrefix(n, "--")); d <= least {
			best, least = n, d-1
		}
	}
	if best == "" {
		return ""
	}
	return ", did you mean " + best + "?"
}

// distance returns the Levenshtein distance. It counts a swap of neighbours as one
// edit.
func distance(a, b string) int {
	prev2, prev, row := []int(nil), make([]int, len(b)+1), make([]int, len(b)+1)
	for j := range prev {
		prev[j] = j
	}
	for i := range len(a) {
		row[0] = i + 1
		for j := range len(b) {
			cost := 1
			if a[i] == b[j] {
				cost = 0
			}
			row[j+1] = min(prev[j]+cost, prev[j+1]+1, row[j]+1)
			if i > 0 && j > 0 && a[i] == b[j-1] && a[i-1] == b[j] {
				row[j+1] = min(row[j+1], prev2[j-1]+1)
			}
		}
		prev2, prev, row = prev, row, make([]int, len(b)+1)
	}
	return prev[len(b)]
}
