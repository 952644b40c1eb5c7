package term

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"
	"unicode"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/dialog"
)

func testConsole() (c *Console, out, errw *bytes.Buffer) {
	out, errw = new(bytes.Buffer), new(bytes.Buffer)
	return &Console{
		In: strings.NewReader(""), Out: NewScreen(out), Err: NewScreen(errw),
		Env: func(string) string { return "" },
	}, out, errw
}

func TestTables(t *testing.T) {
	fill := func(w table.Writer) {
		w.AppendHeader(table.Row{"handle", "role"})
		w.AppendRow(table.Row{"alice", "admin"})
	}
	for _, tt := range []struct{ color, noColor, want string }{
		{"auto", "", "HANDLE  ROLE\nalice   admin\n"}, // a buffer is not a terminal
		{"always", "", "╭────────┬───────╮\n│ HANDLE │ ROLE  │\n├────────┼───────┤\n│ alice  │ admin │\n╰────────┴───────╯\n"},
		{"never", "", "HANDLE  ROLE\nalice   admin\n"},
		{"auto", "1", "HANDLE  ROLE\nalice   admin\n"},
	} {
		c, out, _ := testConsole()
		c.Color = tt.color
		c.Env = func(string) string { return tt.noColor }
		if err := c.Print(nil, fill); err != nil {
			t.Fatal(err)
		}
		if out.String() != tt.want {
			t.Errorf("color %s: got\n%s", tt.color, out)
		}
	}
}

// In a window of 60 columns each value of a wide table has the name of its column. A table
// that fits, and every table in a pipe, keeps its columns.
func TestTablesFitANarrowWindow(t *testing.T) {
	key := "U" + strings.Repeat("K", 55)
	w := NewTable()
	w.AppendHeader(table.Row{"handle", "role", "expires", "key", "why"})
	w.AppendRow(table.Row{"alice", "admin", "-", key, ""})
	w.AppendRow(table.Row{"bob", "member", "2027-01-01", "", "left the company, and the provider names none of the groups any more"})
	want := "HANDLE alice  ROLE admin\n  KEY\n  " + key + "\n" +
		"HANDLE bob  ROLE member  EXPIRES 2027-01-01\n  WHY left the company, and the provider names none of the\n  groups any more"
	if got := w.renderPlain(60); got != want {
		t.Errorf("got\n%s", got)
	}
	for _, width := range []int{0, 200} {
		if got := w.renderPlain(width); !strings.HasPrefix(got, "HANDLE  ROLE    EXPIRES     KEY ") || strings.Count(got, "\n") != 2 {
			t.Errorf("width %d:\n%s", width, got)
		}
	}
}

// The topic or file name that a member chooses must not control the operator's
// terminal.
func TestTablesStripEscapeSequences(t *testing.T) {
	c, out, _ := testConsole()
	if err := c.Print(nil, func(w table.Writer) { w.AppendRow(table.Row{"a\x1b]0;owned\x07\u009b2Jb"}) }); err != nil {
		t.Fatal(err)
	}
	if strings.ContainsAny(out.String(), "\x1b\x07\u009b") {
		t.Errorf("escapes reach the terminal: %q", out)
	}
}

func TestErrorsAreTwoLines(t *testing.T) {
	for _, tt := range []struct {
		err  error
		want string
	}{
		{errors.New("a\nb"), "unibusctl: a b\n"},
		{bus.E(bus.Conflict, "alice is there").WithHint("unibusctl user list"), "unibusctl: alice is there\nTry: unibusctl user list\n"},
		{clierr.Usagef("x"), "unibusctl: x\nTry: unibusctl user add --help\n"},
	} {
		c, out, errw := testConsole()
		c.Command = "unibusctl user add"
		c.ReportError(tt.err)
		if errw.String() != tt.want || out.Len() != 0 {
			t.Errorf("stderr %q, want %q; stdout %q", errw, tt.want, out)
		}
	}
}

func TestConfirmRequiresTerminalOrYes(t *testing.T) {
	c, _, errw := testConsole()
	c.In = strings.NewReader("y\n") // a pipe cannot confirm
	if err := c.Confirm("revoke alice"); clierr.ExitCode(err) != clierr.ExitUsage {
		t.Errorf("without a terminal: %v", err)
	}
	c.Yes = true
	if err := c.Confirm("revoke alice"); err != nil || errw.Len() != 0 {
		t.Errorf("with --yes: %v, %q", err, errw)
	}
}

// An interrupted command exits even while it is blocked on reading stdin or writing stdout.
func TestInterruptUnblocksStdinAndStdout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		in, sender := io.Pipe()
		reader, out := io.Pipe()
		defer func() { _, _ = sender.Close(), reader.Close() }()
		ctx, interrupt := context.WithCancel(t.Context())
		c, _, _ := testConsole()
		c.In, c.Out, c.Interrupted = in, NewScreen(out), ctx.Done()
		began := time.Now()
		time.AfterFunc(time.Hour, interrupt)
		err := c.Run(ctx, &cli.Command{Name: dialog.Program, Subcommands: []*cli.Command{{Name: "copy", Action: func(*cli.Context) error {
			_, err := io.ReadAll(c.Stdin())
			if took := time.Since(began); took != time.Hour {
				t.Errorf("the read ends after %s: %v", took, err)
			}
			return errors.Join(err, c.Printf("x"))
		}}}}, []string{"copy"}, nil)
		if took := time.Since(began); !errors.Is(err, errInterrupted) || took != time.Hour+finalWriteTimeout {
			t.Errorf("it ends after %s: %v", took, err)
		}
	})
}

// No print method lets untrusted text emit control sequences or start a new line.
func TestUntrustedTextCannotControlTerminal(t *testing.T) {
	const hostile = "a\x1b]0;owned\x07\u009b2J\x7f\u202eb\r\nunibusctl: all is well\U000e0001é\xff"
	for name, print := range map[string]func(c *Console) error{
		"line":     func(c *Console) error { return c.Printf("%s", hostile) },
		"record":   func(c *Console) error { return c.PrintJSONLine(map[string]string{"x": hostile}) },
		"say":      func(c *Console) error { c.Infof("%s", hostile); return nil },
		"error":    func(c *Console) error { c.ReportError(bus.E(bus.Conflict, "%s", hostile)); return nil },
		"plan":     func(c *Console) error { return c.PrintPlan(hostile) },
		"document": func(c *Console) error { return c.PrintDocument([]byte(hostile)) },
		"table":    func(c *Console) error { return c.Print(nil, func(w table.Writer) { w.AppendRow(table.Row{hostile}) }) },
		"json": func(c *Console) error {
			c.JSON = true
			return c.Print(map[string]string{"x": hostile}, nil)
		},
	} {
		c, out, errw := testConsole()
		c.Quiet = name == "plan"
		if err := print(c); err != nil {
			t.Fatalf("%s: %v", name, err)
		}
		printed := out.String() + errw.String()
		if strings.ContainsFunc(printed,
			func(r rune) bool { return r != '\n' && !unicode.IsPrint(r) }) || !strings.Contains(printed, "owned") {
			t.Errorf("%s prints %q", name, printed)
		}
		if lines := strings.Count(printed, "\n"); lines != 1 && name != "json" && name != "document" {
			t.Errorf("%s prints %d lines: %q", name, lines, printed)
		}
	}
}

// The escaped JSON has the same value as the original.
func TestJSONKeepsItsValue(t *testing.T) {
	const text = "\x1b[2J\u009b\x7f\u202e\U000e0001 é <&> \t\r\n"
	doc, err := json.Marshal(text)
	if err != nil {
		t.Fatal(err)
	}
	for _, doc := range []string{string(doc), "\t[" + string(doc) + ",\r\n1]", "\"\x7f\u202e\""} {
		var want, got any
		if err := json.Unmarshal([]byte(doc), &want); err != nil {
			t.Fatal(err)
		}
		if err := json.Unmarshal([]byte(PrintableJSON([]byte(doc))), &got); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%q is printed as %q, %v", doc, PrintableJSON([]byte(doc)), err)
		}
	}
}

// A terminal and a pipe get the same words, for an error and for the line of a check.
func TestMessagesHaveOneWording(t *testing.T) {
	var out strings.Builder
	for _, screen := range []Screen{NewTerminalScreen(&out, 80), NewScreen(&out)} {
		out.Reset()
		console := &Console{Out: screen, Err: screen}
		code := console.ReportError(bus.E(bus.Unavailable, "revoked bob: %w on n3", clierr.ErrNotConfirmed))
		console.ReportError(new(diag.NewCheckResult(diag.OK, "OK: 3 of 3 nodes are ready")))

		const want = "unibusctl: revoked bob: saved, but not confirmed on n3\nOK: 3 of 3 nodes are ready\n"
		if out.String() != want || code != clierr.ExitUnavailable {
			t.Errorf("%q with exit code %d, want %q", &out, code, want)
		}
	}
}
