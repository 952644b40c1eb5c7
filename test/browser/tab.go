package browser

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"testing"
	"time"

	"unibus.internal/test/cluster"
)

// Tab is what a test can do with a page in either browser.
type Tab struct {
	t       *testing.TB
	eval    func(expression string) (any, error)
	openTab func(url string) Tab
	close   func() error
}

// OpenTab opens an address in a tab in front of this one, with the same cache and storage.
func (tab Tab) OpenTab(url string) Tab {
	(*tab.t).Helper()
	return tab.openTab(url)
}

// Close closes the tab.
func (tab Tab) Close() {
	(*tab.t).Helper()
	if err := tab.close(); err != nil {
		(*tab.t).Fatal(err)
	}
}

// Eval returns the value of an expression, which may be a promise. It fails the test
// if the expression throws an exception.
func (tab Tab) Eval(expression string) any {
	(*tab.t).Helper()
	v, err := tab.eval(expression)
	if err != nil {
		(*tab.t).Fatal(err)
	}
	return v
}

// Wait waits until an expression is true, and returns how long that took. Like cluster.WaitFor, it gives a slow
// machine more than timeout.
func (tab Tab) Wait(timeout time.Duration, expression string) time.Duration {
	(*tab.t).Helper()
	began := time.Now()
	timeout = cluster.Patient(timeout)
	for {
		v, err := tab.eval(expression)
		if v == true {
			return time.Since(began)
		}
		if time.Since(began) > timeout {
			text, _ := tab.eval("document.body?.innerText.slice(0, 3000)")
			(*tab.t).Fatalf("after %s it is not so: %s (%v, %v)\n%v", timeout, expression, v, err, text)
		}
		<-time.After(20 * time.Millisecond)
	}
}

// WaitForText waits until the page shows a text.
func (tab Tab) WaitForText(timeout time.Duration, text string) time.Duration {
	(*tab.t).Helper()
	quoted, _ := json.Marshal(text)
	return tab.Wait(timeout, fmt.Sprintf("!!document.body?.innerText.includes(%s)", quoted))
}

// newHome returns a directory for all that a browser writes.
func newHome(t testing.TB) string {
	t.Helper()
	home, err := os.MkdirTemp("", "browser-*") // a short path, because it holds Unix sockets
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { // its child processes write for another moment
		ctx, cancel := context.WithTimeout(context.WithoutCancel(t.Context()), 10*time.Second)
		defer cancel()
		_ = cluster.Poll(ctx, func(context.Context) error { return os.RemoveAll(home) })
	})
	return home
}

// launch starts a browser, which ends with the test, together with its child processes.
func launch(t testing.TB, cmd *exec.Cmd, home string) {
	t.Helper()
	cmd.Env = append(cmd.Env, "PATH="+os.Getenv("PATH"), "HOME="+home, "TMPDIR="+home)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	runtime.LockOSThread() // the signal comes when this thread ends
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		_ = cmd.Wait()
	})
}
