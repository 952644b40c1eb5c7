package term

import (
	"fmt"
	"slices"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/jedib0t/go-pretty/v6/text"

	"unibus.internal/internal/wording"
)

// Table is a table.Writer that keeps each row on one line, because a second line in a cell would look like the next row.
type Table struct {
	table.Writer
	header table.Row
	rows   []table.Row
}

// MinorColumn is the header of a column that may be hidden in a narrow terminal. Pipes and --verbose always get every column.
type MinorColumn string

// NewTable returns an empty table for [Console.RenderTable].
func NewTable() *Table { return &Table{Writer: table.NewWriter()} }

func (t *Table) AppendHeader(row table.Row, config ...table.RowConfig) {
	t.header = row
	t.Writer.AppendHeader(row, config...)
}

// AppendRow adds a row, after replacing any line breaks and tabs in its cells with spaces.
func (t *Table) AppendRow(row table.Row, config ...table.RowConfig) {
	for i, cell := range row {
		if s := fmt.Sprint(cell); strings.ContainsAny(s, "\n\t") {
			row[i] = wording.OneLine(s)
		}
	}
	t.rows = append(t.rows, row)
	t.Writer.AppendRow(row, config...)
}

func (t *Table) AppendRows(all []table.Row, config ...table.RowConfig) {
	for _, row := range all {
		t.AppendRow(row, config...)
	}
}

// RenderTable returns t as text. It normally uses plain columns, which leave the most space for values. It draws borders only
// with --color always, and only if they fit the terminal.
func (c *Console) RenderTable(t *Table) string {
	width, _ := c.Out.size()
	if c.Color == "always" {
		t.SetStyle(table.StyleRounded)
		bordered := wording.Printable(t.Render())
		if width == 0 || longestLine(bordered) <= width {
			return bordered
		}
	}

	if width > 0 && !c.Verbose {
		if narrow, ok := t.renderWithoutMinorColumns(width); ok {
			return narrow
		}
	}
	return t.renderPlain(width)
}

// renderWithoutMinorColumns renders the table with its less important columns (those with a MinorColumn header) hidden,
// starting from the right, until it fits in width. It adds a note about --verbose. ok is false if no column needs
// hiding, or if hiding them all isn't enough.
func (t *Table) renderWithoutMinorColumns(width int) (s string, ok bool) {
	narrow := t
	fits := func() bool { return longestLine(narrow.renderPlain(0)) < width }
	for i, name := range slices.Backward(t.header) {
		if _, isMinor := name.(MinorColumn); isMinor && !fits() {
			narrow = narrow.withoutColumn(i)
		}
	}

	if narrow == t || !fits() {
		return "", false
	}
	return narrow.renderPlain(0) + "\n" + wrapMessage("To see all columns, add --verbose.", width), true
}

// withoutColumn returns a copy of t without column i.
func (t *Table) withoutColumn(i int) *Table {
	cut := func(row table.Row) table.Row {
		return slices.Concat(row[:min(i, len(row))], row[min(i+1, len(row)):])
	}
	narrow := NewTable()
	narrow.AppendHeader(cut(t.header))
	for _, row := range t.rows {
		narrow.AppendRow(cut(row))
	}
	return narrow
}

// renderPlain renders the table without borders, for a terminal of the given width. A width of 0 means a pipe, which
// never wraps.
func (t *Table) renderPlain(width int) string {
	t.SetStyle(plainStyle())
	lines := strings.Split(wording.Printable(t.Render()), "\n")
	for i, line := range lines {
		lines[i] = strings.TrimRight(line, " ")
	}

	// If the table is too wide, wrap its last column. If that isn't enough, print each row as labelled values.
	if width > 0 && t.header != nil && len(t.rows) > 0 && longestLine(strings.Join(lines, "\n")) >= width {
		if wrapped, ok := t.wrapLastColumn(lines, width); ok {
			return strings.Join(wrapped, "\n")
		}
		lines = t.renderLabelled(width)
	}

	for i, line := range lines {
		var b strings.Builder

		// Indent what is still too long. The terminal would wrap it to column 0, where it would look like a new row.
		wrapLine(&b, line, 0, width)
		lines[i] = b.String()
	}
	return strings.Join(lines, "\n")
}

// minWrapWidth is the minimum width of a wrapped column. Below it, printing rows as labelled values is easier to read.
const minWrapWidth = 20

// wrapLastColumn fits a table into width by wrapping the text of its last column within that column. lines is the table
// as rendered without wrapping, header first. ok is false if the table still doesn't fit, or can't be wrapped this way.
func (t *Table) wrapLastColumn(lines []string, width int) (wrapped []string, ok bool) {
	// The last column starts where its upper-case header does.
	lastColumn := len(t.header) - 1
	lastColumnStart := strings.LastIndex(lines[0], strings.ToUpper(fmt.Sprint(t.header[lastColumn])))
	if lastColumnStart <= 0 || // the header wasn't found, or is the only column
		width-lastColumnStart <= minWrapWidth || // too little space is left
		len(lines) != len(t.rows)+1 { // the loop below needs exactly one line per row, plus the header
		return nil, false
	}

	wrapped = lines[:1:1] // the header; the capacity limit keeps append from overwriting lines
	for i, row := range t.rows {
		// Cut the last cell's text off the rendered line.
		line := lines[i+1]
		cell := ""
		if len(row) > lastColumn {
			cell = wording.OneLine(fmt.Sprint(row[lastColumn]))
		}
		otherCells, found := strings.CutSuffix(line, cell)
		if !found {
			return nil, false
		}

		// wrapLine always indents continuation lines by two spaces (continuationIndent). So wrap the cell as if its
		// column began two spaces from the margin, and then swap those spaces for the real indent.
		var b strings.Builder
		wrapLine(&b, cell, len(continuationIndent) /* start column */, width-lastColumnStart+len(continuationIndent) /* end column */)
		wrapped = append(wrapped, otherCells+strings.ReplaceAll(b.String(), "\n"+continuationIndent, "\n"+strings.Repeat(" ", lastColumnStart)))
	}
	return wrapped, longestLine(strings.Join(wrapped, "\n")) < width
}

// renderLabelled renders each row as "COLUMN value" pairs, for a table that is too wide: wrapped columns would end up
// under the wrong headers. It skips empty cells, and indents continuation lines.
func (t *Table) renderLabelled(width int) (lines []string) {
	for _, row := range t.rows {
		line := ""
		for i, cell := range row[:min(len(row), len(t.header))] {
			value := wording.OneLine(fmt.Sprint(cell))
			if value == "" || value == "-" {
				continue
			}

			value = strings.TrimSpace(strings.ToUpper(wording.OneLine(fmt.Sprint(t.header[i]))) + " " + value)
			switch {
			case line == "":
				line = value
			case displayWidth(line+"  "+value) < width:
				line += "  " + value
			default:
				lines = append(lines, line)
				line = continuationIndent + value
			}
		}
		lines = append(lines, line)
	}
	return lines
}

// plainStyle returns the table style without borders, in which two spaces separate the columns.
func plainStyle() table.Style {
	s := table.StyleDefault
	s.Options = table.OptionsNoBordersAndSeparators
	s.Box.PaddingLeft = ""
	s.Box.PaddingRight = "  "
	return s
}

// longestLine returns the display width of the longest line in s.
func longestLine(s string) int {
	longest := 0
	for l := range strings.SplitSeq(s, "\n") {
		longest = max(longest, text.StringWidthWithoutEscSequences(l))
	}
	return longest
}
