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
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/internal/wording"
)

// Print prints a command's result on stdout. With --json it prints v, and otherwise a table that it populates by calling fill.
// v must marshal to an object with snake_case names and times in UTC.
func (c *Console) Print(v any, fill func(t table.Writer)) error {
	if c.JSON {
		return c.printJSON(v, "  ")
	}
	return c.Out.print(c.FormatTable(fill) + "\n")
}

// FormatTable returns the text of a table that it populates by calling fill.
func (c *Console) FormatTable(fill func(t table.Writer)) string {
	t := NewTable()
	fill(t)
	return c.RenderTable(t)
}

// WriteDocument writes a document such as a message's body to stdout. Only a terminal gets it sanitized.
func (c *Console) WriteDocument(doc []byte) error { return c.Out.WriteDocument(doc) }

// PrintResult prints one line of data, or v as JSON with --json.
func (c *Console) PrintResult(v any, format string, args ...any) error {
	if c.JSON {
		return c.Print(v, nil)
	}
	return c.Printf(format, args...)
}

// ReportCheck finishes a monitoring command by returning a *CheckResult with the given exit code and status line. With
// --json it prints v, which replaces the status line.
func (c *Console) ReportCheck(v any, code int, line string) error {
	return c.ReportCheckResult(v, diag.CheckResult{Code: code, Line: line})
}

// ReportCheckResult finishes a monitoring command, such as "cluster check". With --json, it prints v.
//
// It returns result as an error even if the check has passed, because that is how a command sets its exit code. The
// top-level error handler exits with result's code, and prints result's status line unless --json is set.
func (c *Console) ReportCheckResult(v any, result diag.CheckResult) error {
	if c.JSON {
		if err := c.Print(v, nil); err != nil {
			return err
		}
	}
	return &result
}

// PrintJSONLine prints v as one line of JSON, for streaming output.
func (c *Console) PrintJSONLine(v any) error { return c.printJSON(v, "") }

// printJSON prints v on stdout as JSON that is safe for a terminal. An empty indent puts it on one line.
func (c *Console) printJSON(v any, indent string) error {
	var b bytes.Buffer
	encoder := json.NewEncoder(&b)
	encoder.SetEscapeHTML(false)
	encoder.SetIndent("", indent)
	if err := encoder.Encode(v); err != nil {
		return err
	}
	return c.Out.print(PrintableJSON(b.Bytes()))
}

// PrintDocument prints an untrusted document, such as an API response. JSON is escaped without changing its value; other
// text is sanitized with Printable.
func (c *Console) PrintDocument(doc []byte) error {
	text := PrintableJSON(doc)
	if !json.Valid(doc) {
		text = wording.Printable(string(doc))
	}
	if text != "" && !strings.HasSuffix(text, "\n") {
		text += "\n"
	}
	return c.Out.print(text)
}

// Printf prints one formatted line on stdout, and appends a newline. Line breaks in the arguments become spaces, and
// suggested commands are completed (see CompleteCommands).
func (c *Console) Printf(format string, args ...any) error {
	return c.Out.print(c.CompleteCommands(wording.OneLine(fmt.Sprintf(format, args...))) + "\n")
}

// PrintDataLine is like Printf, for a line with text that a user has written. It leaves any commands in it unchanged.
func (c *Console) PrintDataLine(line string) error { return c.Out.print(wording.OneLine(line) + "\n") }

// PrintNote prints an extra line after the result of a change, unless it is empty. With --json it goes to stderr, so that
// stdout contains only JSON.
func (c *Console) PrintNote(line string) {
	switch {
	case line == "":
	case c.JSON:
		c.Infof("%s", line)
	default:
		_ = c.Printf("%s", line) // the change has succeeded even if this write fails
	}
}

// PrintText prints lines of text, such as a diff.
func (c *Console) PrintText(s string) error { return c.Out.print(s) }

// Infof prints a one-line informational message on stderr, unless --quiet is set.
func (c *Console) Infof(format string, args ...any) {
	if !c.Quiet {
		c.printStderr("%s", fmt.Sprintf(format, args...))
	}
}

// Warn prints a non-fatal error on stderr, followed by its hint if it has one. With --quiet it prints nothing.
func (c *Console) Warn(err error) {
	c.Infof("WARNING: %v", err)
	if next := c.errorHint(err); next != "" {
		c.Infof("Try: %s", next)
	}
}

// RevealSecretf is like Infof, but doesn't redact secrets. Use it for a line that is meant to show a new secret.
func (c *Console) RevealSecretf(format string, args ...any) {
	if !c.Quiet {
		c.writeStderr(fmt.Sprintf(format, args...))
	}
}

// printStderr prints a line on stderr with secrets redacted, because many messages repeat what the user typed and end
// up in logs.
func (c *Console) printStderr(format string, args ...any) {
	c.writeStderr(bus.RedactSecrets(fmt.Sprintf(format, args...)))
}

// writeStderr prints text on stderr as one message, wrapped to the terminal. It doesn't redact secrets. It ignores
// write errors, because the command can continue without the message.
func (c *Console) writeStderr(text string) {
	// Show "stdin" instead of the path of its temporary copy.
	if c.stdinSpool != nil {
		text = strings.ReplaceAll(text, c.stdinSpoolPath, "stdin")
	}

	width, _ := c.Err.size()
	_ = c.Err.print(wrapMessage(c.CompleteCommands(wording.OneLine(text)), width) + "\n")
}

// Stdin returns the command's input. At a terminal, it tells the user that the command is waiting for input. Reads fail
// once the command is interrupted.
func (c *Console) Stdin() io.Reader {
	if isTerminal(c.In) {
		c.Infof("reading from the terminal: end with Ctrl-D")
	}
	return interruptibleReader{c}
}

// RawStdin returns the command's input without a notice at a terminal. An interrupt doesn't end its reads.
func (c *Console) RawStdin() io.Reader { return c.In }

// IsStdinTerminal reports whether the input comes from a terminal.
func (c *Console) IsStdinTerminal() bool { return isTerminal(c.In) }

// WatchEnterKey returns a channel that receives a value each time the user presses Enter, until ctx is done. It returns
// nil if stdin isn't a terminal, or if prompts are disabled.
func (c *Console) WatchEnterKey(ctx context.Context) <-chan struct{} {
	if c.NoInput || !isTerminal(c.In) {
		return nil
	}

	presses := make(chan struct{})
	ignoreSIGTTIN() // don't suspend the process if it reads while in the background
	go func() {     // a read from a terminal can't be interrupted
		defer close(presses)
		for in := bufio.NewScanner(c.In); in.Scan(); {
			select {
			case presses <- struct{}{}:
			case <-ctx.Done():
				return
			}
		}
	}()
	return presses
}

// PrintHeading prints c.Heading, which names the cluster, on stderr. It does so only once, and not with --quiet.
func (c *Console) PrintHeading() {
	if !c.Quiet {
		c.printHeading()
	}
}

// printHeading is like PrintHeading, but ignores --quiet.
func (c *Console) printHeading() {
	if c.Heading != "" {
		c.printStderr("%s", c.Heading)
		c.Heading = ""
	}
}

// Confirm asks the user before a change that can't be undone, and returns nil if they agree or --yes is set. If it
// can't ask, for example without a terminal, it returns a usage error.
func (c *Console) Confirm(prompt string) error {
	if c.Yes {
		return nil
	}
	if !c.CanConfirm() {
		return clierr.Usagef("%s needs --yes when it cannot ask for confirmation", wording.Quote(wording.OneLine(prompt)))
	}

	c.printHeading()             // a prompt is shown even with --quiet
	if c.AroundQuestion != nil { // lets the command release its lock while waiting for the answer
		return c.AroundQuestion(func() error { return c.ask(prompt) })
	}
	return c.ask(prompt)
}

// ConfirmPlan prints the lines of a plan, and then asks like Confirm. --quiet hides the plan only if --yes is also set.
func (c *Console) ConfirmPlan(lines []string, prompt string) error {
	if !c.Quiet || !c.Yes {
		c.printHeading()
		for _, line := range lines {
			c.printStderr("%s", line)
		}
	}
	return c.Confirm(prompt)
}

// ask prints a yes/no prompt and reads one line. It returns nil for "y" or "yes", and an error for anything else.
func (c *Console) ask(prompt string) error {
	answer, err := c.readAnswer(wording.OneLine(prompt) + " [y/N] ")
	if err != nil {
		return err
	}
	if strings.EqualFold(answer, "y") || strings.EqualFold(answer, "yes") {
		return nil
	}
	return bus.E(bus.Forbidden, "not confirmed, nothing was changed")
}

// readAnswer prints prompt, and returns the line that the user types, without surrounding spaces. The end of the input
// isn't an error: it ends the line.
func (c *Console) readAnswer(prompt string) (string, error) {
	if err := c.Err.print(prompt); err != nil {
		return "", err
	}

	line, err := bufio.NewReader(io.LimitReader(interruptibleReader{c}, 1<<10)).ReadString('\n')
	if errors.Is(err, errInterrupted) {
		c.printStderr("") // end the prompt's line
		return "", err
	}
	return strings.TrimSpace(line), nil
}

// CanConfirm reports whether [Console.Confirm] can get an answer, either from --yes or by asking.
func (c *Console) CanConfirm() bool { return c.Yes || (!c.NoInput && isTerminal(c.In)) }

// ReportError prints err on stderr, followed by a suggested next step if it has one, and returns the exit code. A
// *CheckResult is printed on stdout as a status line instead.
func (c *Console) ReportError(err error) int {
	code := clierr.ExitCode(err)
	if err == nil {
		return code
	}

	if check, ok := errors.AsType[*diag.CheckResult](err); ok {
		if !c.JSON && check.Line != "" {
			// The exit code carries the result even if this write fails.
			_ = c.Printf("%s", bus.RedactSecrets(check.Line))
		}
		return code
	}

	c.printStderr("%s: %v", dialog.Program, err)
	if next := c.errorHint(err); next != "" {
		c.printStderr("Try: %s", next)
	}
	return code
}

// errorHint returns the suggested next step that err carries, or "" if there is none.
func (c *Console) errorHint(err error) string {
	if usage, ok := errors.AsType[*clierr.UsageError](err); ok {
		return cmp.Or(usage.Next, c.Command+" --help")
	}

	if e, ok := errors.AsType[*bus.Error](err); ok {
		return e.Hint
	}
	return ""
}

// PrintPlan prints the change that a command would have made without --dry-run. what is a phrase that follows "would",
// such as "delete the room".
func (c *Console) PrintPlan(what string, details ...string) error {
	c.PrintHeading()
	if c.JSON {
		if details == nil {
			details = []string{} // encode as [] rather than null
		}
		return c.Print(map[string]any{"dry_run": true, "what": what, "details": details}, nil)
	}

	text := wording.OneLine("would "+what) + "\n"
	for _, d := range details {
		text += "  " + c.CompleteCommands(wording.OneLine(d)) + "\n"
	}
	err := c.Out.print(text)
	c.Infof("nothing was changed")
	return err
}

// DryRunFlag returns the --dry-run flag, which stores its value in to.
func DryRunFlag(to *bool) cli.Flag {
	return &cli.BoolFlag{Name: "dry-run", Usage: "show what would change, without changing it", Destination: to}
}

// PrintRows prints list as a table, with one row per item. With --json it prints doc instead.
func PrintRows[T any](c *Console, doc any, list []T, header table.Row, row func(T) table.Row) error {
	return c.Print(doc, func(t table.Writer) {
		t.AppendHeader(header)
		for _, v := range list {
			t.AppendRow(row(v))
		}
	})
}
