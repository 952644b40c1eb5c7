package term

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
)

// Print prints data on stdout: v as JSON with --json, and otherwise the table that
// fill fills. v must marshal to an object with snake_case names and times in UTC.
func (c *Console) Print(v any, fill func(t table.Writer)) error {
	if c.JSON {
		return c.encode(v, "  ")
	}
	t := NewTable()
	fill(t)
	return c.Out.print(c.Render(t) + "\n")
}

// Result prints one line of data, or v as JSON with --json.
func (c *Console) Result(v any, format string, args ...any) error {
	if c.JSON {
		return c.Print(v, nil)
	}
	return c.Line(format, args...)
}

// Judge ends a check command. With --json it prints v in place of the line.
func (c *Console) Judge(v any, code int, line string) error {
	if c.JSON {
		if err := c.Print(v, nil); err != nil {
			return err
		}
	}
	return &Verdict{Code: code, Line: line}
}

// Record prints v as one line of JSON, for lists without an end.
func (c *Console) Record(v any) error { return c.encode(v, "") }

func (c *Console) encode(v any, indent string) error {
	var b bytes.Buffer
	e := json.NewEncoder(&b)
	e.SetEscapeHTML(false)
	e.SetIndent("", indent)
	if err := e.Encode(v); err != nil {
		return err
	}
	return c.Out.print(PrintableJSON(b.Bytes()))
}

// Document prints a document of another program. JSON keeps its value, and all other
// text becomes printable.
func (c *Console) Document(doc []byte) error {
	text := PrintableJSON(doc)
	if !json.Valid(doc) {
		text = Printable(string(doc))
	}
	if text != "" && !strings.HasSuffix(text, "\n") {
		text += "\n"
	}
	return c.Out.print(text)
}

// Line prints one line of data for a person. Line breaks in the arguments become
// spaces.
func (c *Console) Line(format string, args ...any) error {
	return c.Out.print(OneLine(fmt.Sprintf(format, args...)) + "\n")
}

// Note prints a line about a change after its result. With --json stdout contains only
// JSON, so the line goes to stderr. An empty one is left out.
func (c *Console) Note(line string) {
	switch {
	case line == "":
	case c.JSON:
		c.Say("%s", line)
	default:
		_ = c.Line("%s", line) // the change is made, whether or not somebody reads this
	}
}

// Text prints lines of text, such as a diff.
func (c *Console) Text(s string) error { return c.Out.print(s) }

// OneLine makes text printable, and replaces its line breaks and tabs by spaces.
func OneLine(s string) string {
	return strings.NewReplacer("\n", " ", "\t", " ").Replace(Printable(strings.TrimSpace(s)))
}

// Quote puts a word that the user has typed into quotes, and shortens a long one.
func Quote(s string) string {
	const most = 64
	if len(s) > most {
		s = strings.ToValidUTF8(s[:most], "") + "..."
	}
	return strconv.Quote(s)
}

// Say prints a message for a person on stderr, on one line. With --quiet it prints
// nothing.
func (c *Console) Say(format string, args ...any) {
	if !c.Quiet {
		c.tell("%s", fmt.Sprintf(format, args...))
	}
}

// Warn prints an error that does not end the command, and the command to run next.
// With --quiet it prints nothing.
func (c *Console) Warn(err error) {
	c.Say("WARNING: %v", err)
	if next := c.next(err); next != "" {
		c.Say("Try: %s", next)
	}
}

// tell prints a line on stderr. It ignores errors, because the command can continue
// without the line.
func (c *Console) tell(format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	if c.spooled != nil {
		text = strings.ReplaceAll(text, c.spooledAs, "stdin")
	}
	width, _ := c.Err.size()
	_ = c.Err.print(wrapMessage(OneLine(text), width) + "\n")
}

// Stdin returns the input of a command. At a terminal it tells the user that the
// command waits for input. A read fails when the command is interrupted.
func (c *Console) Stdin() io.Reader {
	if isTerminal(c.In) {
		c.Say("reading from the terminal: end with Ctrl-D")
	}
	return input{c}
}

// Enters returns a channel that gets a value for each line that a user enters at the
// terminal, until ctx ends. It returns nil if there is no terminal.
func (c *Console) Enters(ctx context.Context) <-chan struct{} {
	if c.NoInput || !isTerminal(c.In) {
		return nil
	}
	ends := make(chan struct{})
	readInBackground()
	go func() { // a read of a terminal cannot be interrupted
		defer close(ends)
		for in := bufio.NewScanner(c.In); in.Scan(); {
			select {
			case ends <- struct{}{}:
			case <-ctx.Done():
				return
			}
		}
	}()
	return ends
}

// Confirm asks the user before a change that cannot be undone. Without a terminal it
// returns an error, unless --yes is set.
func (c *Console) Confirm(prompt string) error {
	if c.Yes {
		return nil
	}
	if c.NoInput || !isTerminal(c.In) {
		return Usagef("%s needs --yes when nobody can be asked", Quote(OneLine(prompt)))
	}
	if err := c.Err.print(OneLine(prompt) + " [y/N] "); err != nil {
		return err
	}
	line, err := bufio.NewReader(io.LimitReader(input{c}, 1<<10)).ReadString('\n')
	switch {
	case errors.Is(err, errInterrupted):
		c.tell("")
		return err
	case strings.EqualFold(strings.TrimSpace(line), "y"), strings.EqualFold(strings.TrimSpace(line), "yes"):
		return nil
	}
	return bus.E(bus.Forbidden, "not confirmed, nothing was changed")
}

// Report prints an error in at most two lines on stderr: the failure and the next
// command. It returns the exit code.
func (c *Console) Report(err error) int {
	code := ExitCode(err)
	if err == nil {
		return code
	}
	var check *Verdict
	if errors.As(err, &check) {
		if !c.JSON && check.Line != "" {
			_ = c.Line("%s", check.Line) // the exit code has the same meaning
		}
		return code
	}
	c.tell("%s: %v", Program, err)
	if next := c.next(err); next != "" {
		c.tell("Try: %s", next)
	}
	return code
}

// next returns the hint of an error.
func (c *Console) next(err error) string {
	var usage *UsageError
	if errors.As(err, &usage) {
		return cmp.Or(usage.Next, c.Command+" --help")
	}
	var e *bus.Error
	if errors.As(err, &e) {
		return e.Hint
	}
	return ""
}

// Plan prints the change that --dry-run has not made.
func (c *Console) Plan(what string, details ...string) error {
	if c.JSON {
		if details == nil {
			details = []string{}
		}
		return c.Print(map[string]any{"dry_run": true, "what": what, "details": details}, nil)
	}
	text := OneLine("would "+what) + "\n"
	for _, d := range details {
		text += "  " + OneLine(d) + "\n"
	}
	err := c.Out.print(text)
	c.Say("nothing was changed")
	return err
}

func DryRun(to *bool) cli.Flag {
	return &cli.BoolFlag{Name: "dry-run", Usage: "show what would change, without changing it", Destination: to}
}

// Rows prints a list as a table with a header, or with --json the document doc.
func Rows[T any](c *Console, doc any, list []T, header table.Row, row func(T) table.Row) error {
	return c.Print(doc, func(t table.Writer) {
		t.AppendHeader(header)
		for _, v := range list {
			t.AppendRow(row(v))
		}
	})
}

// Size formats a number of bytes for people.
func Size(n int64) string {
	units := []string{"B", "KiB", "MiB", "GiB", "TiB"}
	f, i := float64(n), 0
	for ; f >= 1024 && i < len(units)-1; i++ {
		f /= 1024
	}
	if i == 0 {
		return fmt.Sprintf("%d B", n)
	}
	return fmt.Sprintf("%.1f %s", f, units[i])
}

func Stamp(t *time.Time) string {
	if t == nil {
		return "-"
	}
	return t.UTC().Format(time.RFC3339)
}
