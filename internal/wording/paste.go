package wording

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"unicode"
)

// errorLinePattern captures the line number in an error from the YAML parser or text/template.
var errorLinePattern = regexp.MustCompile(`(?:line |template: \w+:)(\d+):`)

// ExplainSyntax adds the likely cause to a parser's error if text contains characters that editors, chats and web pages
// put into pasted text. Such characters look right on the screen, so the parser's own message doesn't help.
func ExplainSyntax(text string, err error) error {
	errorLine := 1 // the YAML parser omits the number of the first line
	if m := errorLinePattern.FindStringSubmatch(err.Error()); m != nil {
		errorLine, _ = strconv.Atoi(m[1])
	}

	lines := strings.Split(text, "\n")
	// A parser often notices a mistake one line late, or names the line on which the block begins.
	for _, lineNumber := range []int{errorLine, errorLine - 1, errorLine + 1} {
		if lineNumber < 1 || lineNumber > len(lines) {
			continue
		}
		if cause := describePasteError(lines[lineNumber-1]); cause != "" {
			return fmt.Errorf("line %d has %s (%w)", lineNumber, cause, err)
		}
	}

	// Failing that, look in the whole text for a code fence, or a line that starts with a suspicious character.
	for i, line := range lines {
		if rest := strings.TrimLeft(line, " "); isCodeFence(line) || (rest != "" && describeLookalike([]rune(rest)[0]) != "") {
			return fmt.Errorf("%w; line %d has %s", err, i+1, describePasteError(line))
		}
	}
	return err
}

func isCodeFence(line string) bool {
	return strings.HasPrefix(line, "```") || strings.HasPrefix(line, "~~~")
}

// describePasteError describes the first likely copy-and-paste artifact in line, such as a Markdown code fence or a lookalike
// character, and how to fix it. It returns "" if there is none.
func describePasteError(line string) string {
	if isCodeFence(line) {
		return "a Markdown code fence: delete this line and the other one of the pair"
	}

	for i, r := range []rune(line) {
		if name := describeLookalike(r); name != "" {
			what, remedy, _ := strings.Cut(name, ":")
			return fmt.Sprintf("%s in column %d:%s", what, i+1, remedy)
		}
	}
	return ""
}

// describeLookalike returns "NAME: REMEDY" for a character that is easily mistaken for an ordinary space or quote, or
// that is invisible. It returns "" for any other character.
func describeLookalike(r rune) string {
	switch {
	case r == '\t':
		return "a tab: use spaces"
	case r == '\u00a0' || r == '\u202f':
		return fmt.Sprintf("a no-break space (%U): use an ordinary space", r)
	case r != ' ' && unicode.Is(unicode.Zs, r):
		return fmt.Sprintf("a special space (%U): use an ordinary space", r)
	case strings.ContainsRune("\u2018\u2019\u201c\u201d\u201e", r):
		return fmt.Sprintf("a typographic quote (%U): use a straight one", r)
	case unicode.In(r, unicode.Cc, unicode.Cf):
		return fmt.Sprintf("an invisible character (%U): delete it", r)
	}
	return ""
}
