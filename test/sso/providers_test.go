package sso

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// TestSSOProviders configures oidc-provider in the ways in which other providers differ, and puts faults in front of it.
func TestSSOProviders(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := team.Start(t, cluster.Options{Long: true})
	w.WriteAdminSeed(w.Admin)
	t.Run("groups at userinfo", func(t *testing.T) { checkUserinfo(t, w) })
	t.Run("shapes of claims", func(t *testing.T) { checkClaimShapes(t, w) })
	t.Run("faults in a refresh", func(t *testing.T) { checkRefreshFaults(t, w) })
	t.Run("HTTPS_PROXY", func(t *testing.T) { checkProviderProxy(t, w) })
}

// checkProviderProxy uses a proxy that refuses every tunnel, and an issuer that has no address without one.
func checkProviderProxy(t *testing.T, w *team.World) {
	requests := make(chan string, 10)
	proxy := httptest.NewServer(http.HandlerFunc(func(response http.ResponseWriter, r *http.Request) {
		requests <- r.Method + " " + r.Host
		response.WriteHeader(http.StatusBadGateway)
	}))
	defer proxy.Close()
	r := w.CLIEnvironment(map[string]string{"HTTPS_PROXY": proxy.URL}, nil,
		"sso", "test", writeSSOFile(t, ssoSection("https://id.invalid", "")))
	if r.Code != 3 || len(requests) != 1 || <-requests != "CONNECT id.invalid:443" {
		t.Errorf("exit %d: %s", r.Code, r.Stderr)
	}
}

// writeSSOFile writes an access file in which the group oncall opens sso-ops. section has the other lines of the section sso.
func writeSSOFile(t *testing.T, section string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "access.yaml")
	text := "rooms:\n  sso-ops: {members: {admin: owner}}\nsso:\n" + section + "  groups: {oncall: {sso-ops: writer}}\n"
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

func ssoSection(issuer, more string) string {
	return fmt.Sprintf("  issuer: %s\n  client: unibus\n%s", issuer, more)
}

// wantAdminCLI runs unibusctl as the admin, with a browser, and expects an exit code and some words. It returns stdout.
func wantAdminCLI(t *testing.T, w *team.World, code int, words string, args ...string) string {
	t.Helper()
	r := w.CLIEnvironment(map[string]string{"BROWSER": team.CurlBrowser}, nil, args...)
	if r.Code != code || !strings.Contains(r.Stdout+r.Stderr, words) {
		t.Errorf("%v: exit %d, want %d and %q:\n%s%s", args, r.Code, code, words, r.Stdout, r.Stderr)
	}
	return r.Stdout
}

func ssoUser(t *testing.T, w *team.World, handle string) record.User {
	t.Helper()
	err := w.View.Barrier(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	u, _, err := w.View.State().Find(handle)
	if err != nil {
		t.Fatal(err)
	}
	return u
}

// useUntil runs commands as the user, which refresh their access when it is due, until check succeeds.
func useUntil(t *testing.T, n *team.Newcomer, what string, check func() error) {
	t.Helper()
	cluster.WaitFor(t, time.Minute, what, func() error {
		n.World.CLIEnvironment(n.Env(team.CurlBrowser), nil, "whoami")
		return check()
	})
}

func useUntilRefreshed(t *testing.T, n *team.Newcomer, handle string) {
	t.Helper()
	before := ssoUser(t, n.World, handle).Account.SeenAt
	useUntil(t, n, "a refresh", func() error {
		if a := ssoUser(t, n.World, handle).Account; !a.SeenAt.After(before) {
			return fmt.Errorf("the account is %+v", a)
		}
		return nil
	})
}

func useUntilGroups(t *testing.T, n *team.Newcomer, handle, want string) {
	t.Helper()
	useUntil(t, n, "the groups "+want, func() error {
		if got := strings.Join(ssoUser(t, n.World, handle).Account.Groups, " "); got != want {
			return fmt.Errorf("in %q", got)
		}
		return nil
	})
}

// useDuringFault lets requests for one path of the provider meet a fault, until the user has run into it.
func useDuringFault(t *testing.T, n *team.Newcomer, c *external.OIDCProvider, fault dict) {
	t.Helper()
	fault["op"] = "fault"
	c.MustCall(t, fault, &struct{}{})
	useUntil(t, n, fmt.Sprint("a request that meets ", fault), func() error {
		var seen struct{ Hits int }
		if c.MustCall(t, dict{"op": "hits"}, &seen); seen.Hits == 0 {
			return errors.New("none yet")
		}
		return nil
	})
	c.Do(t, "fault")
}

const refreshEvery5s = "  params: prompt=consent\n  sign_in: 1h\n  lasts: 15s\n"

// checkUserinfo uses a provider whose ID tokens name only the subject, and that takes only client_secret_basic.
func checkUserinfo(t *testing.T, w *team.World) {
	c := external.NewOIDCProviderWith(t, dict{
		"userinfoOnly": true, "settings": dict{"token_endpoint_auth_method": "client_secret_basic", "client_secret": "s3cr:t+"},
	})
	c.SetNextUser(t, "1", "una", "oncall")
	const secret = "  client_secret: 's3cr:t+'\n"
	wantAdminCLI(t, w, 1, "is not configured in this cluster", "sso", "test")
	wantAdminCLI(t, w, 1, "issuer: "+c.Issuer+" ", "apply", writeSSOFile(t, ssoSection(c.Issuer+"/", "")), "--yes")
	wantAdminCLI(t, w, 1, "check issuer", "apply", writeSSOFile(t, ssoSection(c.Issuer+"/realms/typo", "")), "--yes")
	wantAdminCLI(t, w, 0, "add --yes", "apply", writeSSOFile(t, ssoSection(c.Issuer+"/", "")), "--skip-issuer-check")
	for section, words := range map[string]string{
		"  issuer: " + c.Issuer + "\n  client: typo\n":                       `rejects the client "typo"`,
		ssoSection(c.Issuer, "  redirect: http://127.0.0.1/typo\n"):          "redirect URI",
		ssoSection(c.Issuer, "  client_secret: typo\n"):                      "checks client and client_secret",
		ssoSection(c.Issuer, secret):                                         "set userinfo: true",
		ssoSection(c.Issuer, secret+"  userinfo: true\n  lasts: 1h\n"):       "params: prompt=consent",
		ssoSection(c.Issuer, secret+"  userinfo: true\n  scopes: openid\n"):  `sends no claim "groups"`,
		ssoSection(c.Issuer, secret+"  userinfo: true\n  scopes: profile\n"): "must be openid",
	} {
		wantAdminCLI(t, w, 1, words, "sso", "test", writeSSOFile(t, section))
	}
	good := secret + "  userinfo: true\n" + refreshEvery5s
	file := writeSSOFile(t, ssoSection(c.Issuer, good))
	var report struct {
		Handle    string
		Rooms     []bus.InvitedRoom
		Refreshed bool
		Claims    map[string]any
		Findings  []struct{ Problem string }
	}
	output := wantAdminCLI(t, w, 0, "nothing was changed", "sso", "test", file, "--json")
	if err := json.Unmarshal([]byte(output), &report); err != nil || report.Handle != "una" || len(report.Rooms) != 1 ||
		!report.Refreshed {
		t.Errorf("%v: %s", err, output)
	}
	wantFindings := 0
	if report.Claims["at_hash"] == nil { // it depends on the provider's release
		wantFindings = 1
	}
	if len(report.Findings) != wantFindings || (wantFindings == 1 && !strings.Contains(report.Findings[0].Problem, "no at_hash")) {
		t.Errorf("want no finding but that of a missing at_hash: %s", output)
	}
	if export := w.CLI("access", "export").Stdout; strings.Contains(export, "sso") || strings.Contains(w.CLI("user", "list").Stdout, "una") {
		t.Errorf("a refused file or a test has changed something:\n%s", export)
	}

	w.ApplyProvider(t, c.Issuer, good)
	if export := w.CLI("access", "export").Stdout; !strings.Contains(export, "userinfo: true") {
		t.Errorf("the export lacks the setting:\n%s", export)
	}
	una := w.NewNewcomer(t)
	una.Join(t, 0, "una, member")
	w.WaitInRooms(t, "una", "sso-alerts:reader sso-ops:writer")
	una.Run(t, 1, "only an admin", "sso", "test", file)

	useDuringFault(t, una, c, dict{"path": "/me", "status": http.StatusBadGateway})
	if a := ssoUser(t, w, "una").Account; a.LacksAt != nil || len(a.Groups) != 1 {
		t.Errorf("a failure of userinfo counts as a response: %+v", a)
	}
	useUntilRefreshed(t, una, "una")

	w.Kill(3)
	wantAdminCLI(t, w, 0, "was not tested", "sso", "test")
	w.StartNode(3)
	w.WaitHealthy(time.Minute)

	c.MustCall(t, dict{"op": "person", "subject": "1", "name": "una"}, &struct{}{}) // userinfo omits the claim
	useUntilGroups(t, una, "una", "")
	w.WaitInRooms(t, "una", "")
	w.ApplyProvider(t, c.Issuer, secret+"  userinfo: false\n")
}

func checkClaimShapes(t *testing.T, w *team.World) {
	c := external.NewOIDCProvider(t)
	for name, x := range map[string]struct {
		claim  string
		claims dict
	}{
		"nested": {"realm_access.roles", dict{"realm_access": dict{"roles": []string{"offline_access", "oncall"}}}},
		"mapped": {"roles", dict{"roles": dict{"oncall": dict{"2291": "corp.example"}}}},
	} {
		claims := dict{"scope": "openid profile"}
		maps.Copy(claims, x.claims)
		c.MustCall(t, dict{"op": "person", "subject": name, "name": name, "claims": claims}, &struct{}{})
		wantAdminCLI(t, w, 1, fmt.Sprintf("set claim: %q", x.claim), "sso", "test", writeSSOFile(t, ssoSection(c.Issuer, "")))
		w.ApplyProvider(t, c.Issuer, "  claim: "+x.claim+"\n")
		w.NewNewcomer(t).Join(t, 0, name+", member")
		w.WaitInRooms(t, name, "sso-alerts:reader sso-ops:writer")
	}
}

// checkRefreshFaults uses a provider that ends a session if a refresh token is presented twice. So a refresh after each fault
// shows that the client has kept the right token.
func checkRefreshFaults(t *testing.T, w *team.World) {
	c := external.NewOIDCProvider(t)
	w.ApplyProvider(t, c.Issuer, refreshEvery5s)
	c.SetNextUser(t, "1", "rita", "oncall")
	rita := w.NewNewcomer(t)
	rita.Join(t, 0, "rita, member")
	for _, fault := range []dict{{"status": 404}, {"status": 403}, {"status": 408}, {"delay": 8000}} {
		fault["path"] = "/token"
		useDuringFault(t, rita, c, fault)
		useUntilRefreshed(t, rita, "rita")
	}
	rita.Run(t, 0, "", "room", "pub", "sso-ops", "still here")
}
