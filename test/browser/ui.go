package browser

import (
	"fmt"
	"os/exec"
	"sync"
	"syscall"
	"testing"
	"time"

	"unibus.internal/test/cluster"
)

// Desk and Phone are the sizes of a wide and a narrow screen.
var Desk, Phone = Viewport{Width: 1400, Height: 800}, Viewport{Width: 380, Height: 740}

// UIProcess is a run of unibusctl ui.
type UIProcess struct {
	*exec.Cmd
	Link   string
	Output cluster.Buffer // in the terminal
	Stop   func()
}

// ServeUI runs unibusctl ui with an identity, at most until the test ends.
func ServeUI(t testing.TB, c *cluster.Cluster, seed string, options ...string) *UIProcess {
	t.Helper()
	s := &UIProcess{Cmd: c.CLICommand(map[string]string{"UNIBUS_IDENTITY": seed}, append([]string{"ui", "--no-open"}, options...)...)}
	s.Stderr = &s.Output
	s.Cancel = func() error { return s.Process.Signal(syscall.SIGINT) }
	out, err := s.StdoutPipe()
	if err == nil {
		err = s.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	s.Stop = sync.OnceFunc(func() {
		_ = s.Cancel()
		_ = s.Wait()
	})
	t.Cleanup(s.Stop)
	if _, err := fmt.Fscanln(out, &s.Link); err != nil {
		t.Fatalf("%v: %s", err, &s.Output)
	}
	return s
}

// Open opens the link in a browser until the test ends, and waits for the handle of the user.
func (p *UIProcess) Open(t testing.TB, b *Browser, handle string) *Page {
	t.Helper()
	page := b.Open(p.Link, Desk)
	t.Cleanup(func() { b.T = t; page.Close() })
	page.WaitForText(10*time.Second, handle)
	if page.Eval("location.href") == p.Link {
		t.Error("the secret is still in the address")
	}
	return page
}

// Navigate goes to a place in the web UI, such as "people/ann".
func Navigate(p *Page, place string) { p.Eval(fmt.Sprintf("location.hash = %q", "#/"+place)) }
