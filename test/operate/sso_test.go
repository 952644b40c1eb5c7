package operate

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"unibus.internal/bus/admin"
	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
)

// oidcProvider runs oidc-provider. Its login page signs everybody in as the user of the last setNextUser call.
type oidcProvider struct {
	*external.Script
	issuer  string
	options dict
}

func newOIDCProvider(t *testing.T) *oidcProvider { return newOIDCProviderWith(t, dict{}) }

// newOIDCProviderWith starts a provider with further options of start in provider.mjs.
func newOIDCProviderWith(t *testing.T, options dict) *oidcProvider {
	options["op"], options["client"] = "start", "unibus"
	c := &oidcProvider{Script: external.NewScript(t, "testdata/company/provider.mjs"), options: options}
	c.start(t)
	return c
}

func (p *oidcProvider) start(t *testing.T) {
	t.Helper()
	var made struct{ Issuer string }
	p.MustCall(t, p.options, &made)
	p.issuer = made.Issuer
}

func (p *oidcProvider) do(t *testing.T, op string) {
	t.Helper()
	p.MustCall(t, dict{"op": op}, &struct{}{})
}

// setNextUser names who signs in next, and in which groups they are from now on.
func (p *oidcProvider) setNextUser(t *testing.T, subject, name string, groups ...string) {
	t.Helper()
	p.MustCall(t, dict{"op": "person", "subject": subject, "name": name, "groups": append([]string{}, groups...)}, &struct{}{})
}

func (p *oidcProvider) disable(t *testing.T, subject string) {
	t.Helper()
	p.MustCall(t, dict{"op": "disable", "subject": subject}, &struct{}{})
}

// curl is a browser for pages without forms.
const curl = "curl -sLb /dev/null -o /dev/null"

// newcomer is a new user with an empty home directory, who knows only the public join command.
type newcomer struct {
	w    *world
	home string
	line []string
}

func (w *world) newcomer(t *testing.T) *newcomer {
	t.Helper()
	r := w.CLI("invite", "create", "--json") // its command has the fingerprint of the CA
	var made struct{ Join string }
	if err := json.Unmarshal([]byte(r.Stdout), &made); err != nil || r.Code != 0 {
		t.Fatalf("exit %d: %s%s (%v)", r.Code, r.Stdout, r.Stderr, err)
	}
	words := strings.Fields(made.Join)
	return &newcomer{w, t.TempDir(), append([]string{"join", words[2]}, words[4:]...)}
}

func (n *newcomer) env(browser string) map[string]string {
	bare := map[string]string{"HOME": n.home, "XDG_CONFIG_HOME": filepath.Join(n.home, ".config"), "BROWSER": browser}
	for k := range n.w.CLIEnv("") {
		bare[k] = ""
	}
	return bare
}

// run runs unibusctl, and expects that exit code and these words.
func (n *newcomer) run(t *testing.T, code int, words string, args ...string) string {
	t.Helper()
	r := n.w.CLIEnvironment(n.env(curl), nil, args...)
	if r.Code != code || !strings.Contains(r.Stdout+r.Stderr, words) {
		t.Fatalf("%v: exit %d, want %d and %q:\n%s%s", args, r.Code, code, words, r.Stdout, r.Stderr)
	}
	return r.Stdout + r.Stderr
}

func (n *newcomer) join(t *testing.T, code int, words string, args ...string) string {
	t.Helper()
	return n.run(t, code, words, append(n.line[:len(n.line):len(n.line)], args...)...)
}

// applyProvider applies an access file with this provider. The group oncall opens sso-ops and
// sso-alerts, and dev only sso-ops.
func (w *world) applyProvider(t *testing.T, issuer, more string) {
	t.Helper()
	w.applySSO(t, fmt.Sprintf("  issuer: %s\n  client: unibus\n%s  groups:\n    oncall: {sso-ops: writer, sso-alerts: reader}\n    dev: {sso-ops: reader}\n",
		issuer, more))
}

func (w *world) applySSO(t *testing.T, section string) {
	t.Helper()
	file := filepath.Join(t.TempDir(), "access.yaml")
	if err := os.WriteFile(file,
		[]byte("rooms:\n  sso-ops: {members: {admin: owner}}\n  sso-alerts: {durable: true, members: {admin: owner}}\nsso:\n"+section),
		0o600); err != nil {
		t.Fatal(err)
	}
	if r := w.CLI("apply", file, "--yes"); r.Code != 0 {
		t.Fatalf("apply: exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
	if r := w.CLI("apply", file, "--check"); r.Code != 0 {
		t.Fatalf("apply again: exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
}

// waitInRooms waits until a user is in exactly these rooms.
func (w *world) waitInRooms(t *testing.T, handle, want string) {
	t.Helper()
	cluster.WaitFor(t, 20*time.Second, handle+" in "+want, func() error {
		u, _, err := w.View.State().Find(handle)
		if err != nil {
			return err
		}
		a, err := w.View.Access(u.Key)
		if err != nil {
			return err
		}
		var rooms []string
		for _, g := range a.Rooms {
			rooms = append(rooms, string(g.Room)+":"+string(g.Role))
		}
		if got := strings.Join(rooms, " "); got != want {
			return fmt.Errorf("in %q", got)
		}
		return nil
	})
}

// waitSSONotice waits until the nodes have posted this text in the room sso-alerts.
func (w *world) waitSSONotice(t *testing.T, text string) {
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
func checkSSO(t *testing.T, w *world) {
	w.WriteAdminSeed(w.Admin)
	c := newOIDCProvider(t)
	ann := w.newcomer(t)
	ann.join(t, 1, "nobody signs in with a company account here")
	w.applyProvider(t, c.issuer, "  params: prompt=consent\n  sign_in: 1h\n  lasts: 10s\n")

	c.setNextUser(t, "1", "Ann.Berg", "oncall")
	began := time.Now()
	ann.join(t, 0, "ann-berg, member, who is now connected to n")
	ann.run(t, 0, "", "room", "pub", "sso-ops", "hi")
	t.Logf("from one line to a message in a room: %s", time.Since(began).Round(time.Millisecond))
	w.waitInRooms(t, "ann-berg", "sso-alerts:reader sso-ops:writer")
	if r := w.CLI("user", "list"); !strings.Contains(r.Stdout, "oncall") {
		t.Errorf("user list says nothing of her account:\n%s", r.Stdout)
	}

	t.Run("prolonged by itself", func(t *testing.T) { // at the next refresh she has left a group
		c.setNextUser(t, "1", "Ann.Berg", "dev")
		cluster.WaitFor(t, 20*time.Second, "a room less", func() error {
			ann.run(t, 0, "", "whoami")
			if u, _, _ := w.View.State().Find("ann-berg"); slices.Contains(u.Account.Groups, "oncall") {
				return fmt.Errorf("in %v", u.Account.Groups)
			}
			return nil
		})
		w.waitInRooms(t, "ann-berg", "sso-ops:reader")
	})
	if cluster.Full {
		t.Run("until the end", func(t *testing.T) { checkRefresh(t, w, c, ann) })
		t.Run("an outage", func(t *testing.T) { checkProviderOutage(t, w, c, ann) })
	}
	t.Run("refused", func(t *testing.T) {
		eve := w.newcomer(t)
		c.setNextUser(t, "2", "eve", "hr")
		eve.join(t, 1, `your account is in no group that may use unibus: it is in ["hr"]`)
		c.setNextUser(t, "2", "ann-berg", "dev")
		eve.join(t, 1, "handle ann-berg is taken")
		eve.join(t, 0, "ann-b, member", "--handle", "ann-b")
		w.waitInRooms(t, "ann-b", "sso-ops:reader")
		if r := w.CLI("user", "suspend", "ann-b"); r.Code != 0 {
			t.Fatalf("suspend: %s", r.Stderr)
		}
		eve.run(t, 1, "ann-b is suspended", "join")
	})
	t.Run("a new laptop", func(t *testing.T) {
		bob, laptop := w.newcomer(t), w.newcomer(t)
		c.setNextUser(t, "3", "boris", "oncall")
		bob.join(t, 0, "boris, member")
		laptop.join(t, 1, "boris has a key on another machine")
		live := w.CLICommand(nil, "room", "sub", "sso-ops", "--count", "1", "--topic", "unibus.>")
		received, err := live.StdoutPipe()
		if err = cmp.Or(err, live.Start()); err != nil {
			t.Fatal(err)
		}
		w.waitForSubscriber(t, "sso-ops")
		laptop.join(t, 0, "who is now connected", "--replace")
		w.waitInRooms(t, "boris", "sso-alerts:reader sso-ops:writer")
		bob.run(t, 1, "", "whoami")
		w.waitSSONotice(t, "a sign-in with the company account of boris has replaced their key")
		if output, _ := io.ReadAll(received); live.Wait() != nil || !strings.Contains(string(output), " unibus unibus.key-replaced.") {
			t.Errorf("a room that stores nothing heard %q", output)
		}
		if r := w.CLI("room", "add", "sso-alerts", "boris", "--role", "owner"); r.Code != 0 {
			t.Fatalf("an owner: %s", r.Stderr)
		}
		laptop.run(t, 0, "", "hook", "create", "sso-alerts", "--name", "disks") // nobody refreshes his access now
		w.waitSSONotice(t, "the access of boris has ended, who knows the secret of the hook disks: unibusctl hook renew sso-alerts disks")
		laptop.run(t, 0, "", "join")

		end := time.Now().Add(time.Minute) // a refresh must not extend this
		for _, args := range [][]string{{"--expires", end.UTC().Format(time.RFC3339)}, {"--no-account", "--expires", "never"}} {
			if r := w.CLI(append([]string{"user", "set", "boris"}, args...)...); r.Code != 0 {
				t.Fatalf("%v: %s", args, r.Stderr)
			}
			u, _, _ := w.In(t).CurrentView().State().Find("boris")
			if ordinary := args[0] == "--no-account"; ordinary != (u.Account == nil) ||
				ordinary != (u.ExpiresAt == nil) || (!ordinary && u.ExpiresAt.After(end)) {
				t.Errorf("%v: %+v until %v", args, u.Account, u.ExpiresAt)
			}
		}
		laptop.run(t, 0, "", "room", "pub", "sso-ops", "still here")
	})
	t.Run("by an address", func(t *testing.T) { checkPastedRedirect(t, w, c) })
	t.Run("nobody any more", func(t *testing.T) {
		w.applySSO(t, "  issuer: none\n")
		w.newcomer(t).join(t, 1, "nobody signs in with a company account here")
	})
	t.Run("the provider moves", func(t *testing.T) { checkProviderChange(t, w, c) })
}

// checkRefresh checks that access is refreshed without user input, also for a program and for four
// concurrent processes, until the provider stops issuing tokens.
func checkRefresh(t *testing.T, w *world, c *oidcProvider, ann *newcomer) {
	env := ann.env("")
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

	c.disable(t, "1")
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
	ann.run(t, 1, "unibusctl join", "whoami")
	c.setNextUser(t, "1", "Ann.Berg", "oncall")
	ann.run(t, 0, "who is now connected", "join")
	w.waitInRooms(t, "ann-berg", "sso-alerts:reader sso-ops:writer")
	cluster.WaitFor(t, 20*time.Second, "the same connection", func() error {
		if is := conn.Status(); is != sdk.Connected {
			return fmt.Errorf("she is %s", is)
		}
		return nil
	})
}

// checkProviderOutage gives the provider new keys, without a time in which both are valid, and lets it be down
// for longer than a renewal may wait.
func checkProviderOutage(t *testing.T, w *world, c *oidcProvider, ann *newcomer) {
	w.applyProvider(t, c.issuer, "  params: prompt=consent\n  sign_in: 1h\n  lasts: 30s\n")
	ann.run(t, 0, "", "join")
	c.do(t, "stop")
	cluster.Hold(t, 12*time.Second, "access without the provider", func() error {
		ann.run(t, 0, "", "whoami")
		return nil
	})
	ann.run(t, 3, "cannot be used", "join")
	c.start(t)
	u, _, _ := w.View.State().Find("ann-berg")
	cluster.WaitFor(t, 30*time.Second, "a renewal with the new keys", func() error {
		ann.run(t, 0, "", "whoami")
		if now, _, _ := w.View.State().Find("ann-berg"); !now.ExpiresAt.After(*u.ExpiresAt) {
			return fmt.Errorf("access ends at %s", now.ExpiresAt)
		}
		return nil
	})
}

var pageAddress = regexp.MustCompile(`http://\S+/auth\?\S+`)

// checkPastedRedirect signs in from a machine without a browser: the person opens the page elsewhere, and
// pastes the address at which that browser ends.
func checkPastedRedirect(t *testing.T, w *world, c *oidcProvider) {
	c.setNextUser(t, "4", "dora", "oncall")
	n := w.newcomer(t)
	cmd := w.CLICommand(n.env("true"), n.line...)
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
