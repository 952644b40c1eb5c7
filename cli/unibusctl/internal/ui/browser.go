package ui

import (
	"context"
	"errors"
	"html/template"
	"os"
	"os/exec"
	"runtime"
	"time"

	"unibus.internal/cli/unibusctl/internal/procgroup"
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

	if err := showLink(ctx, opener, link); err != nil {
		s.console.Infof("cannot open a browser automatically: %v", err)
	}
}

// showLink writes a page that redirects to link, and passes it to the opener command. It deletes the page when the link
// expires, ctx is canceled or the opener fails.
func showLink(ctx context.Context, opener []string, link string) error {
	// Use a visible file in the home directory, because a browser installed as a snap can see neither /tmp nor hidden
	// files.
	home, err := os.UserHomeDir()
	if err != nil {
		return err
	}
	page, err := os.CreateTemp(home, "unibus-*.html") // with mode 0600
	if err != nil {
		return err
	}
	defer os.Remove(page.Name()) //nolint:errcheck // the link in it has expired
	if err := errors.Join(redirectPage.Execute(page, link), page.Close()); err != nil {
		return err
	}

	browser := exec.CommandContext(context.WithoutCancel(ctx), opener[0], append(opener[1:], page.Name())...)
	procgroup.Detach(browser) // Ctrl-C must not reach the browser, which may be showing other pages too
	if err := browser.Start(); err != nil {
		return err
	}

	// The browser may read the page long after the opener has exited, so only a failure ends the wait.
	failed := make(chan error, 1)
	go func() {
		if err := browser.Wait(); err != nil {
			failed <- err
		}
	}()
	select {
	case err := <-failed:
		return err
	case <-time.After(loginLinkTTL):
		return nil
	case <-ctx.Done():
		return nil
	}
}
