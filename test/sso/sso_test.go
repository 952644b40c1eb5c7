package sso

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	sdk "unibus.internal/bus/client"
	"unibus.internal/internal/control/admin"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
)

// waitSSONotice waits until the nodes have posted this text in the room sso-alerts.
func waitSSONotice(t *testing.T, w *team.World, text string) {
	t.Helper()
	cluster.WaitFor(t, 40*time.Second, "the room is told", func() error {
		r := w.CLI("room", "history", "sso-alerts")
		if n := strings.Count(r.Stdout, text); n != 1 || !strings.Contains(r.Stdout, " unibus unibus.") {
			return fmt.Errorf("%d times: %s%s", n, r.Stdout, r.Stderr)
		}
		return nil
	})
}

// checkSSO is the short SSO test: one provider, one join command, and the automatic refresh afterwards.
func checkSSO(t *testing.T, w *team.World) {
	w.WriteAdminSeed(w.Admin)
	c := external.NewOIDCProvider(t)
	ann := w.NewNewcomer(t)
	ann.Join(t, 1, "single sign-on is not configured")
	w.ApplyProvider(t, c.Issuer, "  params: prompt=consent\n  sign_in: 1h\n  lasts: 10s\n")

	c.SetNextUser(t, "1", "Ann.Berg", "oncall")
	began := time.Now()
	ann.Join(t, 0, "ann-berg, member, who is now connected to n")
	ann.Run(t, 0, "", "room", "pub", "sso-ops", "hi")
	t.Logf("from one line to a message in a room: %s", time.Since(began).Round(time.Millisecond))
	w.WaitInRooms(t, "ann-berg", "sso-alerts:reader sso-ops:writer")
	if r := w.CLI("user", "list"); !strings.Contains(r.Stdout, "oncall") {
		t.Errorf("user list says nothing of her account:\n%s", r.Stdout)
	}

	t.Run("prolonged by itself", func(t *testing.T) { // at the next refresh she has left a group
		c.SetNextUser(t, "1", "Ann.Berg", "dev")
		cluster.WaitFor(t, 20*time.Second, "a room less", func() error {
			ann.Run(t, 0, "", "whoami")
			if u, _, _ := w.View.State().Find("ann-berg"); slices.Contains(u.Account.Groups, "oncall") {
				return fmt.Errorf("in %v", u.Account.Groups)
			}
			return nil
		})
		w.WaitInRooms(t, "ann-berg", "sso-ops:reader")
	})
	if cluster.Full {
		t.Run("until the end", func(t *testing.T) { checkRefresh(t, w, c, ann) })
		t.Run("an outage", func(t *testing.T) { checkProviderOutage(t, w, c, ann) })
	}
	t.Run("refused", func(t *testing.T) {
		eve := w.NewNewcomer(t)
		c.SetNextUser(t, "2", "eve", "hr")
		eve.Join(t, 1, `your account is in no group that may use unibus: it is in ["hr"]`)
		c.SetNextUser(t, "2", "ann-berg", "dev")
		eve.Join(t, 1, "handle ann-berg is taken")
		eve.Join(t, 0, "ann-b, member", "--handle", "ann-b")
		w.WaitInRooms(t, "ann-b", "sso-ops:reader")
		if r := w.CLI("user", "suspend", "ann-b"); r.Code != 0 {
			t.Fatalf("suspend: %s", r.Stderr)
		}
		eve.Run(t, 1, "ann-b is suspended", "join")
	})
	t.Run("a new laptop", func(t *testing.T) {
		bob, laptop := w.NewNewcomer(t), w.NewNewcomer(t)
		c.SetNextUser(t, "3", "boris", "oncall")
		bob.Join(t, 0, "boris, member")
		laptop.Join(t, 1, "boris has a key on another machine")
		live := w.CLICommand(nil, "room", "sub", "sso-ops", "--count", "1", "--topic", "unibus.>")
		received, err := live.StdoutPipe()
		if err = cmp.Or(err, live.Start()); err != nil {
			t.Fatal(err)
		}
		waitForSubscriber(t, w, "sso-ops")
		laptop.Join(t, 0, "who is now connected", "--replace")
		w.WaitInRooms(t, "boris", "sso-alerts:reader sso-ops:writer")
		bob.Run(t, 1, "", "whoami")
		waitSSONotice(t, w, "a sign-in with the company account of boris has replaced their key")
		if output, _ := io.ReadAll(received); live.Wait() != nil || !strings.Contains(string(output), " unibus unibus.key-replaced.") {
			t.Errorf("a room that stores nothing heard %q", output)
		}
		if r := w.CLI("room", "add", "sso-alerts", "boris", "--role", "owner", "--expires", "never"); r.Code != 0 {
			t.Fatalf("an owner: %s", r.Stderr)
		}
		laptop.Run(t, 0, "", "hook", "create", "sso-alerts", "--name", "disks") // nobody refreshes his access now
		waitSSONotice(t, w, "the access of boris has ended, who knows the secret of the hook disks: unibusctl hook renew sso-alerts disks")
		laptop.Run(t, 0, "", "join")

		end := time.Now().Add(time.Minute) // a refresh must not extend this
		for _, args := range [][]string{{"--expires", end.UTC().Format(time.RFC3339)}, {"--no-sso", "--expires", "never"}} {
			if r := w.CLI(append([]string{"user", "set", "boris"}, args...)...); r.Code != 0 {
				t.Fatalf("%v: %s", args, r.Stderr)
			}
			u, _, _ := w.In(t).CurrentView().State().Find("boris")
			if ordinary := args[0] == "--no-sso"; ordinary != (u.Account == nil) ||
				ordinary != (u.ExpiresAt == nil) || (!ordinary && u.ExpiresAt.After(end)) {
				t.Errorf("%v: %+v until %v", args, u.Account, u.ExpiresAt)
			}
		}
		laptop.Run(t, 0, "", "room", "pub", "sso-ops", "still here")
	})
	t.Run("by an address", func(t *testing.T) { checkPastedRedirect(t, w, c) })
	t.Run("nobody any more", func(t *testing.T) {
		w.ApplySSO(t, "  issuer: none\n")
		w.NewNewcomer(t).Join(t, 1, "single sign-on is not configured")
	})
	t.Run("the provider moves", func(t *testing.T) { checkProviderChange(t, w, c) })
}

// checkRefresh checks that access is refreshed without user input, also for a program and for four
// concurrent processes, until the provider stops issuing tokens.
func checkRefresh(t *testing.T, w *team.World, c *external.OIDCProvider, ann *team.Newcomer) {
	env := ann.Env("")
	cfg, err := sdk.Environment(func(name string) string { return env[name] })
	if err != nil {
		t.Fatal(err)
	}
	defer cfg.API.Close()
	conn, err := sdk.Dial(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	end := func() time.Time { u, _, _ := w.View.State().User(conn.Key()); return *u.ExpiresAt }
	first := end()
	cluster.WaitFor(t, 20*time.Second, "an end that moves twice", func() error {
		if now := end(); now.Sub(first) < 6*time.Second {
			return fmt.Errorf("access ends at %s", now)
		}
		return nil
	})

	var all sync.WaitGroup
	for range 4 {
		all.Go(func() {
			cmd := w.CLICommand(env, "whoami")
			if out, err := cmd.CombinedOutput(); err != nil {
				t.Errorf("one of four: %v: %s", err, out)
			}
		})
	}
	all.Wait()

	c.Disable(t, "1")
	cluster.WaitFor(t, 30*time.Second, "the end of a disabled account", func() error {
		if u, _, _ := w.View.State().User(conn.Key()); u.ActiveAt(time.Now()) {
			return fmt.Errorf("access lasts until %s", u.ExpiresAt)
		}
		return nil
	})
	cluster.WaitFor(t, 10*time.Second, "a refused connection", func() error {
		if is := conn.Status(); is == sdk.Connected {
			return fmt.Errorf("she is %s", is)
		}
		return nil
	})
	ann.Run(t, 1, "unibusctl join", "whoami")
	c.SetNextUser(t, "1", "Ann.Berg", "oncall")
	ann.Run(t, 0, "who is now connected", "join")
	w.WaitInRooms(t, "ann-berg", "sso-alerts:reader sso-ops:writer")
	cluster.WaitFor(t, 20*time.Second, "the same connection", func() error {
		if is := conn.Status(); is != sdk.Connected {
			return fmt.Errorf("she is %s", is)
		}
		return nil
	})
}

// checkProviderOutage gives the provider new keys, without a time in which both are valid, and lets it be down
// for longer than a renewal may wait.
func checkProviderOutage(t *testing.T, w *team.World, c *external.OIDCProvider, ann *team.Newcomer) {
	w.ApplyProvider(t, c.Issuer, "  params: prompt=consent\n  sign_in: 1h\n  lasts: 30s\n")
	ann.Run(t, 0, "", "join")
	c.Do(t, "stop")
	cluster.Hold(t, 12*time.Second, "access without the provider", func() error {
		ann.Run(t, 0, "", "whoami")
		return nil
	})
	ann.Run(t, 3, "cannot be used", "join")
	c.Start(t)
	u, _, _ := w.View.State().Find("ann-berg")
	cluster.WaitFor(t, 30*time.Second, "a renewal with the new keys", func() error {
		ann.Run(t, 0, "", "whoami")
		if now, _, _ := w.View.State().Find("ann-berg"); !now.ExpiresAt.After(*u.ExpiresAt) {
			return fmt.Errorf("access ends at %s", now.ExpiresAt)
		}
		return nil
	})
}

var pageAddress = regexp.MustCompile(`http://\S+/auth\?\S+`)

// checkPastedRedirect signs in from a machine without a browser: the person opens the page elsewhere, and
// pastes the address at which that browser ends.
func checkPastedRedirect(t *testing.T, w *team.World, c *external.OIDCProvider) {
	c.SetNextUser(t, "4", "dora", "oncall")
	n := w.NewNewcomer(t)
	cmd := w.CLICommand(n.Env("true"), n.Line...)
	in, err1 := cmd.StdinPipe()
	output, err2 := cmd.StderrPipe()
	if err1 != nil || err2 != nil {
		t.Fatal(err1, err2)
	}
	var out strings.Builder
	cmd.Stdout = &out
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	var text strings.Builder
	page := ""
	for buffer := make([]byte, 4<<10); page == ""; {
		n, err := output.Read(buffer)
		text.Write(buffer[:n])
		if page = pageAddress.FindString(text.String()); err != nil && page == "" {
			t.Fatalf("no address: %s", text.String())
		}
	}
	go func() { _, _ = io.Copy(io.Discard, output) }()
	ended := loginElsewhere(t.Context(), t, page)
	_, _ = io.WriteString(in, "nonsense\n"+ended+"\n")
	if err := cmd.Wait(); err != nil || !strings.Contains(out.String(), "dora, member, who is now connected") {
		t.Errorf("%v: %s", err, out.String())
	}
}

// loginElsewhere opens a page with a browser on another machine, and returns the address that this
// browser cannot open.
func loginElsewhere(ctx context.Context, t *testing.T, page string) string {
	t.Helper()
	jar, err := cookiejar.New(nil)
	if err != nil {
		t.Fatal(err)
	}
	client := &http.Client{Jar: jar, CheckRedirect: func(r *http.Request, _ []*http.Request) error {
		if r.URL.Query().Get("code") != "" {
			return http.ErrUseLastResponse
		}
		return nil
	}}
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, page, nil)
	if err != nil {
		t.Fatal(err)
	}
	answer, err := client.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer answer.Body.Close() //nolint:errcheck // only its header counts
	return answer.Header.Get("Location")
}

var _ admin.Accounts = (*sdk.Client)(nil)
