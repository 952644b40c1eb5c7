package operate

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
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// TestSSOProviders configures oidc-provider in the ways in which other providers differ, and puts faults in front of it.
func TestSSOProviders(t *testing.T) {
	tier.Long(t, tier.Area("sso"))
	t.Parallel()
	w := newWorld(t, cluster.Options{Long: true, Lease: cluster.ShortLease})
	w.WriteAdminSeed(w.Admin)
	t.Run("groups at userinfo", func(t *testing.T) { checkUserinfo(t, w) })
	t.Run("shapes of claims", func(t *testing.T) { checkClaimShapes(t, w) })
	t.Run("faults in a refresh", func(t *testing.T) { checkRefreshFaults(t, w) })
	t.Run("HTTPS_PROXY", func(t *testing.T) { checkProviderProxy(t, w) })
}

// checkProviderProxy uses a proxy that refuses every tunnel, and an issuer that has no address without one.
func checkProviderProxy(t *testing.T, w *world) {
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
func (w *world) wantAdminCLI(t *testing.T, code int, words string, args ...string) string {
	t.Helper()
	r := w.CLIEnvironment(map[string]string{"BROWSER": curl}, nil, args...)
	if r.Code != code || !strings.Contains(r.Stdout+r.Stderr, words) {
		t.Errorf("%v: exit %d, want %d and %q:\n%s%s", args, r.Code, code, words, r.Stdout, r.Stderr)
	}
	return r.Stdout
}

func (w *world) ssoUser(t *testing.T, handle string) bus.User {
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
func (n *newcomer) useUntil(t *testing.T, what string, check func() error) {
	t.Helper()
	cluster.WaitFor(t, time.Minute, what, func() error {
		n.w.CLIEnvironment(n.env(curl), nil, "whoami")
		return check()
	})
}

func (n *newcomer) useUntilRefreshed(t *testing.T, handle string) {
	t.Helper()
	before := n.w.ssoUser(t, handle).Account.SeenAt
	n.useUntil(t, "a refresh", func() error {
		if a := n.w.ssoUser(t, handle).Account; !a.SeenAt.After(before) {
			return fmt.Errorf("the account is %+v", a)
		}
		return nil
	})
}

func (n *newcomer) useUntilGroups(t *testing.T, handle, want string) {
	t.Helper()
	n.useUntil(t, "the groups "+want, func() error {
		if got := strings.Join(n.w.ssoUser(t, handle).Account.Groups, " "); got != want {
			return fmt.Errorf("in %q", got)
		}
		return nil
	})
}

// useDuringFault lets requests for one path of the provider meet a fault, until the user has run into it.
func (n *newcomer) useDuringFault(t *testing.T, c *oidcProvider, fault dict) {
	t.Helper()
	fault["op"] = "fault"
	c.MustCall(t, fault, &struct{}{})
	n.useUntil(t, fmt.Sprint("a request that meets ", fault), func() error {
		var seen struct{ Hits int }
		if c.MustCall(t, dict{"op": "hits"}, &seen); seen.Hits == 0 {
			return errors.New("none yet")
		}
		return nil
	})
	c.do(t, "fault")
}

const refreshEvery5s = "  params: prompt=consent\n  sign_in: 1h\n  lasts: 15s\n"

// checkUserinfo uses a provider whose ID tokens name only the subject, and that takes only client_secret_basic.
func checkUserinfo(t *testing.T, w *world) {
	c := newOIDCProviderWith(t, dict{
		"userinfoOnly": true, "settings": dict{"token_endpoint_auth_method": "client_secret_basic", "client_secret": "s3cr:t+"},
	})
	c.setNextUser(t, "1", "una", "oncall")
	const secret = "  client_secret: 's3cr:t+'\n"
	w.wantAdminCLI(t, 1, "is not configured in this cluster", "sso", "test")
	w.wantAdminCLI(t, 1, "issuer: "+c.issuer+" ", "apply", writeSSOFile(t, ssoSection(c.issuer+"/", "")), "--yes")
	w.wantAdminCLI(t, 1, "check issuer", "apply", writeSSOFile(t, ssoSection(c.issuer+"/realms/typo", "")), "--yes")
	w.wantAdminCLI(t, 0, "add --yes", "apply", writeSSOFile(t, ssoSection(c.issuer+"/", "")), "--skip-issuer-check")
	for section, words := range map[string]string{
		"  issuer: " + c.issuer + "\n  client: typo\n":                       `rejects the client "typo"`,
		ssoSection(c.issuer, "  redirect: http://127.0.0.1/typo\n"):          "redirect URI",
		ssoSection(c.issuer, "  client_secret: typo\n"):                      "checks client and client_secret",
		ssoSection(c.issuer, secret):                                         "set userinfo: true",
		ssoSection(c.issuer, secret+"  userinfo: true\n  lasts: 1h\n"):       "params: prompt=consent",
		ssoSection(c.issuer, secret+"  userinfo: true\n  scopes: openid\n"):  `sends no claim "groups"`,
		ssoSection(c.issuer, secret+"  userinfo: true\n  scopes: profile\n"): "must be openid",
	} {
		w.wantAdminCLI(t, 1, words, "sso", "test", writeSSOFile(t, section))
	}
	good := secret + "  userinfo: true\n" + refreshEvery5s
	file := writeSSOFile(t, ssoSection(c.issuer, good))
	var report struct {
		Handle    string
		Rooms     []bus.InvitedRoom
		Refreshed bool
		Claims    map[string]any
		Findings  []struct{ Problem string }
	}
	output := w.wantAdminCLI(t, 0, "nothing was changed", "sso", "test", file, "--json")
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

	w.applyProvider(t, c.issuer, good)
	if export := w.CLI("access", "export").Stdout; !strings.Contains(export, "userinfo: true") {
		t.Errorf("the export lacks the setting:\n%s", export)
	}
	una := w.newcomer(t)
	una.join(t, 0, "una, member")
	w.waitInRooms(t, "una", "sso-alerts:reader sso-ops:writer")
	una.run(t, 1, "only an admin", "sso", "test", file)

	una.useDuringFault(t, c, dict{"path": "/me", "status": http.StatusBadGateway})
	if a := w.ssoUser(t, "una").Account; a.LacksAt != nil || len(a.Groups) != 1 {
		t.Errorf("a failure of userinfo counts as a response: %+v", a)
	}
	una.useUntilRefreshed(t, "una")

	w.Kill(3)
	w.wantAdminCLI(t, 0, "was not tested", "sso", "test")
	w.StartNode(3)
	w.WaitHealthy(time.Minute)

	c.MustCall(t, dict{"op": "person", "subject": "1", "name": "una"}, &struct{}{}) // userinfo omits the claim
	una.useUntilGroups(t, "una", "")
	w.waitInRooms(t, "una", "")
	w.applyProvider(t, c.issuer, secret+"  userinfo: false\n")
}

func checkClaimShapes(t *testing.T, w *world) {
	c := newOIDCProvider(t)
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
		w.wantAdminCLI(t, 1, fmt.Sprintf("set claim: %q", x.claim), "sso", "test", writeSSOFile(t, ssoSection(c.issuer, "")))
		w.applyProvider(t, c.issuer, "  claim: "+x.claim+"\n")
		w.newcomer(t).join(t, 0, name+", member")
		w.waitInRooms(t, name, "sso-alerts:reader sso-ops:writer")
	}
}

// checkRefreshFaults uses a provider that ends a session if a refresh token is presented twice. So a refresh after each fault
// shows that the client has kept the right token.
func checkRefreshFaults(t *testing.T, w *world) {
	c := newOIDCProvider(t)
	w.applyProvider(t, c.issuer, refreshEvery5s)
	c.setNextUser(t, "1", "rita", "oncall")
	rita := w.newcomer(t)
	rita.join(t, 0, "rita, member")
	for _, fault := range []dict{{"status": 404}, {"status": 403}, {"status": 408}, {"delay": 8000}} {
		fault["path"] = "/token"
		rita.useDuringFault(t, c, fault)
		rita.useUntilRefreshed(t, "rita")
	}
	rita.run(t, 0, "", "room", "pub", "sso-ops", "still here")
}
