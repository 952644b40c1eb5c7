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

// Text renders the Markdown page as plain text, wrapped to width. Code blocks aren't wrapped, because people copy them.
func (p Page) Text(width int) string {
	w := &textWriter{width: width}
	w.writeHeading(p.Title, "=")

	lines := strings.Split(p.text, "\n")

	// Each round handles one line, except for code blocks and tables. Those cases advance i to their own last line.
	for i := 0; i < len(lines); i++ {
		line := lines[i]
		trimmed := strings.TrimSpace(line)
		switch {
		case strings.HasPrefix(trimmed, "```"): // a code block
			w.flushParagraph()
			fenceIndent := len(line) - len(strings.TrimLeft(line, " "))

			// Write the lines up to the closing fence, indented by four more spaces.
			for i++; i < len(lines) && !strings.HasPrefix(strings.TrimSpace(lines[i]), "```"); i++ {
				w.writeLine(strings.TrimRight("    "+lines[i], " "))
			}

			// The block may be inside a list item, whose text continues afterwards. So indent that text like the fence.
			w.indent = fenceIndent
		case trimmed == "":
			w.flushParagraph()
			if !strings.HasSuffix(w.b.String(), "\n\n") { // don't leave a second empty line where a picture or comment was dropped
				w.writeLine("")
			}
		case htmlTagPattern.MatchString(trimmed): // pictures, anchors and comments are dropped
		case strings.HasPrefix(line, "#"):
			w.flushParagraph()
			w.writeHeading(strings.TrimLeft(line, "# "), "-")
		case strings.HasPrefix(trimmed, "|"): // a table
			w.flushParagraph()
			firstRow := splitCells(trimmed)

			// If a separator (|---) follows, the first row is a header. It isn't printed, but labels the cells of the
			// other rows. Otherwise the first row is printed as data, and still serves as the labels.
			if i+1 < len(lines) && strings.HasPrefix(strings.TrimSpace(lines[i+1]), "|-") {
				i++ // skip the separator
			} else {
				w.writeTableRow(firstRow, nil)
			}
			for ; i+1 < len(lines) && strings.HasPrefix(strings.TrimSpace(lines[i+1]), "|"); i++ {
				w.writeTableRow(splitCells(strings.TrimSpace(lines[i+1])), firstRow)
			}
		default: // paragraph text, which may start a list item
			if marker := listItemPattern.FindString(line); marker != "" {
				w.flushParagraph()
				w.firstLinePrefix = marker
				w.indent = len(marker)
				trimmed = line[len(marker):]
			}

			// Collect the line. flushParagraph joins and wraps the lines when the paragraph ends.
			w.paragraphLines = append(w.paragraphLines, trimmed)
		}
	}
	w.flushParagraph()
	return strings.TrimRight(w.b.String(), "\n") + "\n"
}

// stripMarkdown converts inline Markdown to plain text. It keeps the URLs of external links, and drops links to other
// pages that stand alone in parentheses. Commands keep their backquotes, which show where they end.
func stripMarkdown(s string) string {
	s = parenthesizedLinkPattern.ReplaceAllString(s, "")
	s = linkPattern.ReplaceAllStringFunc(s, func(whole string) string {
		link := linkPattern.FindStringSubmatch(whole)
		if strings.Contains(link[2], "://") { // link[1] is the text and link[2] the target
			return link[1] + " (" + link[2] + ")"
		}
		return link[1]
	})
	return strings.NewReplacer("**", "", `\|`, "|", `\*`, "*").Replace(s)
}

// splitCells returns the cells of a Markdown table row as plain text. An escaped "|" doesn't separate cells.
func splitCells(row string) (cells []string) {
	row = strings.TrimSuffix(strings.TrimPrefix(row, "|"), "|")
	for {
		separator := cellSeparatorPattern.FindStringIndex(row)
		if separator == nil {
			return append(cells, stripMarkdown(strings.TrimSpace(row)))
		}
		cells = append(cells, stripMarkdown(strings.TrimSpace(row[:separator[1]-1]))) // the match ends with the "|", and may include the character before it
		row = row[separator[1]:]
	}
}

// textWriter wraps text to a fixed width.
type textWriter struct {
	b               strings.Builder
	width           int
	paragraphLines  []string // text of the current paragraph
	firstLinePrefix string   // prefix of the paragraph's first line, such as a list marker
	indent          int      // indentation of the following lines
}

func (w *textWriter) writeLine(line string) { w.b.WriteString(line + "\n") }

// writeHeading writes title, underlined with the given character.
func (w *textWriter) writeHeading(title, underline string) {
	title = stripMarkdown(title)
	w.writeLine(title)
	w.writeLine(strings.Repeat(underline, len([]rune(title))))
}

// flushParagraph wraps and writes the collected paragraph, if there is one, and starts a new one.
func (w *textWriter) flushParagraph() {
	if len(w.paragraphLines) > 0 {
		// Strip the Markdown after joining the lines, because a link may span two of them.
		w.writeWrapped(w.firstLinePrefix, w.indent, stripMarkdown(strings.Join(w.paragraphLines, " ")))
	}
	w.paragraphLines = nil
	w.firstLinePrefix = ""
	w.indent = 0
}

// writeWrapped word-wraps text. The first line starts with prefix, padded to indent columns, and the following lines
// are indented by indent.
func (w *textWriter) writeWrapped(prefix string, indent int, text string) {
	line := prefix + strings.Repeat(" ", max(0, indent-len([]rune(prefix))))
	lineHasWord := false
	for word := range strings.FieldsSeq(text) {
		if lineHasWord && len([]rune(line))+1+len([]rune(word)) > w.width {
			w.writeLine(line)
			line = strings.Repeat(" ", indent)
			lineHasWord = false
		}
		if lineHasWord {
			line += " "
		}
		line = line + word
		lineHasWord = true
	}
	w.writeLine(strings.TrimRight(line, " "))
}

// writeTableRow writes a table row as a list entry. If the row has two cells and there is room, they go side by side.
// Otherwise the remaining cells go below the first, labelled with their column names from header if there are several.
func (w *textWriter) writeTableRow(row, header []string) {
	const secondColumn = 24
	if len(row) == 2 && len([]rune(row[0])) < secondColumn-2 && w.width > 3*secondColumn {
		w.writeWrapped("  "+row[0]+" ", secondColumn, row[1])
		return
	}

	w.writeWrapped("", 2, row[0])
	for i, cell := range row[1:] {
		label := ""
		if len(row) > 2 && i+1 < len(header) && header[i+1] != "" {
			label = header[i+1] + ": "
		}
		if cell != "" {
			w.writeWrapped("", 6, label+cell)
		}
	}
}
