package sso

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/browser"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
	"unibus.internal/test/wire"
)

// TestSSO signs users in through a real Gitea. It checks which tokens are accepted, and that a
// removed user stays removed during many concurrent sign-ins. TestContext has a short version with
// another provider.
func TestSSO(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	f := newGitea(t)
	w := team.Start(t, cluster.Options{Long: true, Accounts: []string{"shop"}})
	w.WriteAdminSeed(w.Admin)
	c := &giteaSuite{World: w, gitea: f}
	c.applyProvider(t, "")
	for _, s := range []struct {
		name string
		test func(*testing.T)
	}{
		{"in Chromium", c.checkChromiumLogin},
		{"out of a group", c.checkGroupChange},
		{"an application account", c.checkGroupAccount},
		{"a group of auditors", c.checkGroupAuditors},
		{"what proves nothing", c.checkBadTokens},
		{"a disabled account", c.checkDisabledAccount},
		{"amid sign-ins", c.checkRaces},
		{"new keys", c.checkKeyRotation},
		{"an outage", c.checkOutage},
		{"a backup", c.checkBackup},
	} {
		t.Run(s.name, s.test)
	}
}

// giteaSuite is a cluster whose identity provider is Gitea.
type giteaSuite struct {
	*team.World
	gitea   *gitea
	program string // OAuth client for which captureLogin gets tokens; empty means unibus
}

const giteaScopes = "openid profile groups read:misc"

func (g *giteaSuite) applyProvider(t *testing.T, more string) {
	t.Helper()
	g.ApplySSO(t, fmt.Sprintf("  issuer: %s\n  client: %s\n  scopes: %s\n%s  groups:\n    company:oncall: {sso-ops: writer, sso-alerts: reader}\n    company:dev: {sso-ops: reader}\n",
		g.gitea.url, g.gitea.client, giteaScopes, more))
}

// pendingLogin is unibusctl while it waits for somebody to sign in.
type pendingLogin struct {
	page string
	in   io.Writer              // takes a pasted address
	end  func() (string, error) // waits for the command
}

var giteaLoginURL = regexp.MustCompile(`http://\S+/login/oauth/authorize\?\S+`)

// startJoin starts unibusctl join, and returns when it has printed the address of the page.
func startJoin(t *testing.T, n *team.Newcomer, args ...string) pendingLogin {
	t.Helper()
	cmd := n.World.CLICommand(n.Env("true"), args...)
	output, err := cmd.StderrPipe()
	if err != nil {
		t.Fatal(err)
	}
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	var out strings.Builder
	cmd.Stdout = &out
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	var text strings.Builder
	s := pendingLogin{in: in}
	for buffer := make([]byte, 4<<10); s.page == ""; {
		n, err := output.Read(buffer)
		text.Write(buffer[:n])
		if s.page = giteaLoginURL.FindString(text.String()); err != nil && s.page == "" {
			t.Fatalf("no address: %s", text.String())
		}
	}
	var rest sync.WaitGroup
	rest.Go(func() { _, _ = io.Copy(&text, output) })
	s.end = func() (string, error) {
		rest.Wait()
		err := cmd.Wait()
		return out.String() + text.String(), err
	}
	return s
}

// join lets a user of Gitea join.
func (g *giteaSuite) join(t *testing.T, name string, args ...string) *team.Newcomer {
	t.Helper()
	n := g.NewNewcomer(t)
	s := startJoin(t, n, append(n.Line, args...)...)
	g.completeLogin(t, s, name)
	if out, err := s.end(); err != nil || !strings.Contains(out, "who is now connected") {
		t.Fatalf("%s: %v: %s", name, err, out)
	}
	return n
}

// completeLogin signs a person in at the page, and lets their browser come back.
func (g *giteaSuite) completeLogin(t *testing.T, s pendingLogin, name string) {
	t.Helper()
	back, err := g.gitea.signIn(t.Context(), s.page, name)
	if err == nil {
		_, _, err = cluster.Get(t.Context(), back)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// checkChromiumLogin begins with an empty home, and ends with a message in a room.
func (g *giteaSuite) checkChromiumLogin(t *testing.T) {
	g.gitea.createUser(t, "ann", "oncall")
	b := browser.Start(t)
	n := g.NewNewcomer(t)
	began := time.Now()
	s := startJoin(t, n, n.Line...)
	p := b.Open(s.page, browser.Viewport{Width: 1000, Height: 800})
	p.Wait(20*time.Second, "!!document.querySelector('#user_name')")
	p.Click("#user_name")
	p.Type("ann")
	p.Click("#password")
	p.Type(giteaPassword)
	p.Press("Enter")
	p.Wait(20*time.Second, "!!document.querySelector('#authorize-app')")
	p.Click("#authorize-app")
	p.WaitForText(20*time.Second, "You can close this page")
	if out, err := s.end(); err != nil || !strings.Contains(out, "ann, member, who is now connected") {
		t.Fatalf("%v: %s", err, out)
	}
	n.Run(t, 0, "", "room", "pub", "sso-ops", "hi")
	if took := time.Since(began); took > time.Minute {
		t.Errorf("from the line to a message: %s", took)
	} else {
		t.Logf("from the line to a message: %s", took.Round(time.Millisecond))
	}
	g.WaitInRooms(t, "ann", "sso-alerts:reader sso-ops:writer")
	page := browser.ServeUI(t, g.Cluster, g.Admin.SeedFile(t)).Open(t, b, g.Admin.Name)
	browser.Navigate(page, "people")
	page.WaitForText(10*time.Second, "\tcompany:oncall\t") // a cell of the table, rather than an option of the filter
	browser.Navigate(page, "people/ann")
	page.WaitForText(10*time.Second, "signed in")
	// Gitea's own scripts log an error when they start slowly.
	isFromGitea := func(fault string) bool { return strings.Contains(fault, g.gitea.url+"/assets/") }
	if faults := slices.DeleteFunc(b.PageErrors(), isFromGitea); len(faults) > 0 {
		t.Errorf("the page: %v", faults)
	}
}

// checkGroupChange checks that a lost group takes its room, and nothing else.
func (g *giteaSuite) checkGroupChange(t *testing.T) {
	g.gitea.createUser(t, "rosa", "oncall")
	n := g.join(t, "rosa")
	g.WaitInRooms(t, "rosa", "sso-alerts:reader sso-ops:writer")
	if r := g.CLI("room", "create", "sso-own"); r.Code != 0 {
		t.Fatal(r.Stderr)
	}
	if r := g.CLI("room", "add", "sso-own", "rosa", "--role", "reader"); r.Code != 0 {
		t.Fatal(r.Stderr)
	}
	g.gitea.setTeams(t, "rosa", "dev")
	cluster.WaitReady(t, 20*time.Second, "a token of another second", func() error { // of two that are equally old, the first counts
		s := startJoin(t, n, "join")
		g.completeLogin(t, s, "rosa")
		if out, err := s.end(); err != nil {
			return fmt.Errorf("%w: %s", err, out)
		}
		if u, _, _ := g.View.State().Find("rosa"); !slices.Equal(u.Account.Groups, []string{"company:dev"}) {
			return fmt.Errorf("in %v", u.Account.Groups)
		}
		return nil
	})
	g.WaitInRooms(t, "rosa", "sso-ops:reader sso-own:reader")
}

// checkGroupAccount checks that a group gives an application account, that an older access file leaves it alone, and that its
// people's connections and tokens end when the group loses it.
func (g *giteaSuite) checkGroupAccount(t *testing.T) {
	setGroups := func(groups string) {
		t.Helper()
		file := g.MustRun(t, "access", "export").Stdout
		file, _, _ = strings.Cut(strings.Replace(file, "version: 2", "version: 3", 1), "\naccounts:")
		file += "\naccounts: {shop: {groups: {" + groups + "}}}\n"
		team.MustSucceed(t, g.CLIEnvironment(nil, strings.NewReader(file), "apply", "-", "--yes"))
	}
	setGroups(`"company:oncall": full`)
	g.applyProvider(t, "")
	g.gitea.createUser(t, "olga", "oncall")
	secret := regexp.MustCompile(`ubt_\w+`).FindString(g.join(t, "olga").Run(t, 0, "", "token", "create", "--account", "shop"))
	login := func() (*wire.Conn, error) {
		conn, err := g.DialRaw(1, 10*time.Second)
		if err != nil {
			return nil, err
		}
		t.Cleanup(conn.Close)
		return conn, conn.Connect(map[string]any{"auth_token": secret})
	}
	conn, err := login()
	if err != nil {
		t.Fatal(err)
	}
	setGroups("")
	team.WantClosed(t, conn)
	setGroups(`"company:oncall": full`)
	if _, err := login(); !errors.Is(err, wire.ErrDenied) {
		t.Errorf("the token works again when the group has the account back: %v", err)
	}
	setGroups("")
}

// checkGroupAuditors gives a group the role auditor, and takes it back. Nobody has to sign in again for either.
func (g *giteaSuite) checkGroupAuditors(t *testing.T) {
	setAuditors := func(groups string) {
		t.Helper()
		file := strings.Replace(g.MustRun(t, "access", "export").Stdout, "version: 2", "version: 3", 1)
		file = regexp.MustCompile(`(?m)^  auditors:\n( +- .*\n)+`).ReplaceAllString(file, "")
		file = strings.Replace(file, "\nsso:\n", "\nsso:\n  auditors: ["+groups+"]\n", 1)
		team.MustSucceed(t, g.CLIEnvironment(nil, strings.NewReader(file), "apply", "-", "--yes"))
	}
	g.gitea.createUser(t, "audrey", "dev")
	audrey := g.join(t, "audrey")
	audrey.Run(t, 1, "only an admin", "user", "list")
	setAuditors(`"company:dev"`)
	g.applyProvider(t, "") // a file of version 1 keeps them
	audrey.Run(t, 0, "auditor", "user", "list")
	audrey.Run(t, 1, "only an admin", "user", "suspend", "audrey", "--yes")
	if r := g.CLI("user", "set", "audrey", "--role", "member", "--yes"); r.Code == 0 || !strings.Contains(r.Stderr, "company:dev") {
		t.Errorf("a role that would change nothing: %+v", r)
	}
	setAuditors("")
	audrey.Run(t, 1, "only an admin", "user", "list")
}

// capturedLogin is a sign-in of which the test has the token.
type capturedLogin struct {
	*team.Person
	api    *sdk.Client
	offer  bus.SSOClientConfig
	tokens sdk.Tokens
	from   sdk.Provider
}

// accessToken returns what Gitea gives to programs that act for a person there.
func (l capturedLogin) accessToken(t *testing.T) string {
	t.Helper()
	r, err := http.PostForm(l.from.TokenURL, url.Values{"grant_type": {"refresh_token"}, "refresh_token": {l.tokens.Refresh}, "client_id": {l.offer.ClientID}})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Body.Close() //nolint:errcheck // it was read
	var out struct {
		Access string `json:"access_token"`
	}
	if err := json.NewDecoder(r.Body).Decode(&out); err != nil || out.Access == "" {
		t.Fatalf("no access token: %v", err)
	}
	return out.Access
}

func (g *giteaSuite) captureLogin(ctx context.Context, t *testing.T, p *team.Person, name string) (v capturedLogin, err error) {
	v.Person = p
	v.api, err = sdk.New(sdk.Config{URLs: strings.Split(g.URLs(g.APIURL), ","), CAFile: g.CA(), Identity: p.Identity(t)})
	if err != nil {
		return v, err
	}
	if v.offer, err = v.api.SSOOffer(ctx); err != nil {
		return v, err
	}
	if g.program != "" {
		v.offer.ClientID = g.program
	}
	if v.from, err = sdk.FindProvider(ctx, v.offer); err != nil {
		return v, err
	}
	const verifier, challenge = "dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk", "E9Melhoa2OwvFrEMTJguCHaoeK1t8URWbuGJSstw-cM" // RFC 7636, appendix B
	back := "http://127.0.0.1:9/"
	page := v.from.PageURL + "?" + url.Values{
		"client_id": {v.offer.ClientID}, "response_type": {"code"}, "redirect_uri": {back}, "scope": {v.from.Scopes}, "state": {"s"},
		"nonce": {protocol.SSONonce(p.Key(), v.offer.Challenge)}, "code_challenge": {challenge}, "code_challenge_method": {"S256"},
	}.Encode()
	ended, err := g.gitea.signIn(ctx, page, name)
	if err != nil {
		return v, err
	}
	u, err := url.Parse(ended)
	if err != nil {
		return v, err
	}
	v.tokens, err = v.from.Exchange(ctx,
		url.Values{"grant_type": {"authorization_code"}, "code": {u.Query().Get("code")}, "redirect_uri": {back}, "code_verifier": {verifier}})
	return v, err
}

func (l capturedLogin) send(ctx context.Context, edit func(in *bus.SignIn)) error {
	in := bus.SignIn{IDToken: l.tokens.ID, Challenge: l.offer.Challenge}
	if edit != nil {
		edit(&in)
	}
	_, err := l.api.SignIn(ctx, in)
	return err
}

// checkBadTokens sends tokens of Gitea that must let nobody in.
func (g *giteaSuite) checkBadTokens(t *testing.T) {
	g.gitea.createUser(t, "max", "oncall")
	thief := team.NewPerson(t, "thief")
	max, err := g.captureLogin(t.Context(), t, team.NewPerson(t, "max"), "max")
	if err != nil {
		t.Fatal(err)
	}
	var wiki struct {
		ClientID string `json:"client_id"`
	}
	g.gitea.api(t, http.MethodPost, "/user/applications/oauth2",
		dict{"name": "wiki", "redirect_uris": []string{"http://127.0.0.1/"}, "confidential_client": false}, &wiki)
	g.program = wiki.ClientID
	elsewhere, err := g.captureLogin(t.Context(), t, max.Person, "max")
	g.program = ""
	if err != nil {
		t.Fatal(err)
	}
	access := max.accessToken(t)
	part := strings.Split(max.tokens.ID, ".")
	claims, err := base64.RawURLEncoding.DecodeString(part[1])
	if err != nil {
		t.Fatal(err)
	}
	none := base64.RawURLEncoding.EncodeToString([]byte(`{"alg":"none"}`))
	changed := base64.RawURLEncoding.EncodeToString([]byte(strings.Replace(string(claims), `"max"`, `"ann"`, 1)))
	stolen := max
	stolen.Person = thief
	if stolen.api, err = sdk.New(sdk.Config{URLs: strings.Split(g.URLs(g.APIURL), ","), CAFile: g.CA(), Identity: thief.Identity(t)}); err != nil {
		t.Fatal(err)
	}
	for name, x := range map[string]struct {
		by   capturedLogin
		edit func(in *bus.SignIn)
		code bus.Code
	}{
		"another key":             {stolen, nil, bus.Unauthenticated},
		"another key, refreshed":  {stolen, func(in *bus.SignIn) { in.Challenge = "" }, bus.Forbidden},
		"without a challenge":     {max, func(in *bus.SignIn) { in.Challenge = "" }, bus.Forbidden},
		"another program":         {elsewhere, nil, bus.Unauthenticated},
		"an access token":         {max, func(in *bus.SignIn) { in.IDToken = access }, bus.Unauthenticated},
		"changed claims":          {max, func(in *bus.SignIn) { in.IDToken = part[0] + "." + changed + "." + part[2] }, bus.Unauthenticated},
		"no signature":            {max, func(in *bus.SignIn) { in.IDToken = none + "." + part[1] + "." }, bus.Unauthenticated},
		"a challenge of its own":  {max, func(in *bus.SignIn) { in.Challenge = "1798093226.AAAA" }, bus.Unauthenticated},
		"a refresh token instead": {max, func(in *bus.SignIn) { in.IDToken = max.tokens.Refresh }, bus.Unauthenticated},
	} {
		if err := x.by.send(t.Context(), x.edit); bus.CodeOf(err) != x.code {
			t.Errorf("%s: %v, not %s", name, err, x.code)
		}
	}
	for _, p := range []*team.Person{thief, max.Person} {
		if _, _, known := g.View.State().User(p.Key()); known {
			t.Errorf("%s is a user", p.Name)
		}
	}
	if err := max.send(t.Context(), nil); err != nil {
		t.Errorf("the token itself: %v", err)
	}
}

// checkDisabledAccount checks that access ends on time. Gitea gives new tokens for the refresh token of a
// disabled account, so only the last sign-in counts.
func (g *giteaSuite) checkDisabledAccount(t *testing.T) {
	g.gitea.createUser(t, "lea", "oncall")
	g.applyProvider(t, "  sign_in: 25s\n  lasts: 10s\n")
	defer g.applyProvider(t, "")
	v, err := g.captureLogin(t.Context(), t, team.NewPerson(t, "lea"), "lea")
	if err == nil {
		err = v.send(t.Context(), nil)
	}
	if err != nil {
		t.Fatal(err)
	}
	began := time.Now()
	g.gitea.disable(t, "lea")
	refreshed := 0
	cluster.WaitFor(t, 40*time.Second, "the end of a disabled account", func() error {
		again, err := v.from.Exchange(t.Context(), url.Values{"grant_type": {"refresh_token"}, "refresh_token": {v.tokens.Refresh}})
		if err == nil {
			v.tokens = again
			if v.send(t.Context(), func(in *bus.SignIn) { in.Challenge = "" }) == nil {
				refreshed++
			}
		}
		if u, _, _ := g.View.State().User(v.Key()); u.ActiveAt(time.Now()) {
			return fmt.Errorf("access lasts until %s, refreshed %d times, %w", u.ExpiresAt, refreshed, errors.Join(err))
		}
		return nil
	})
	if took := time.Since(began); refreshed == 0 || took > 27*time.Second {
		t.Errorf("out after %s, refreshed %d times", took, refreshed)
	}
}

// checkRaces revokes users, and takes a group out of the record, while they sign in on three nodes.
func (g *giteaSuite) checkRaces(t *testing.T) {
	const people = 6
	visits := make([]capturedLogin, people)
	for i := range visits {
		name := fmt.Sprintf("crowd%d", i)
		g.gitea.createUser(t, name, "oncall")
		v, err := g.captureLogin(t.Context(), t, team.NewPerson(t, name), name)
		if err == nil {
			err = v.send(t.Context(), nil)
		}
		if err != nil {
			t.Fatal(err)
		}
		visits[i] = v
	}
	ctx, stop := context.WithCancel(t.Context())
	var all sync.WaitGroup
	var let atomic.Int64
	for _, v := range visits {
		for range 2 {
			all.Go(func() {
				for ctx.Err() == nil {
					if v.send(ctx, nil) == nil {
						let.Add(1)
					}
				}
			})
		}
	}
	if r := g.CLI("user", "revoke", "crowd0", "--yes"); r.Code != 0 {
		t.Errorf("revoke: %s", r.Stderr)
	}
	g.ApplySSO(t, fmt.Sprintf("  issuer: %s\n  client: %s\n  scopes: %s\n  groups:\n    company:oncall: {sso-alerts: reader}\n",
		g.gitea.url, g.gitea.client, giteaScopes))
	check := func() error {
		now := g.View.State()
		for i, v := range visits {
			u, _, _ := now.User(v.Key())
			a, _ := now.Access(v.Key())
			if i == 0 && u.Status != bus.Revoked {
				return fmt.Errorf("crowd0 is %s after their revoke", u.Status)
			}
			if i > 0 && (len(a.Rooms) != 1 || a.Rooms[0].Room != "sso-alerts") {
				return fmt.Errorf("%s is in %v", u.Handle, a.Rooms)
			}
		}
		return nil
	}
	if err := g.View.Barrier(t.Context()); err != nil {
		t.Fatal(err)
	}
	cluster.Hold(t, 2*time.Second, "who is out stays out", check)
	stop()
	all.Wait()
	if t.Logf("%d sign-ins", let.Load()); let.Load() < people {
		t.Error("nobody has signed in meanwhile")
	}
	g.applyProvider(t, "")
	g.WaitInRooms(t, "crowd1", "sso-alerts:reader sso-ops:writer")
}

// checkKeyRotation replaces the key of Gitea at once, without a time in which both are valid.
func (g *giteaSuite) checkKeyRotation(t *testing.T) {
	g.gitea.createUser(t, "kim", "dev")
	g.gitea.stop()
	if err := os.Remove(filepath.Join(g.gitea.dir, "data/jwt/private.pem")); err != nil {
		t.Fatal(err)
	}
	g.gitea.start(t)
	n := g.NewNewcomer(t)
	s := startJoin(t, n, n.Line...)
	back, err := g.gitea.signIn(t.Context(), s.page, "kim") // a browser on another machine
	if err != nil {
		t.Fatal(err)
	}
	_, _ = io.WriteString(s.in, back+"\n")
	if out, err := s.end(); err != nil || !strings.Contains(out, "who is now connected") {
		t.Fatalf("by a pasted address: %v: %s", err, out)
	}
	g.WaitInRooms(t, "kim", "sso-ops:reader")
}

// checkOutage restarts all nodes while nobody can ask the provider.
func (g *giteaSuite) checkOutage(t *testing.T) {
	g.gitea.createUser(t, "ole", "oncall")
	n := g.join(t, "ole")
	g.gitea.stop()
	defer g.gitea.start(t)
	for _, i := range g.Nodes() {
		g.Kill(i)
	}
	for _, i := range g.Nodes() {
		g.StartNode(i)
	}
	g.WaitHealthy(time.Minute)
	n.Run(t, 0, "", "room", "pub", "sso-ops", "still here")
	n.Run(t, 3, "cannot be used", "join")
}

// checkBackup restores everything into a temporary server.
func (g *giteaSuite) checkBackup(t *testing.T) {
	dir := t.TempDir()
	file, key := filepath.Join(dir, "unibus.backup"), filepath.Join(dir, "backup.key")
	for _, args := range [][]string{{"backup", "key", "--out", key}, {"--direct", "backup", "create", "--out", file, "--recipients-file", key + ".pub"}} {
		if r := g.CLI(args...); r.Code != 0 {
			t.Fatalf("%v: exit %d: %s", args, r.Code, r.Stderr)
		}
	}
	r := g.CLI("backup", "drill", file, "--age-identity", key, "--nats-server", filepath.Join(g.Bin, "nats-server"), "--json")
	if r.Code != 0 || strings.Contains(r.Stdout, `"unreadable": 1`) {
		t.Errorf("exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
	if r := g.CLI("access", "export"); r.Code != 0 || !strings.Contains(r.Stdout, "company:oncall") || strings.Contains(r.Stdout, "kim") {
		t.Errorf("export: exit %d: %s%s", r.Code, r.Stdout, r.Stderr)
	}
}
