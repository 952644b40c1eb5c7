package term

import (
	"context"
	"regexp"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/internal/wording"
)

// completionFlag is the flag with which the shell scripts ask for completions:
//
//	unibusctl WORD... PARTIAL --generate-bash-completion
//
// The output has one "candidate<TAB>description" per line. If it is empty, the shell completes file names itself.
const completionFlag = "--generate-bash-completion"

// noFilesLine starts the output if the shell must not complete file names. It is printed only for a script that sets
// noFilesVariable, because the installed scripts of earlier releases would offer it as a candidate.
const (
	noFilesLine     = ":nofiles"
	noFilesVariable = "_UNIBUSCTL_NOFILES"
)

// completionRequest reports whether argv is a shell completion request, and returns its words. The last word is the
// one being completed.
func completionRequest(argv []string) ([]string, bool) {
	last := len(argv) - 1
	if last < 0 || argv[last] != completionFlag {
		return nil, false
	}

	words := argv[:last]
	if len(words) == 0 {
		words = []string{""}
	}
	return words, true
}

// printCompletions prints the shell completions for the last of words, one "candidate<TAB>description" per line. before
// is the hook that applies the global flags, for values that are looked up dynamically.
func printCompletions(ctx context.Context, c *Console, root *cli.Command, words []string, before cli.BeforeFunc) error {
	typed := words[:len(words)-1]
	partial := words[len(words)-1]

	// After "--", the completion flag may really be the end of a user's message text. This error is for that user:
	// shells ignore it.
	if slices.Contains(typed, "--") {
		return clierr.Usagef("the command was not run, because its last argument, %s, is reserved for shell tab completion", completionFlag)
	}

	// valueFlag is set if the word being completed is a flag's value.
	valueFlag := flagAwaitingValue(c.Syntax, root, typed)
	if valueFlag != nil {
		typed = typed[:len(typed)-1]
	}
	line, _ := c.Syntax.parse(root, typed) // the line is unfinished, so errors are normal

	// Tell the shell not to add file names. Only completion scripts that understand this line set the variable.
	if c.Getenv(noFilesVariable) != "" && !line.mayBeFile(valueFlag, words) {
		if err := c.Out.print(noFilesLine + "\n"); err != nil {
			return err
		}
	}

	// Collect the matching commands or flags, and then the possible values.
	var candidates []candidate
	if valueFlag == nil {
		candidates = line.candidates(partial)
	}
	if valueFlag != nil || !strings.HasPrefix(partial, "-") {
		for _, word := range completeValues(ctx, c, line, line.nextPlaceholder(valueFlag), partial, before) {
			candidates = append(candidates, candidate{word, ""})
		}
	}

	for _, match := range candidates {
		if strings.HasPrefix(match.word, partial) {
			if err := c.Out.print(match.word + "\t" + match.description + "\n"); err != nil {
				return err
			}
		}
	}
	return nil
}

// filePlaceholders are the usage placeholders that stand for a path, or for a shell command, which starts with one.
var filePlaceholders = []string{"FILE", "DIR", "BINARY", "PROGRAM", "COMMAND", "nodes.env"}

// mayBeFile reports whether the word being completed, the last of words, could be a file name. That word is the value
// of flag, or an argument if flag is nil.
func (l *commandLine) mayBeFile(flag cli.Flag, words []string) bool {
	// Bash passes a redirection, and the equals sign in --out=FILE, as separate words.
	isOperator := func(word string) bool { return word != "" && strings.Trim(word, "<>=") == "" }
	if strings.ContainsAny(words[len(words)-1], "/~=") || slices.ContainsFunc(words[max(len(words)-2, 0):], isOperator) {
		return true
	}

	if s, ok := flag.(*cli.StringFlag); ok && (s.TakesFile || isDirectoryFlag(s)) {
		return true
	}

	// Otherwise, go by the placeholder in the usage text. A flag without one could take anything.
	placeholder := l.nextPlaceholder(flag)
	isUnknown := flag != nil && placeholder == ""
	return isUnknown || slices.ContainsFunc(strings.Split(placeholder, "|"),
		func(s string) bool { return slices.Contains(filePlaceholders, s) })
}

// flagAwaitingValue returns the flag in the last of the typed words if it still needs a value, and nil otherwise.
func flagAwaitingValue(s Syntax, root *cli.Command, typed []string) cli.Flag {
	if len(typed) == 0 || !isFlag(typed[len(typed)-1]) {
		return nil
	}

	line, _ := s.parse(root, typed[:len(typed)-1])
	if _, flag := line.findFlag(typed[len(typed)-1]); flag != nil && takesValue(flag) {
		return flag
	}
	return nil
}

// placeholderPattern matches the backquoted name of a flag's value in its usage text, such as `USER` or `reader|writer`.
var placeholderPattern = regexp.MustCompile("`([^`]*)`")

// nextPlaceholder returns the usage placeholder, such as USER, for the next word on the line. That word is the value of
// flag, or the next argument if flag is nil. It returns "" if there is no placeholder.
func (l *commandLine) nextPlaceholder(flag cli.Flag) string {
	if flag != nil {
		if d, ok := flag.(cli.DocGenerationFlag); ok {
			if m := placeholderPattern.FindStringSubmatch(d.GetUsage()); m != nil {
				return m[1]
			}
		}
		return ""
	}

	placeholders := strings.Fields(l.selectedCommand().ArgsUsage)
	index := len(l.args)
	if len(placeholders) > 0 && strings.HasSuffix(placeholders[len(placeholders)-1], "...") {
		index = min(index, len(placeholders)-1) // the last placeholder repeats
	}
	if index >= len(placeholders) {
		return ""
	}
	return strings.Trim(placeholders[index], "[].")
}

// completeValues returns the shell completions for a placeholder from a command's usage line. For example,
// "reader|writer" yields those two words. For an upper-case name such as USER, c.CompleteArg looks up the values.
// partial is the word being completed, and before is the hook that runs ahead of every command.
func completeValues(ctx context.Context, c *Console, line *commandLine, placeholder, partial string, before cli.BeforeFunc) (words []string) {
	choices := strings.Split(placeholder, "|")
	for _, choice := range choices {
		// Strip any suffix, so that USER[:ROLE] and USER:ROLE both become USER.
		name, _, _ := strings.Cut(strings.TrimRight(choice, "]"), "[")
		name, _, _ = strings.Cut(name, ":")

		switch {
		case name == "":
		case name != strings.ToUpper(name): // a literal word, which is offered only as part of a choice
			if len(choices) > 1 {
				words = append(words, name)
			}
		case c.CompleteArg != nil:
			// The lookup needs the global flags to be applied and the before hook to have run, which happens only when
			// a command runs. So run just the root command, with its own (global) flags, and with the lookup as its
			// action. The root comes first in both line.path and line.flags.
			rootOnly := commandLine{path: line.path[:1], flags: line.flags[:1]}
			rootOnly.path[0].Action = func(*cli.Context) error { // replaces the action of the real root command
				words = append(words, c.CompleteArg(ctx, line.name(), name, partial, line.args)...)
				return nil
			}
			_ = runCommand(ctx, c, &rootOnly, before) // if the global flags are wrong, there are no candidates
		}
	}
	return words
}

// candidate is one shell completion.
type candidate struct{ word, description string }

// candidates returns the possible completions that come from the command tree: all flags if partial starts with a dash,
// and otherwise the subcommands. The caller filters them by prefix.
func (l *commandLine) candidates(partial string) []candidate {
	var out []candidate
	if strings.HasPrefix(partial, "-") {
		for _, c := range l.path {
			for _, f := range c.VisibleFlags() {
				description := ""
				if d, ok := f.(cli.DocGenerationFlag); ok {
					description = strings.ReplaceAll(d.GetUsage(), "`", "")
				}
				out = append(out, candidate{"--" + f.Names()[0], description})
			}
		}
		return append(out, candidate{"--help", "show help"})
	}

	for _, c := range l.selectedCommand().Subcommands {
		if !c.Hidden {
			out = append(out, candidate{c.Name, c.Usage})
		}
	}

	// Also offer the aliases that the help lists.
	for _, g := range l.syntax.Groups[l.commandPath()] {
		for _, name := range g.Commands {
			if target := l.syntax.aliasTarget(l.commandPath(name)); target != "" {
				out = append(out, candidate{name, lookupCommand(l.path[0], target).Usage})
			}
		}
	}
	return out
}

// CompletionCommand returns the `completion` command, which prints a shell's tab completion script.
func (c *Console) CompletionCommand() *cli.Command {
	return &cli.Command{
		Name:      "completion",
		Usage:     "print a completion script for a shell",
		ArgsUsage: "bash|zsh|fish",
		Description: "To enable tab completion, save the script where your shell looks for completions, then start a new shell.\n\n" +
			"   unibusctl completion bash > /usr/share/bash-completion/completions/unibusctl\n" +
			"   unibusctl completion zsh  > /usr/share/zsh/vendor-completions/_unibusctl\n" +
			"   unibusctl completion fish > /usr/share/fish/vendor_completions.d/unibusctl.fish",
		Action: func(ctx *cli.Context) error {
			arg, err := Args(ctx, "SHELL")
			if err != nil {
				return err
			}

			script, ok := map[string]string{"bash": bashCompletion, "zsh": zshCompletion, "fish": fishCompletion}[arg[0]]
			if !ok {
				return clierr.Usagef("no completion script for shell %s: choose bash, zsh or fish", wording.Quote(arg[0]))
			}
			return c.Out.print(script)
		},
	}
}

const bashCompletion = `# bash completion for unibusctl
_unibusctl() {
	local cur=${COMP_WORDS[COMP_CWORD]}
	local line
	COMPREPLY=()
	while IFS= read -r line; do
		if [[ $line == :nofiles ]]; then
			compopt +o bashdefault +o default 2>/dev/null
		else
			COMPREPLY+=("${line%%$'\t'*}")
		fi
	done < <(_UNIBUSCTL_NOFILES=1 "${COMP_WORDS[0]}" "${COMP_WORDS[@]:1:COMP_CWORD-1}" "$cur" --generate-bash-completion 2>/dev/null)
}
complete -o bashdefault -o default -F _unibusctl unibusctl
`

const zshCompletion = `#compdef unibusctl
_unibusctl() {
	local -a candidates
	local line nofiles
	while IFS= read -r line; do
		if [[ $line == :nofiles ]]; then
			nofiles=1
		else
			candidates+=("${${line%%$'\t'*}//:/\\:}:${line#*$'\t'}")
		fi
	done < <(_UNIBUSCTL_NOFILES=1 "${words[1]}" "${(@)words[2,CURRENT-1]}" "${words[CURRENT]}" --generate-bash-completion 2>/dev/null)
	if (( ${#candidates} )); then
		_describe 'unibusctl' candidates
	elif [[ -z $nofiles ]]; then
		_files
	fi
}
if [[ $funcstack[1] == _unibusctl ]]; then
	_unibusctl "$@"
else
	compdef _unibusctl unibusctl
fi
`

const fishCompletion = `# fish completion for unibusctl
function __unibusctl_candidates
	set -l words (commandline -opc) (commandline -ct)
	env _UNIBUSCTL_NOFILES=1 $words[1] $words[2..-1] --generate-bash-completion 2>/dev/null
end
complete -c unibusctl -f -a '(__unibusctl_candidates | string match -v :nofiles)'
complete -c unibusctl -n 'test -z "$(__unibusctl_candidates)"' -F
`
