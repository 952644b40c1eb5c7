package term

import (
	"strings"
	"unicode"

	"github.com/jedib0t/go-pretty/v6/text"

	"unibus.internal/internal/wording"
)

// continuationIndent is the prefix of continuation lines.
const continuationIndent = "  "

// PrintMessage prints an untrusted message body under a heading with its sender and time. Only headings start in column 0,
// so a body cannot pass for another message or for output of unibusctl. A multi-line body goes below its heading,
// which keeps its columns aligned.
func (c *Console) PrintMessage(heading, body string) error {
	width, _ := c.Out.size()
	body = strings.Trim(expandTabs(wording.Printable(body)), "\n")

	var b strings.Builder
	if strings.Contains(body, "\n") {
		wrapLine(&b, wording.OneLine(heading), 0, width)
		for line := range strings.SplitSeq(body, "\n") {
			b.WriteString("\n")
			if strings.TrimSpace(line) != "" {
				b.WriteString(continuationIndent)
				wrapLine(&b, line, len(continuationIndent), width)
			}
		}
	} else {
		wrapLine(&b, wording.OneLine(heading)+" "+body, 0, width)
	}
	return c.Out.print(b.String() + "\n")
}

// expandTabs replaces tabs with spaces, because indenting a line would shift its tab stops.
func expandTabs(s string) string {
	if !strings.Contains(s, "\t") {
		return s
	}

	var b strings.Builder
	column := 0
	for _, r := range s {
		switch r {
		case '\t':
			const tabWidth = 8
			spaces := tabWidth - column%tabWidth
			b.WriteString(strings.Repeat(" ", spaces))
			column += spaces
			continue
		case '\n':
			column = 0
		default:
			column += runeWidth(r)
		}
		b.WriteRune(r)
	}
	return b.String()
}

// wrapLine word-wraps one printable line to b, and indents the continuation lines. column is where the line starts. A
// width of 0 disables wrapping.
//
// A URL that is wider than the terminal isn't split, so that it can still be opened and copied. It may overflow into
// column 0, but it contains no spaces and nothing follows it on its last line.
func wrapLine(b *strings.Builder, line string, column, width int) {
	line = strings.TrimRightFunc(line, unicode.IsSpace)
	if width == 0 {
		b.WriteString(line)
		return
	}

	breakLine := func() { b.WriteString("\n" + continuationIndent); column = len(continuationIndent) }
	for line != "" {
		// Take the next word, and the space before it.
		word := strings.TrimLeftFunc(line, unicode.IsSpace)
		space := line[:len(line)-len(word)]
		if end := strings.IndexFunc(word, unicode.IsSpace); end >= 0 {
			word = word[:end]
		}
		line = line[len(space)+len(word):]

		// Keep the last column empty, because some terminals wrap after it.
		if size := displayWidth(space) + displayWidth(word); column+size < width {
			b.WriteString(space + word)
			column += size
			continue
		}

		// The word doesn't fit. Start a new line, and split the word if it is still too long.
		if column > len(continuationIndent) {
			breakLine()
		}
		if isLink(word) {
			b.WriteString(word)
			column += displayWidth(word)
			continue
		}
		for _, r := range word {
			if column+runeWidth(r) >= width && column > len(continuationIndent) {
				breakLine()
			}
			b.WriteRune(r)
			column += runeWidth(r)
		}
	}
}

// isLink reports whether s is an HTTP or HTTPS URL that has only ASCII characters.
func isLink(s string) bool {
	hasScheme := strings.HasPrefix(s, "https://") || strings.HasPrefix(s, "http://")
	return hasScheme && !strings.ContainsFunc(s, func(r rune) bool { return r > unicode.MaxASCII })
}

// displayWidth returns the number of terminal columns that s occupies.
func displayWidth(s string) (n int) {
	for _, r := range s {
		n += runeWidth(r)
	}
	return n
}

// runeWidth returns the maximum number of terminal columns that r can occupy. Terminals disagree about the width of
// emoji.
func runeWidth(r rune) int {
	switch {
	case ' ' <= r && r <= '~':
		return 1
	case r == '\ufe0f':
		return 1 // the emoji variation selector widens the preceding character
	case r >= 0x1f000 && !unicode.Is(unicode.M, r): // emoji and other wide symbols, except combining marks
		return 2
	}
	return text.RuneWidth(r)
}
