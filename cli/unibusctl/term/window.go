package term

import (
	"fmt"
	"io"
	"regexp"
	"strings"
	"time"
)

// Window returns a Screen that prints to w what a terminal of this width would show.
func Window(w io.Writer, width int) Screen { return Screen{w: w, width: width} }

// Pretty reports whether a person reads stdout. Only then may a command print something other
// than its released form, on which scripts rely.
func (c *Console) Pretty() bool {
	_, tty := c.Out.size()
	return tty && !c.JSON
}

// Brief reports whether a person reads stdout and has not asked for details.
func (c *Console) Brief() bool { return c.Pretty() && !c.Verbose }

// BriefErrors is Brief for stderr.
func (c *Console) BriefErrors() bool {
	_, tty := c.Err.size()
	return tty && !c.Verbose
}

// Interactive reports whether any of the three streams is a terminal.
func (c *Console) Interactive() bool {
	_, out := c.Out.size()
	_, err := c.Err.size()
	return out || err || isTerminal(c.In)
}

// Fits reports whether stdout shows a text on one line.
func (c *Console) Fits(line string) bool {
	width, _ := c.Out.size()
	return width == 0 || length(line) < width
}

// Paragraph is Line for prose: at a terminal it is wrapped to the window.
func (c *Console) Paragraph(format string, args ...any) error {
	width, _ := c.Out.size()
	return c.Out.print(wrapMessage(OneLine(fmt.Sprintf(format, args...)), width) + "\n")
}

// commandStart matches the place at which a message begins to spell out a command.
var commandStart = regexp.MustCompile(`(^|: |, )(unibusctl|nats|curl|for url in|systemctl|journalctl|df|chmod) `)

// wrapMessage wraps one printable line to a window; 0 is a pipe. A command in it is not broken, so
// that it can be copied.
func wrapMessage(line string, width int) string {
	if width == 0 || length(line) < width {
		return line
	}
	prose, command := line, ""
	if m := commandStart.FindStringSubmatchIndex(line); m != nil {
		prose, command = strings.TrimSpace(line[:m[4]]), line[m[4]:]
	}
	if length(prose) <= len("Next:") {
		return line
	}
	var b strings.Builder
	fold(&b, prose, 0, width)
	if command != "" {
		b.WriteString("\n" + indent + command)
	}
	return b.String()
}

// Span formats a duration in its two largest units: 30d, 1d12h, 5m, 45s.
func Span(d time.Duration) string {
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

// Count returns a number with its noun: 1 node, 3 nodes.
func Count(n int, noun string) string {
	if n != 1 {
		noun += "s"
	}
	return fmt.Sprintf("%d %s", n, noun)
}

// Fields prints names with their values, which continue in their own column.
func (c *Console) Fields(fields [][2]string) error {
	width, _ := c.Out.size()
	column := strings.Repeat(" ", widestTerm(fields)+len(":  "))
	var b strings.Builder
	for _, f := range fields {
		var value strings.Builder
		fold(&value, OneLine(f[1]), len(indent), max(width-len(column), minWrapWidth)+len(indent))
		fmt.Fprintf(&b, "%-*s%s\n", len(column), f[0]+":", strings.ReplaceAll(value.String(), "\n"+indent, "\n"+column))
	}
	return c.Out.print(b.String())
}
