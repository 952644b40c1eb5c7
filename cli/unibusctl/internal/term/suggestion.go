package term

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/dialog"
)

// Suggestion is a command that a message advises running, as in "Next: unibusctl cluster wait".
type Suggestion struct {
	Name string // without the program's name or an alias, such as "cluster status"
	Lead string // the part of the sentence before the command, such as "an admin runs: "

	line *commandLine
	rest string // the text from the command to the end of its clause
}

// Accepts reports whether the suggested command has the named flag.
func (s Suggestion) Accepts(flag string) bool {
	_, f := s.line.findFlag("--" + flag)
	return f != nil
}

// Mentions reports whether the message already passes the named flag to the suggested command.
func (s Suggestion) Mentions(flag string) bool {
	return slices.ContainsFunc(strings.Fields(s.rest), func(word string) bool {
		name, _, _ := strings.Cut(trimPunctuation(word), "=")
		return name == "--"+flag
	})
}

var (
	// programPattern matches the program's name as a word of its own, rather than as the end of a path.
	programPattern = regexp.MustCompile("(?:^|[\\s`(])" + dialog.Program + `\b`)
	// quotedPattern matches a value in a shell's single quotes or Go's double quotes. It must begin a word, unlike an
	// apostrophe.
	quotedPattern = regexp.MustCompile(`(?:^|[ =$])(?:(?:'[^']*'|\\')+|"(?:[^"\\]|\\.)*")`)
	// commandWordPattern matches the next word of a command, including any quoted parts.
	commandWordPattern = regexp.MustCompile("^ +(?:'[^']*'|\\\\'|[^\\s'`])+")
	// clauseEndPattern matches the end of a sentence, or of one of several alternatives.
	clauseEndPattern = regexp.MustCompile(`; |[^.]\. `)
	// proseWordPattern matches a word that may belong to the sentence rather than the command.
	proseWordPattern = regexp.MustCompile(`^(?:[a-z]+|[(&|>].*)$`)
)

// CompleteCommands adds the flags from c.FlagsForSuggestion to each command that text suggests. The methods that print
// messages call it, so commands only need it for advice that goes into a table or a field.
func (c *Console) CompleteCommands(text string) string {
	if c.FlagsForSuggestion == nil || c.line == nil || !strings.Contains(text, dialog.Program+" ") {
		return text
	}

	// Work from the last command to the first, so that an insertion doesn't move the remaining matches.
	limit := len(text)
	for _, match := range slices.Backward(findProgramNames(text)) {
		start := match[1] // just after the program's name
		suggestion, length := parseSuggestion(c.line.path[0], c.Syntax, text[start:limit])
		limit = match[0]
		if length == 0 {
			continue
		}

		clauses := clauseEndPattern.Split(text[:start-len(dialog.Program)], -1)
		suggestion.Lead = clauses[len(clauses)-1]
		before, after := c.FlagsForSuggestion(suggestion)
		text = text[:start] + before + text[start:start+length] + after + text[start+length:]
	}
	return text
}

// findProgramNames returns the matches of programPattern in text. It leaves out those in quotes, because they are part
// of a value, such as a message or a description, which must not be changed.
func findProgramNames(text string) [][]int {
	quoted := quotedPattern.FindAllStringIndex(text, -1)
	return slices.DeleteFunc(programPattern.FindAllStringIndex(text, -1), func(name []int) bool {
		return slices.ContainsFunc(quoted, func(span []int) bool { return span[0] < name[1] && name[1] < span[1] })
	})
}

// parseSuggestion reads the command with which text begins. text is what follows the program's name in a message.
// length is where the command ends and the sentence continues, or 0 if text isn't a command that can be run.
func parseSuggestion(root *cli.Command, syntax Syntax, text string) (s Suggestion, length int) {
	line := &commandLine{path: []*cli.Command{root}}
	needsValue := false // the previous word was a flag that takes a value
	arguments := 0

words:
	for {
		match := commandWordPattern.FindString(text[length:])
		withoutPunctuation := trimPunctuation(match)
		word := strings.TrimSpace(withoutPunctuation)
		flagText, _, hasValue := strings.Cut(word, "=")
		_, flag := line.findFlag(flagText)

		switch command := line.selectedCommand(); {
		case word == "" || word == "--":
			break words
		case needsValue, word == "...":
			needsValue = false
		case isFlag(word):
			needsValue = flag != nil && takesValue(flag) && !hasValue
		case len(command.Subcommands) > 0:
			if !enterSuggestedCommand(line, syntax, word) {
				break words
			}
		case isArgument(command, arguments, word):
			arguments++
		default:
			break words
		}

		length += len(withoutPunctuation)
		if withoutPunctuation != match {
			break
		}
	}

	if len(line.selectedCommand().Subcommands) > 0 {
		return Suggestion{}, 0
	}

	// A flag may follow a word that was taken for prose, so keep the rest of the clause too.
	rest, _, _ := strings.Cut(text[length:], "; ")
	return Suggestion{Name: line.commandPath(), line: line, rest: text[:length] + rest}, length
}

// enterSuggestedCommand selects the subcommand or alias called word, and reports whether there is one.
func enterSuggestedCommand(line *commandLine, syntax Syntax, word string) bool {
	if subcommand := line.selectedCommand().Command(word); subcommand != nil {
		line.path = append(line.path, subcommand)
		return true
	}

	alias := line.commandPath(word)
	target, err := parseLine(line.path[0], append([]string{"help"},
		strings.Fields(cmp.Or(syntax.BareAliases[alias], syntax.Aliases[alias]))...))
	if err != nil || len(target.path) == 1 {
		return false
	}
	line.path = target.path
	return true
}

// isArgument reports whether word, which follows a command with count arguments, is another argument. Where the
// argument is optional, a plain word is taken for the rest of the sentence.
func isArgument(command *cli.Command, count int, word string) bool {
	placeholders := strings.Fields(command.ArgsUsage)
	if count >= len(placeholders) {
		return false
	}
	return !strings.HasPrefix(placeholders[count], "[") || !proseWordPattern.MatchString(word)
}

// trimPunctuation removes the punctuation of the surrounding sentence from the end of a word. It keeps an ellipsis, and
// the directory ".".
func trimPunctuation(word string) string {
	word = strings.TrimRight(word, ",;:)`\"")
	if strings.HasSuffix(word, "...") || strings.HasSuffix(word, " .") {
		return word
	}
	return strings.TrimRight(word, ".)`")
}

// TypedFlag returns the value that the command line gives the named flag, or "" if it doesn't set the flag. It also
// returns "" for a secret that was passed by mistake, so that the result is safe to print.
func (c *Console) TypedFlag(name string) string {
	if c.line == nil {
		return ""
	}
	for _, word := range slices.Concat(c.line.flags...) {
		if value, ok := strings.CutPrefix(word, "--"+name+"="); ok && bus.RedactSecrets(value) == value {
			return value
		}
	}
	return ""
}
