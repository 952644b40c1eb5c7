package guide

import (
	"regexp"
	"strings"
)

var (
	linkPattern              = regexp.MustCompile(`\[((?:[^\]\\]|\\.)*)\]\(([^)]*)\)`)
	htmlTagPattern           = regexp.MustCompile(`^<(/?(picture|source|img|a)\b|!--)`)
	parenthesizedLinkPattern = regexp.MustCompile(` \(\[[^\]]*\]\([^):]*\)\)`) // a link alone in parentheses
	listItemPattern          = regexp.MustCompile(`^( *)([-*]|\d+\.) +`)
	cellSeparatorPattern     = regexp.MustCompile(`(^|[^\\])\|`)
)

// Text returns the page for a window of this width. Code stays as it is, because people copy
// it.
func (p Page) Text(width int) string {
	w := &textWriter{width: width}
	w.writeHeading(p.Title, "=")
	lines := strings.Split(p.text, "\n")
	for i := 0; i < len(lines); i++ {
		line := lines[i]
		trimmed := strings.TrimSpace(line)
		switch {
		case strings.HasPrefix(trimmed, "```"):
			w.flushParagraph()
			at := len(line) - len(strings.TrimLeft(line, " "))
			for i++; i < len(lines) && !strings.HasPrefix(strings.TrimSpace(lines[i]), "```"); i++ {
				w.writeLine(strings.TrimRight("    "+lines[i], " "))
			}
			w.indent = at
		case trimmed == "":
			w.flushParagraph()
			if !strings.HasSuffix(w.b.String(), "\n\n") { // a picture or comment leaves no second empty line
				w.writeLine("")
			}
		case htmlTagPattern.MatchString(trimmed):
		case strings.HasPrefix(line, "#"):
			w.flushParagraph()
			w.writeHeading(strings.TrimLeft(line, "# "), "-")
		case strings.HasPrefix(trimmed, "|"):
			w.flushParagraph()
			head := splitCells(trimmed)
			if i+1 < len(lines) && strings.HasPrefix(strings.TrimSpace(lines[i+1]), "|-") {
				i++
			} else {
				w.writeTableRow(head, nil)
			}
			for ; i+1 < len(lines) && strings.HasPrefix(strings.TrimSpace(lines[i+1]), "|"); i++ {
				w.writeTableRow(splitCells(strings.TrimSpace(lines[i+1])), head)
			}
		default:
			if m := listItemPattern.FindString(line); m != "" {
				w.flushParagraph()
				w.firstLinePrefix = m
				w.indent = len(m)
				trimmed = line[len(m):]
			}
			w.words = append(w.words, trimmed)
		}
	}
	w.flushParagraph()
	return strings.TrimRight(w.b.String(), "\n") + "\n"
}

// stripMarkdown removes the marks of Markdown from a text. Commands keep their backquotes, which show
// where they end.
func stripMarkdown(s string) string {
	s = parenthesizedLinkPattern.ReplaceAllString(s, "")
	s = linkPattern.ReplaceAllStringFunc(s, func(whole string) string {
		m := linkPattern.FindStringSubmatch(whole)
		if strings.Contains(m[2], "://") {
			return m[1] + " (" + m[2] + ")"
		}
		return m[1]
	})
	return strings.NewReplacer("**", "", `\|`, "|", `\*`, "*").Replace(s)
}

func splitCells(row string) (out []string) {
	row = strings.TrimSuffix(strings.TrimPrefix(row, "|"), "|")
	for {
		end := cellSeparatorPattern.FindStringIndex(row)
		if end == nil {
			return append(out, stripMarkdown(strings.TrimSpace(row)))
		}
		out = append(out, stripMarkdown(strings.TrimSpace(row[:end[1]-1])))
		row = row[end[1]:]
	}
}

// textWriter wraps text to a fixed width.
type textWriter struct {
	b               strings.Builder
	width           int
	words           []string // text of the current paragraph
	firstLinePrefix string   // prefix of the paragraph's first line, such as a list marker
	indent          int      // indentation of the following lines
}

func (w *textWriter) writeLine(line string) { w.b.WriteString(line + "\n") }

func (w *textWriter) writeHeading(title, line string) {
	title = stripMarkdown(title)
	w.writeLine(title)
	w.writeLine(strings.Repeat(line, len([]rune(title))))
}

// flushParagraph writes the paragraph.
func (w *textWriter) flushParagraph() {
	if len(w.words) > 0 {
		w.writeWrapped(w.firstLinePrefix, w.indent, stripMarkdown(strings.Join(w.words, " "))) // a link may go on in the next line
	}
	w.words = nil
	w.firstLinePrefix = ""
	w.indent = 0
}

// writeWrapped writes text after the prefix first, and indents continuation lines.
func (w *textWriter) writeWrapped(first string, indent int, text string) {
	line := first + strings.Repeat(" ", max(0, indent-len([]rune(first))))
	begun := false
	for word := range strings.FieldsSeq(text) {
		if begun && len([]rune(line))+1+len([]rune(word)) > w.width {
			w.writeLine(line)
			line = strings.Repeat(" ", indent)
			begun = false
		}
		if begun {
			line += " "
		}
		line = line + word
		begun = true
	}
	w.writeLine(strings.TrimRight(line, " "))
}

// writeTableRow writes a row of a table as one entry: the first cell, and the others below or beside it,
// with the name of their column if there are several.
func (w *textWriter) writeTableRow(row, head []string) {
	const beside = 24
	if len(row) == 2 && len([]rune(row[0])) < beside-2 && w.width > 3*beside {
		w.writeWrapped("  "+row[0]+" ", beside, row[1])
		return
	}
	w.writeWrapped("", 2, row[0])
	for i, cell := range row[1:] {
		name := ""
		if len(row) > 2 && i+1 < len(head) && head[i+1] != "" {
			name = head[i+1] + ": "
		}
		if cell != "" {
			w.writeWrapped("", 6, name+cell)
		}
	}
}
