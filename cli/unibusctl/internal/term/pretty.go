package term

import (
	"fmt"
	"io"
	"math"
	"regexp"
	"strings"
	"time"
)

// NewTerminalScreen returns a Screen that prints to w what a terminal of this width would show.
func NewTerminalScreen(w io.Writer, width int) Screen { return Screen{w: w, width: width} }

// IsPretty reports whether stdout is a terminal and --json is off. Only then may a command deviate from its stable
// output format, on which scripts rely.
func (c *Console) IsPretty() bool {
	_, tty := c.Out.size()
	return tty && !c.JSON
}

// IsBrief reports whether to print the short terminal format: IsPretty is true and --verbose is off.
func (c *Console) IsBrief() bool { return c.IsPretty() && !c.Verbose }

// IsStderrBrief reports whether stderr is a terminal and --verbose is off.
func (c *Console) IsStderrBrief() bool {
	_, tty := c.Err.size()
	return tty && !c.Verbose
}

// IsInteractive reports whether any of the three streams is a terminal.
func (c *Console) IsInteractive() bool {
	_, out := c.Out.size()
	_, err := c.Err.size()
	return out || err || isTerminal(c.In)
}

// FitsOnLine reports whether stdout shows a text on one line.
func (c *Console) FitsOnLine(line string) bool {
	width, _ := c.Out.size()
	return width == 0 || displayWidth(line) < width
}

// PrintWrapped is like Printf, but word-wraps the text at a terminal.
func (c *Console) PrintWrapped(format string, args ...any) error {
	width, _ := c.Out.size()
	return c.Out.print(wrapMessage(OneLine(fmt.Sprintf(format, args...)), width) + "\n")
}

// commandStartPattern matches the start of a shell command within a message.
var commandStartPattern = regexp.MustCompile(`(^|: |, )(unibusctl|nats|curl|for url in|systemctl|journalctl|df|chmod) `)

// wrapMessage wraps one printable line to the given width; 0 disables wrapping. A command in the
// line is not broken, so that it can be copied.
func wrapMessage(line string, width int) string {
	if width == 0 || displayWidth(line) < width {
		return line
	}
	prose, command := line, ""
	if m := commandStartPattern.FindStringSubmatchIndex(line); m != nil {
		prose = strings.TrimSpace(line[:m[4]])
		command = line[m[4]:]
	}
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

// FormatDuration formats a duration in its two largest units: 30d, 1d12h, 5m, 45s.
func FormatDuration(d time.Duration) string {
	units := []struct {
		name string
		size time.Duration
	}{{"d", 24 * time.Hour}, {"h", time.Hour}, {"m", time.Minute}, {"s", time.Second}}
	for i, u := range units[:len(units)-1] {
		if d < u.size {
			continue
		}
		s := fmt.Sprintf("%d%s", d/u.size, u.name)
		if rest := d % u.size / units[i+1].size; rest > 0 {
			s += fmt.Sprintf("%d%s", rest, units[i+1].name)
		}
		return s
	}
	return fmt.Sprintf("%ds", max(d, 0)/time.Second)
}

// Pluralize returns a number with its noun: 1 node, 3 nodes.
func Pluralize[N int | uint64](n N, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprintf("%d %s", n, noun)
}

// PrintFields prints name-value pairs in two columns. At a terminal, long values wrap within their column.
func (c *Console) PrintFields(fields [][2]string) error {
	width, isTerminal := c.Out.size()
	if !isTerminal {
		width = math.MaxInt32
	}
	column := strings.Repeat(" ", widestTerm(fields)+len(":  "))
	var b strings.Builder
	for _, f := range fields {
		var value strings.Builder
		wrapLine(&value, OneLine(f[1]), len(continuationIndent), max(width-len(column), minWrapWidth)+len(continuationIndent))
		fmt.Fprintf(&b, "%-*s%s\n", len(column), f[0]+":", strings.ReplaceAll(value.String(), "\n"+continuationIndent, "\n"+column))
	}
	return c.Out.print(b.String())
}
