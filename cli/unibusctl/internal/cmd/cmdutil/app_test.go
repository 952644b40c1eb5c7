package cmdutil

import (
	"bytes"
	"strings"

	"unibus.internal/cli/unibusctl/internal/term"
)

// testApp is cmdtest.NewApp, which this package cannot import.
func testApp() (a *App, out, errw *bytes.Buffer) {
	out, errw = new(bytes.Buffer), new(bytes.Buffer)
	return &App{
		In: strings.NewReader(""), Out: term.NewScreen(out), Err: term.NewScreen(errw), Env: func(string) string { return "" },
	}, out, errw
}
