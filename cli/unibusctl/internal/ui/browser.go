package ui

import (
	"context"
	"fmt"
	"html/template"
	"os"
	"os/exec"
	"runtime"
	"time"

	"unibus.internal/cli/unibusctl/internal/procgroup"
	"unibus.internal/internal/wording"
)

// redirectPage redirects the browser to the login link.
var redirectPage = template.Must(template.New("").Parse(`<!doctype html><meta charset="utf-8"><meta name="referrer" content="no-referrer">` +
	`<meta http-equiv="refresh" content="0;url={{.}}"><title>unibus</title><a href="{{.}}">unibus</a>`))

// openBrowser opens the login link in the user's browser. The link is a secret, and process arguments are visible to
// everyone. So it writes a private HTML file that redirects to the link, and opens that.
//
// It blocks until the link expires or ctx is canceled, and then deletes the file. On failure, it prints a message and
// returns early.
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

	// Start the opener in the background.
	openerExited := make(chan error, 1)
	if err == nil {
		browser := exec.CommandContext(context.WithoutCancel(ctx), opener[0], append(opener[1:], f.Name())...)
		// Ctrl-C must not reach the browser, which may be showing other pages too.
		procgroup.Detach(browser)
		if err = browser.Start(); err == nil {
			go func() { openerExited <- browser.Wait() }()
		}
	}

	// The browser may read the file long after the opener has exited. So a successful exit doesn't end the wait: err
	// stays nil, and the loop goes round again. Only an error leaves the loop, or skips it.
	for expired := time.After(loginLinkTTL); err == nil; {
		select {
		case err = <-openerExited:
		case <-expired:
			return
		case <-ctx.Done():
			return
		}
	}

	// Writing the file, starting the opener or the opener itself has failed.
	s.console.Infof("cannot open a browser automatically: %s", wording.OneLine(fmt.Sprint(err)))
}
