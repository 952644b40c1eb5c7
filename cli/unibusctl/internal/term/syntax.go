package term

import (
	"cmp"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/internal/wording"
)

// Syntax adds aliases and other alternative spellings to the command tree, and groups the commands for the help. Commands are
// written without the program's name, as in "room approve"; "" is the root.
type Syntax struct {
	// GuideFirst has the commands for which "help NAME" prints the guide of the same name. "NAME --help" is unaffected.
	GuideFirst map[string]bool
	// Aliases maps an alias to the command line that it runs.
	Aliases map[string]string
	// BareAliases is like Aliases, but applies only if the alias is followed by nothing but flags that its command
	// accepts or has a hint for. It then takes precedence.
	BareAliases map[string]string
	// PositionalFlags maps a command to those of its flags whose values may also be given as extra positional arguments.
	PositionalFlags map[string][]string
	// MayBeEmpty maps a command to those of its flags, and optional arguments, for which the empty value has a meaning.
	MayBeEmpty map[string][]string
	// FileVerbs maps a command to the subcommand that runs if a path is given instead of a subcommand.
	FileVerbs map[string]string
	// Hints maps commands and flags that do not exist, but that users often try, to the error to show. A key is a command, a
	// command and a flag, or a flag alone.
	Hints map[string]clierr.UsageError
	// Groups maps a command to the sections in which the help lists its subcommands.
	Groups map[string][]Group
}

// Group is a titled section in the help's list of commands. Commands may include aliases.
type Group struct {
	Title    string
	Commands []string
}

// synonyms maps verbs from other tools to equivalent unibusctl subcommands. The first listed subcommand that exists is run.
var synonyms = map[string][]string{
	"ls": {"list", "status"}, "list": {"status"},
	"info": {"show", "status"}, "describe": {"show", "status"}, "view": {"show"}, "show": {"status"}, "health": {"status"},
	"new": {"create", "add"}, "create": {"add", "new", "save"}, "add": {"create", "save"}, "generate": {"new"},
	"edit": {"set"}, "update": {"set"}, "disable": {"suspend"}, "enable": {"resume"}, "unsuspend": {"resume"},
	"rm": {"revoke", "withdraw"}, "revoke": {"withdraw"}, "rotate": {"renew"}, "select": {"use"}, "switch": {"use"},
	"publish": {"pub"}, "send": {"pub"}, "subscribe": {"sub"}, "tail": {"sub"}, "log": {"history"}, "logs": {"history"},
	"upload": {"put"}, "download": {"get"}, "acknowledge": {"ack"}, "reject": {"deny"},
}

// commandPath returns the lookup key in the Syntax maps for the current command followed by words.
func (l *commandLine) commandPath(words ...string) string {
	return strings.Join(append(strings.Fields(l.name())[1:], words...), " ")
}

// expandAlias makes the command line forgiving. If word stands where a subcommand should, but isn't one, expandAlias
// tries to work out what the user meant. rest are the arguments after word. It returns the arguments to parse in place
// of both, or ok == false if nothing fits.
//
// The tables in l.syntax are keyed by command path. After "room", commandPath() is "room", and commandPath("ls") is
// "room ls".
func (l *commandLine) expandAlias(word string, rest []string) (argv []string, ok bool) {
	current := l.selectedCommand()
	if len(current.Subcommands) == 0 || isFlag(word) || current.Command(word) != nil {
		return nil, false
	}

	// Some wrong subcommands have a prepared error message (a hint). Below the top level, let the user see that instead
	// of guessing.
	if _, hasHint := l.syntax.Hints[l.commandPath(word)]; hasHint && len(l.path) > 1 {
		return nil, false
	}

	// A file name: "migrate ./nats.conf" means "migrate plan ./nats.conf".
	if verb := l.syntax.FileVerbs[l.commandPath()]; verb != "" && strings.ContainsAny(word, "./") {
		return append([]string{verb, word}, rest...), true
	}

	// An alias: "users" means "user list". An alias can have two words, as in "get nodes". A bare alias applies
	// only if nothing but flags follows it.
	if len(rest) > 0 && l.syntax.Aliases[l.commandPath(word, rest[0])] != "" {
		word = word + " " + rest[0]
		rest = rest[1:]
	}
	if target := cmp.Or(l.bareAlias(word, rest), l.syntax.Aliases[l.commandPath(word)]); target != "" {
		// target is a complete command path, so restart at the root command. Keep the root's flags, which are the
		// global ones. The command groups in between have none.
		l.path = l.path[:1]
		l.flags = l.flags[:1]
		return append(strings.Fields(target), rest...), true
	}

	// Below the top level, a synonym: "room ls" means "room list".
	if len(l.path) > 1 {
		verb := resolveVerb(current, word, rest)
		return append([]string{verb}, rest...), verb != ""
	}

	return expandTopLevel(current, word, rest)
}

// expandTopLevel works out which command of root the user meant by word, if that is a plural or a verb. It returns the
// arguments to parse in place of word and rest, or ok == false if nothing fits.
func expandTopLevel(root *cli.Command, word string, rest []string) (argv []string, ok bool) {
	// A plural: "users" means "user list", and "rooms create ops" means "room create ops".
	if noun := findNoun(root, word); noun != nil {
		hasNoVerb := len(rest) == 0 || isFlag(rest[0])
		if hasNoVerb && noun.Command("list") != nil {
			return append([]string{noun.Name, "list"}, rest...), true
		}
		return append([]string{noun.Name}, rest...), true
	}

	// The verb first, as in kubectl: "create room ops" means "room create ops".
	if len(rest) == 0 {
		return nil, false
	}
	noun := findNoun(root, rest[0])
	if noun == nil {
		return nil, false
	}
	verb := resolveVerb(noun, word, rest[1:])

	// If word is no synonym, pass it on as it is in two cases: it is a real subcommand of noun, or the parser can
	// suggest a similar one in its error.
	if verb == "" && (noun.Command(word) != nil || suggestedVerbs[word] != nil) {
		verb = word
	}
	return append([]string{noun.Name, verb}, rest[1:]...), verb != ""
}

// bareAlias returns the command that Syntax.BareAliases maps word to, provided that rest consists only of valid flags
// for that command. Otherwise it returns "". A flag that has a hint counts as valid, so that the user gets that hint.
func (l *commandLine) bareAlias(word string, rest []string) string {
	target := l.syntax.BareAliases[l.commandPath(word)]
	if target == "" {
		return ""
	}

	// Try parsing the target command with rest, leaving out the flags that have hints.
	argv := strings.Fields(target)
	for i := 0; i < len(rest); i++ {
		flagText, _, hasValue := strings.Cut(rest[i], "=")
		if _, hasHint := l.syntax.Hints[target+" "+flagText]; !hasHint {
			argv = append(argv, rest[i])
		} else if !hasValue {
			i++ // skip its value too
		}
	}

	trial, err := parseLine(l.path[0], argv)
	if err != nil || len(trial.args) > 0 {
		return ""
	}
	return target
}

// findNoun returns the top-level command group, such as "room", that word names in the singular or plural. It returns nil if
// there is none.
func findNoun(root *cli.Command, word string) *cli.Command {
	noun := cmp.Or(root.Command(word), root.Command(strings.TrimSuffix(word, "s")))
	if noun == nil || len(noun.Subcommands) == 0 {
		return nil
	}
	return noun
}

// resolveVerb returns the subcommand of the command group noun that corresponds to verb, which may come from another
// tool. It returns "" if there is none. As in kubectl, "get" shows one object if a name follows in rest, and otherwise
// lists them all.
func resolveVerb(noun *cli.Command, verb string, rest []string) string {
	candidates := synonyms[verb]
	switch {
	case verb == "get" && len(rest) > 0 && !isFlag(rest[0]):
		candidates = []string{"show", "list"}
	case verb == "get":
		candidates = []string{"list", "status"}
	case noun.Command(verb) != nil && verb != "add": // "add room ops" should create a room, not run "room add", which adds a member
		return verb
	}

	for _, name := range candidates {
		if noun.Command(name) != nil {
			return name
		}
	}
	return ""
}

// movePositionalFlags turns extra positional arguments into values of the flags that Syntax.PositionalFlags lists for
// the command, as if the user had typed --name=ARGUMENT.
func (l *commandLine) movePositionalFlags() {
	firstExtra := len(strings.Fields(l.selectedCommand().ArgsUsage)) // ArgsUsage has one word for each regular argument
	for _, name := range l.syntax.PositionalFlags[l.commandPath()] {
		depth, flag := l.findFlag("--" + name) // depth is the position in l.path of the command that has the flag
		if len(l.args) <= firstExtra || l.seenFlags[flag] || l.pasteErrorHint(l.args[firstExtra]) != "" {
			continue // no extra argument, the flag was already given, or the argument looks like a paste error
		}

		l.flags[depth] = append(l.flags[depth], "--"+name+"="+l.args[firstExtra])
		l.seenFlags[flag] = true
		l.args = slices.Delete(l.args, firstExtra, firstExtra+1)
	}
}

// unknownCommand returns the usage error for a word that isn't a subcommand, with the best available suggestion.
func (l *commandLine) unknownCommand(word string) error {
	problem := "unknown command " + wording.Quote(word)
	names := commandNames(l.selectedCommand())

	if hint, ok := l.syntax.Hints[l.commandPath(word)]; ok {
		return &clierr.UsageError{Problem: problem + ": " + hint.Problem, Next: hint.Next}
	}

	// Suggest the equivalent of a verb from another tool, or a command one level further down.
	for _, name := range suggestedVerbs[word] {
		if slices.Contains(names, name) {
			return &clierr.UsageError{Problem: problem + ", did you mean " + name + "?", Next: l.name() + " " + name + " --help"}
		}
	}
	if nested := l.findNestedCommands(word); len(nested) > 0 {
		usage := &clierr.UsageError{Problem: problem + ", did you mean " + strings.Join(nested, " or ") + "?"}
		if len(nested) == 1 {
			usage.Next = l.name() + " " + nested[0] + " --help"
		}
		return usage
	}

	// Otherwise, assume a typo in the name of a subcommand or alias.
	for alias := range l.syntax.Aliases {
		if parent, name := splitCommand(alias); parent == l.commandPath() {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	if suggestion := cmp.Or(l.pasteErrorHint(word), suggestTypo(word, names)); suggestion != "" {
		return &clierr.UsageError{Problem: problem + suggestion}
	}
	return &clierr.UsageError{Problem: problem, Kind: clierr.UnknownCommand}
}

// findNestedCommands returns up to three commands one level further down that match verb, such as "room put" for "put".
// It prefers exact matches, then synonyms, and then similar verbs.
func (l *commandLine) findNestedCommands(verb string) (matches []string) {
	for _, verbs := range [][]string{{verb}, synonyms[verb], suggestedVerbs[verb]} {
		for _, noun := range l.selectedCommand().Subcommands {
			isVisible := func(v string) bool { return !noun.Hidden && noun.Command(v) != nil && !noun.Command(v).Hidden }
			if i := slices.IndexFunc(verbs, isVisible); i >= 0 {
				matches = append(matches, noun.Name+" "+verbs[i])
			}
		}
		if len(matches) > 0 {
			break
		}
	}

	const maxSuggestions = 3
	return matches[:min(len(matches), maxSuggestions)]
}

// unknownFlag returns the usage error for a flag that the command does not have, with a suggestion if there is one.
func (l *commandLine) unknownFlag(flagText string) error {
	problem := "unknown flag " + wording.Quote(flagText)

	// A hint for the flag on this command takes precedence over a general hint for the flag.
	for _, key := range []string{l.commandPath(flagText), flagText} {
		if hint, ok := l.syntax.Hints[key]; ok {
			return &clierr.UsageError{Problem: problem + ": " + hint.Problem, Next: hint.Next}
		}
	}
	return &clierr.UsageError{Problem: problem + suggestTypo(strings.TrimLeft(flagText, "-"), l.flagNames())}
}

// suggestTypo is like DidYouMean, but allows fewer edits for short words, which would otherwise all match each other.
func suggestTypo(word string, names []string) string {
	maxEdits := (len(word) + 1) / 4
	near := slices.DeleteFunc(slices.Clone(names), func(name string) bool {
		return wording.EditDistance(word, strings.TrimPrefix(name, "--")) > maxEdits
	})
	return wording.DidYouMean(word, near)
}

// splitCommand splits "room approve" into its parent and its last word.
func splitCommand(command string) (parent, name string) {
	i := strings.LastIndex(command, " ")
	return command[:max(i, 0)], command[i+1:]
}

// lookupCommand returns the command with the given space-separated path below root, such as "room approve", or nil.
func lookupCommand(root *cli.Command, command string) *cli.Command {
	for word := range strings.FieldsSeq(command) {
		root = root.Command(word)
		if root == nil {
			return nil
		}
	}
	return root
}
