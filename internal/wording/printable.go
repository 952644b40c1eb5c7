package wording

import (
	"strings"
	"unicode"

	"unibus.internal/bus"
)

// Printable returns s sanitized for display in a terminal; see [bus.Characters]. It replaces each character that could control
// the terminal or hide text with U+FFFD. It also converts all line endings to LF and drops a leading byte order mark.
func Printable(s string) string {
	if !strings.ContainsFunc(s, needsSanitizing) {
		return s
	}

	s = newlineNormalizer.Replace(strings.TrimSuffix(strings.TrimPrefix(s, "\ufeff"), "\r"))
	var b strings.Builder
	b.Grow(len(s))
	for char, isSafe := range bus.Characters(s) {
		if !isSafe {
			char = string(unicode.ReplacementChar)
		}
		b.WriteString(char)
	}
	return b.String()
}

// needsSanitizing reports whether Printable may have to replace r. It lets plain ASCII take a fast path.
func needsSanitizing(r rune) bool { return (r < ' ' || r > '~') && r != '\n' && r != '\t' }

// newlineNormalizer converts CRLF and the Unicode line and paragraph separators to LF.
var newlineNormalizer = strings.NewReplacer("\r\n", "\n", "\u2028", "\n", "\u2029", "\n")

// OneLine makes text printable, and replaces its line breaks and tabs by spaces.
func OneLine(s string) string {
	return lineJoiner.Replace(Printable(strings.TrimSpace(s)))
}

var lineJoiner = strings.NewReplacer("\n", " ", "\t", " ")
