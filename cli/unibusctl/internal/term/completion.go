package term

import (
	"context"
	"regexp"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
)

// completionFlag is the flag by which the shell scripts ask for candidates:
//
//	unibusctl WORD... PARTIAL --generate-bash-completion
//
// The answer has one "candidate<TAB>description" per line. If it is empty, the shell completes files itself.
const completionFlag = "--generate-bash-completion"

// noFilesLine begins the answer if the shell must not complete file names. Only a script that sets noFilesVariable gets
// it, because the installed scripts of earlier releases would offer it as a candidate.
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

// printCompletions prints the candidates for the last word.
func printCompletions(ctx context.Context, c *Console, root *cli.Command, words []string, before cli.BeforeFunc) error {
	done := words[:len(words)-1]
	partial := words[len(words)-1]
	if slices.Contains(done, "--") { // shells ignore this error; it is for a user whose message text ends with the flag
		return Usagef("the command was not run, because its last argument, %s, is reserved for shell tab completion", completionFlag)
	}
	flag := flagAwaitingValue(c.Syntax, root, done)
	if flag != nil {
		done = done[:len(done)-1]
	}
	line, _ := c.Syntax.parse(root, done) // the line is unfinished, so errors are normal
	if c.Getenv(noFilesVariable) != "" && !line.mayBeFile(flag, words) {
		if err := c.Out.print(noFilesLine + "\n"); err != nil {
			return err
		}
	}
	var out []candidate
	if flag == nil {
		out = line.candidates(partial)
	}
	if flag != nil || !strings.HasPrefix(partial, "-") {
		for _, word := range completeValues(ctx, c, line, line.nextPlaceholder(flag), before) {
			out = append(out, candidate{word, ""})
		}
	}
	for _, w := range out {
		if strings.HasPrefix(w.word, partial) {
			if err := c.Out.print(w.word + "\t" + w.description + "\n"); err != nil {
				return err
			}
		}
	}
	return nil
}

// filePlaceholders stand for paths, or for commands, which begin with one.
var filePlaceholders = []string{"FILE", "DIR", "BINARY", "PROGRAM", "COMMAND", "nodes.env"}

// mayBeFile reports whether the last of words, which is the value of flag or else an argument, may name a file.
func (l *commandLine) mayBeFile(flag cli.Flag, words []string) bool {
	// Bash splits a redirection, and the equals sign in --out=FILE, into words of their own.
	isOperator := func(word string) bool { return word != "" && strings.Trim(word, "<>=") == "" }
	if strings.ContainsAny(words[len(words)-1], "/~=") || slices.ContainsFunc(words[max(len(words)-2, 0):], isOperator) {
		return true
	}
	if s, ok := flag.(*cli.StringFlag); ok && (s.TakesFile || isDirectoryFlag(s)) {
		return true
	}
	name := l.nextPlaceholder(flag)
	isUnknown := flag != nil && name == ""
	return isUnknown || slices.ContainsFunc(strings.Split(name, "|"), func(s string) bool { return slices.Contains(filePlaceholders, s) })
}

// flagAwaitingValue returns the last flag on the line if its value is still missing, or nil.
func flagAwaitingValue(s Syntax, root *cli.Command, done []string) cli.Flag {
	if len(done) == 0 || !isFlag(done[len(done)-1]) {
		return nil
	}
	line, _ := s.parse(root, done[:len(done)-1])
	if _, flag := line.findFlag(done[len(done)-1]); flag != nil && takesValue(flag) {
		return flag
	}
	return nil
}

// placeholderPattern matches the backquoted name of a flag's value in its usage text, such as `USER` or `reader|writer`.
var placeholderPattern = regexp.MustCompile("`([^`]*)`")

// nextPlaceholder returns the placeholder, such as USER, of the next word: the value of flag, or else the next argument.
func (l *commandLine) nextPlaceholder(flag cli.Flag) string {
	if flag != nil {
		if d, ok := flag.(cli.DocGenerationFlag); ok {
			if m := placeholderPattern.FindStringSubmatch(d.GetUsage()); m != nil {
				return m[1]
			}
		}
		return ""
	}
	want := strings.Fields(l.selectedCommand().ArgsUsage)
	n := len(l.args)
	if len(want) > 0 && strings.HasSuffix(want[len(want)-1], "...") {
		n = min(n, len(want)-1)
	}
	if n >= len(want) {
		return ""
	}
	return strings.Trim(want[n], "[].")
}

// completeValues lists the completions for a placeholder. A choice ("reader|writer") yields its alternatives; for an
// upper-case name, Console.CompleteArg supplies them.
func completeValues(ctx context.Context, c *Console, line *commandLine, name string, before cli.BeforeFunc) (words []string) {
	choices := strings.Split(name, "|")
	for _, choice := range choices {
		noun, _, _ := strings.Cut(strings.TrimRight(choice, "]"), "[") // USER[:ROLE]
		noun, _, _ = strings.Cut(noun, ":")
		switch {
		case noun == "":
		case noun != strings.ToUpper(noun):
			if len(choices) > 1 {
				words = append(words, noun)
			}
		case c.CompleteArg != nil:
			settings := commandLine{path: line.path[:1], flags: line.flags[:1]}
			settings.path[0].Action = func(*cli.Context) error {
				words = append(words, c.CompleteArg(ctx, line.name(), noun, line.args)...)
				return nil
			}
			_ = runCommand(ctx, c, &settings, before) // if the global flags are wrong, there are no candidates
		}
	}
	return words
}

type candidate struct{ word, description string }

func (l *commandLine) candidates(partial string) []candidate {
	var out []candidate
	if strings.HasPrefix(partial, "-") {
		for _, c := range l.path {
			for _, f := range c.Flags {
				about := ""
				if d, ok := f.(cli.DocGenerationFlag); ok {
					about = strings.ReplaceAll(d.GetUsage(), "`", "")
				}
				out = append(out, candidate{"--" + f.Names()[0], about})
			}
		}
		return append(out, candidate{"--help", "show help"})
	}
	for _, c := range l.selectedCommand().Subcommands {
		if !c.Hidden {
			out = append(out, candidate{c.Name, c.Usage})
		}
	}
	for _, g := range l.syntax.Groups[l.syntaxKey()] { // the aliases that the help lists
		for _, name := range g.Commands {
			if target := l.syntax.listedAlias(l.syntaxKey(name)); target != "" {
				out = append(out, candidate{name, lookupCommand(l.path[0], target).Usage})
			}
		}
	}
	return out
}

// CompletionCommand returns the command that prints the completion scripts.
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
				return Usagef("no completion script for shell %s: choose bash, zsh or fish", Quote(arg[0]))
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
