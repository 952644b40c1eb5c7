package term

import (
	"fmt"
	"io"
	"math"
	"regexp"
	"strings"

	"unibus.internal/internal/wording"
)

// NewTerminalScreen returns a Screen that prints to w what a terminal of this width would show. With a width
// of 0, the Screen asks w whether it is a terminal, and how wide.
func NewTerminalScreen(w io.Writer, width int) Screen { return Screen{w: w, width: width} }

// IsPretty reports whether stdout is a terminal and --json is off. Only then may a command deviate from its stable
// output format, on which scripts rely.
func (c *Console) IsPretty() bool { return c.IsStdoutTerminal() && !c.JSON }

// IsStdoutTerminal reports whether stdout is a terminal.
func (c *Console) IsStdoutTerminal() bool {
	_, tty := c.Out.size()
	return tty
}

// IsBrief reports whether to print the short terminal format: IsPretty is true and --verbose is off.
func (c *Console) IsBrief() bool { return c.IsPretty() && !c.Verbose }

// IsStderrBrief reports whether stderr is a terminal and --verbose is off.
func (c *Console) IsStderrBrief() bool {
	_, tty := c.Err.size()
	return tty && !c.Verbose
}

// IsInteractive reports whether stdin, stdout or stderr is a terminal.
func (c *Console) IsInteractive() bool {
	_, stdoutIsTerminal := c.Out.size()
	_, stderrIsTerminal := c.Err.size()
	return stdoutIsTerminal || stderrIsTerminal || isTerminal(c.In)
}

// FitsOnLine reports whether line can be printed on stdout without wrapping.
func (c *Console) FitsOnLine(line string) bool {
	width, _ := c.Out.size()
	return width == 0 || displayWidth(line) < width
}

// PrintWrapped is like Printf, but word-wraps the text at a terminal.
func (c *Console) PrintWrapped(format string, args ...any) error {
	width, _ := c.Out.size()
	return c.Out.print(wrapMessage(c.CompleteCommands(wording.OneLine(fmt.Sprintf(format, args...))), width) + "\n")
}

// commandStartPattern matches the start of a shell command within a message.
var commandStartPattern = regexp.MustCompile(`(^|: |, )(unibusctl|nats|curl|for url in|systemctl|journalctl|df|chmod) `)

// wrapMessage word-wraps one printable line to the given width, where 0 disables wrapping. If the line ends in a shell
// command, that goes unbroken on a line of its own, so that it can be copied.
func wrapMessage(line string, width int) string {
	if width == 0 || displayWidth(line) < width {
		return line
	}

	prose, command := line, ""
	if m := commandStartPattern.FindStringSubmatchIndex(line); m != nil {
		prose = strings.TrimSpace(line[:m[4]]) // m[4] is where the command's name starts
		command = line[m[4]:]
	}

	// Keep a short label, such as "Try:", on the same line as its command.
	if displayWidth(prose) <= len("Next:") {
		return line
	}

	var b strings.Builder
	wrapLine(&b, prose, 0, width)
	if command != "" {
		b.WriteString("\n" + continuationIndent + command)
	}
	return b.String()
}

// PrintFields prints name-value pairs in two columns. At a terminal, long values wrap within their column:
//
//	Name:     ops
//	Purpose:  a long text that
//	          continues here
func (c *Console) PrintFields(fields [][2]string) error {
	width, isTerminal := c.Out.size()
	if !isTerminal {
		width = math.MaxInt32 // don't wrap
	}

	valueIndent := strings.Repeat(" ", widestTerm(fields)+len(":  ")) // the longest name, a colon and two spaces
	var b strings.Builder
	for _, field := range fields {
		// wrapLine always indents continuation lines by two spaces (continuationIndent). So wrap the value as if its
		// column began two spaces from the margin, and ended that much further right.
		var value strings.Builder
		wrapLine(&value, wording.OneLine(field[1]), len(continuationIndent), // start column
			max(width-len(valueIndent), minWrapWidth)+len(continuationIndent)) // end column

		// Then swap those two spaces for the real indent.
		fmt.Fprintf(&b, "%-*s%s\n", len(valueIndent), field[0]+":",
			strings.ReplaceAll(value.String(), "\n"+continuationIndent, "\n"+valueIndent))
	}
	return c.Out.print(b.String())
}
