package browser

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"unibus.internal/test/cluster"
)

// firefoxPrefs disables Firefox's background network traffic. The handling of *.localhost, caches and workers
// keeps its defaults.
const firefoxPrefs = `user_pref("marionette.port", %d);
user_pref("network.dns.disabled", true);
user_pref("network.trr.mode", 5);
user_pref("network.proxy.type", 0);
user_pref("network.captive-portal-service.enabled", false);
user_pref("network.connectivity-service.enabled", false);
user_pref("services.settings.server", "data:,#remote-settings-dummy/v1");
user_pref("app.update.disabledForTesting", true);
user_pref("app.normandy.enabled", false);
user_pref("extensions.update.enabled", false);
user_pref("media.gmp-manager.updateEnabled", false);
user_pref("dom.push.connection.enabled", false);
user_pref("datareporting.policy.dataSubmissionEnabled", false);
user_pref("datareporting.healthreport.uploadEnabled", false);
user_pref("toolkit.telemetry.enabled", false);
`

// firefox is a Marionette client. Each message is JSON, prefixed with its length and a colon.
type firefox struct {
	t    testing.TB
	conn net.Conn
	in   *bufio.Reader
}

// Firefox starts a Firefox without a window, which ends with the test, and returns its first
// tab. It skips the test if Firefox is not installed. The tabs are not safe for concurrent use.
func Firefox(t *testing.T) Tab {
	t.Helper()
	program, err := exec.LookPath("firefox-esr")
	if err != nil {
		t.Skip("there is no firefox-esr (Debian: apt-get install firefox-esr)")
	}
	home := newHome(t)
	port := cluster.FreePort(t)
	if err := os.WriteFile(filepath.Join(home, "user.js"), fmt.Appendf(nil, firefoxPrefs, port), 0o600); err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(context.WithoutCancel(t.Context()), program, "--headless", "--marionette", "--no-remote",
		"--profile", home, "about:blank")
	cmd.Env = []string{"MOZ_CRASHREPORTER_DISABLE=1", "MOZ_DISABLE_NONLOCAL_CONNECTIONS=1"}
	launch(t, cmd, home)
	f := &firefox{t: t}
	cluster.WaitReady(t, time.Minute, "Firefox", func() (err error) {
		f.conn, err = new(net.Dialer).DialContext(t.Context(), "tcp", cluster.Loopback(port))
		return err
	})
	t.Cleanup(func() { _ = f.conn.Close() })
	f.in = bufio.NewReader(f.conn)
	if err := f.read(new(any)); err != nil { // its greeting
		t.Fatal(err)
	}
	var first struct{ Value string }
	f.mustCall("NewSession", map[string]any{}, nil)
	f.mustCall("GetWindowHandle", map[string]any{}, &first)
	return f.tab(first.Value)
}

func (f *firefox) tab(handle string) Tab {
	// in sends a command to this tab.
	in := func(command string, params map[string]any, into any) error {
		if err := f.call("SwitchToWindow", map[string]any{"handle": handle, "focus": false}, nil); err != nil {
			return err
		}
		return f.call(command, params, into)
	}
	return Tab{
		t: &f.t,
		eval: func(expression string) (any, error) {
			var out struct{ Value any }
			err := in("ExecuteScript", map[string]any{"script": "return (" + expression + ")", "args": []any{}}, &out)
			return out.Value, err
		},
		openTab: func(url string) Tab {
			var made struct{ Handle string }
			if err := in("NewWindow", map[string]any{"type": "tab", "focus": true}, &made); err != nil {
				f.t.Fatal(err)
			}
			f.mustCall("SwitchToWindow", map[string]any{"handle": made.Handle}, nil)
			f.mustCall("Navigate", map[string]any{"url": url}, nil)
			return f.tab(made.Handle)
		},
		close: func() error { return in("CloseWindow", map[string]any{}, nil) },
	}
}

func (f *firefox) mustCall(command string, params map[string]any, into any) {
	f.t.Helper()
	if err := f.call(command, params, into); err != nil {
		f.t.Fatal(err)
	}
}

func (f *firefox) call(command string, params map[string]any, into any) error {
	var fault struct{ Error, Message string }
	data, err := json.Marshal([]any{0, 1, "WebDriver:" + command, params})
	if err == nil {
		_, err = fmt.Fprintf(f.conn, "%d:%s", len(data), data)
	}
	if err == nil {
		err = f.read(&[]any{nil, nil, &fault, into})
	}
	switch {
	case err != nil:
		return fmt.Errorf("%s: %w", command, err)
	case fault.Error != "":
		return fmt.Errorf("%s: %s: %s", command, fault.Error, fault.Message)
	}
	return nil
}

func (f *firefox) read(into any) error {
	_ = f.conn.SetReadDeadline(time.Now().Add(time.Minute))
	var size int
	if _, err := fmt.Fscanf(f.in, "%d:", &size); err != nil {
		return err
	}
	data := make([]byte, size)
	if _, err := io.ReadFull(f.in, data); err != nil {
		return err
	}
	return json.Unmarshal(data, into)
}
