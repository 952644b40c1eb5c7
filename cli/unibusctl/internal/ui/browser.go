package ui

import (
	"context"
	"fmt"
	"html/template"
	"os"
	"os/exec"
	"runtime"
	"time"

	"unibus.internal/cli/unibusctl/internal/term"
)

// redirectPage redirects the browser to the login link.
var redirectPage = template.Must(template.New("").Parse(`<!doctype html><meta charset="utf-8"><meta name="referrer" content="no-referrer">` +
	`<meta http-equiv="refresh" content="0;url={{.}}"><title>unibus</title><a href="{{.}}">unibus</a>`))

// openBrowser opens the login link in the user's browser. It passes the link in a file that only the user can read,
// because process arguments are visible to everyone. It deletes the file and returns when the link expires or ctx is
// canceled.
func (s *server) openBrowser(ctx context.Context, link string) {
	opener := map[string][]string{"darwin": {"open"}, "windows": {"rundll32", "url.dll,FileProtocolHandler"}}[runtime.GOOS]
	if opener == nil {
		if s.console.Getenv("DISPLAY") == "" && s.console.Getenv("WAYLAND_DISPLAY") == "" {
			return // there is no display
		}
		opener = []string{"xdg-open"}
	}

	// Use a visible file in the home directory, because a browser installed as a snap can see neither /tmp nor hidden
	// files.
	home, err := os.UserHomeDir()
	var f *os.File
	if err == nil {
		f, err = os.CreateTemp(home, "unibus-*.html") // with mode 0600
	}
	if err != nil {
		s.console.Infof("cannot open a browser automatically: %v", err)
		return
	}
	defer os.Remove(f.Name()) //nolint:errcheck // the link in it has expired
	if err = redirectPage.Execute(f, link); err == nil {
		err = f.Close()
	}

	exited := make(chan error, 1)
	if err == nil {
		browser := exec.CommandContext(context.WithoutCancel(ctx), opener[0], append(opener[1:], f.Name())...)
		// Ctrl-C must not reach the browser, which may be showing other pages too.
		term.SetProcessGroup(browser)
		if err = browser.Start(); err == nil {
			go func() { exited <- browser.Wait() }()
		}
	}

	// Keep the file until the link expires, unless there is an error.
	for expired := time.After(loginLinkTTL); err == nil; {
		select {
		case err = <-exited: // nil if the opener succeeded, and the loop then keeps waiting
		case <-expired:
			return
		case <-ctx.Done():
			return
		}
	}
	s.console.Infof("cannot open a browser automatically: %s", term.OneLine(fmt.Sprint(err)))
}
