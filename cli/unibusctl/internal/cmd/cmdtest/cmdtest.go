package cmdtest

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/term"
)

// NewApp returns an App with empty input and no environment variables, and the buffers that capture its stdout and
// stderr.
func NewApp() (a *cmdutil.App, stdout, stderr *bytes.Buffer) {
	stdout, stderr = new(bytes.Buffer), new(bytes.Buffer)
	return &cmdutil.App{
		In: strings.NewReader(""), Out: term.NewScreen(stdout), Err: term.NewScreen(stderr),
		Env: func(string) string { return "" },
	}, stdout, stderr
}

// CheckWidth fails the test if any line of screen is wider than 80 columns. what identifies the screen in the error.
func CheckWidth(t *testing.T, what, screen string) {
	t.Helper()
	for line := range strings.SplitSeq(screen, "\n") {
		if utf8.RuneCountInString(line) > 80 {
			t.Errorf("%s: wider than 80 columns: %s", what, line)
		}
	}
}

// NewTerminalApp returns an App whose stdout and stderr go to one 80-column terminal, and whose clock is fixed at Now.
func NewTerminalApp() (a *cmdutil.App, screen *bytes.Buffer) {
	a, screen, _ = NewApp()
	a.Out = term.NewTerminalScreen(screen, 80)
	a.Err = term.NewTerminalScreen(screen, 80)
	a.Clock = func() time.Time { return Now }
	return a, screen
}

// CheckScreens runs each function in screens on an 80-column terminal, and compares its output and exit code with a
// golden file in testdata/terminal, which is named after the map key. UNIBUS_UPDATE=1 regenerates the files.
func CheckScreens(t *testing.T, screens map[string]func(a *cmdutil.App) error) {
	t.Helper()
	for name, show := range screens {
		t.Run(name, func(t *testing.T) {
			a, screen := NewTerminalApp()
			code := a.ReportError(show(a))
			CheckWidth(t, name, screen.String())
			got := fmt.Sprintf("%s[exit code %d]\n", screen, code)

			words := strings.FieldsFunc(name, func(r rune) bool { return strings.ContainsRune(" ,-", r) })
			file := filepath.Join("testdata", "terminal", strings.Join(words, "_")+".golden")
			if os.Getenv("UNIBUS_UPDATE") != "" {
				if err := os.WriteFile(file, []byte(got), 0o600); err != nil {
					t.Fatal(err)
				}
			}

			if want, err := os.ReadFile(file); err != nil || got != string(want) {
				t.Errorf("got\n%s\nwant\n%s\n%v; if the change is intended: UNIBUS_UPDATE=1 go test -run TestTerminalScreens", got, want,
					err)
			}
		})
	}
}
