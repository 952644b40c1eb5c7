package join

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/term"
)

func TestDiagnoseNamesTheFix(t *testing.T) {
	settings := bus.SSOSettings{Groups: []bus.SSOGroup{
		{Group: "oncall", Rooms: []bus.InvitedRoom{{Room: "ops", Role: bus.Writer}}},
		{Group: "dev", Rooms: []bus.InvitedRoom{{Room: "ops", Role: bus.Reader}, {Room: "ci", Role: bus.Reader}}},
	}}
	in := func(groups ...string) inspection { return inspection{HasGroups: true, Groups: groups} }
	for _, x := range []struct {
		seen, withUserinfo inspection
		fix                string
	}{
		{seen: in("/oncall"), fix: `write "/oncall" instead of "oncall"`},
		{seen: in("CN=Dev,OU=groups"), fix: `instead of "dev"`},
		{seen: in("hr"), fix: "list one of your groups"},
		{withUserinfo: in("oncall"), fix: "set userinfo: true"},
		{seen: inspection{Claims: `{"realm_access":{"roles":[{},"oncall"]}}`}, fix: `set claim: "realm_access.roles"`},
		{seen: inspection{Claims: `{"urn:roles":{"dev":{"1":"corp"}}}`}, fix: `set claim: "urn:roles"`},
		{withUserinfo: inspection{Userinfo: `{"teams":["dev"]}`}, fix: `set claim: "teams" and userinfo: true`},
		{seen: inspection{Claims: `{"nickname":"dev"}`}, fix: "add the claim at the provider"},
		{seen: inspection{Claims: `{"hasgroups":true}`, GroupsUnreadable: true}, fix: "app roles"},
		{seen: inspection{Claims: `{"groups":7}`, GroupsUnreadable: true}, fix: "a list of names"},
	} {
		var r SSOReport
		x.seen.Handle = "ann"
		r.diagnose(settings, x.seen, x.withUserinfo)
		if len(r.Findings) != 1 || r.Findings[0].Severity != diag.Critical || !strings.Contains(r.Findings[0].Fix, x.fix) {
			t.Errorf("%+v, want the fix %q", r.Findings, x.fix)
		}
	}
	var r SSOReport
	r.diagnose(settings, in("dev", "oncall", "hr"), inspection{})
	if len(r.Rooms) != 2 || r.Rooms[1].Role != bus.Writer || len(r.Findings) != 1 || !strings.Contains(r.Findings[0].Fix, "--handle") {
		t.Errorf("good groups, and no name: %+v", r)
	}
}

func TestUserinfoWithoutHashIsAWarning(t *testing.T) {
	settings := bus.SSOSettings{Groups: []bus.SSOGroup{{Group: "oncall"}}}
	for claims, want := range map[string]int{`{}`: 1, `{"at_hash":"x"}`: 0} {
		var r SSOReport
		r.diagnose(settings, inspection{Claims: claims, Userinfo: `{}`, Handle: "ann", HasGroups: true, Groups: []string{"oncall"}}, inspection{})
		if len(r.Findings) != want || (want == 1 && r.Findings[0].Severity != diag.Warning) {
			t.Errorf("%s: %+v", claims, r.Findings)
		}
	}
}

// pastingBrowser is a stderr that answers each login URL as a user would who pastes the provider's redirect. The provider refuses
// the scope groups.
type pastingBrowser struct {
	stdin  io.Writer
	scopes []string
}

func (b *pastingBrowser) Write(line []byte) (int, error) {
	if page, err := url.Parse(strings.TrimSpace(string(line))); err == nil && page.Query().Has("code_challenge") {
		query, result := page.Query(), "code=c"
		if b.scopes = append(b.scopes, query.Get("scope")); strings.Contains(query.Get("scope"), "groups") {
			result = "error=invalid_scope"
		}
		fmt.Fprintf(b.stdin, "%s?state=%s&%s\n", query.Get("redirect_uri"), query.Get("state"), result)
	}
	return len(line), nil
}

// The scope groups is dropped after invalid_scope only if unibusctl has added it by itself.
func TestScopes(t *testing.T) {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		issuer := "http://" + r.Host
		_ = json.NewEncoder(w).Encode(map[string]any{
			"issuer": issuer, "authorization_endpoint": issuer, "token_endpoint": issuer, "scopes_supported": []string{"groups", "email"},
			"access_token": "access", "id_token": "id",
		})
	}))
	defer s.Close()
	for _, x := range []struct {
		scopes, claim string
		want          []string
		code          bus.Code
	}{
		{want: []string{"openid profile groups", "openid profile"}},
		{scopes: "openid groups", want: []string{"openid groups"}, code: bus.Unauthenticated},
		{claim: "hd", want: []string{"openid profile email"}},
	} {
		stdin, paste := io.Pipe()
		browser := &pastingBrowser{stdin: paste}
		noBrowser := func(name string) string { return map[string]string{"BROWSER": "true"}[name] }
		j := &Session{Console: &term.Console{In: stdin, Err: term.NewScreen(browser), Env: noBrowser}}
		auth := Authorization{clientConfig: bus.SSOSettings{Issuer: s.URL, Client: "unibus", Scopes: x.scopes, Claim: x.claim}.ClientConfig()}
		var err error
		if auth.provider, err = client.FindProvider(t.Context(), auth.clientConfig); err == nil {
			err = j.authorize(t.Context(), &auth, "nonce")
		}
		_ = paste.Close()
		if bus.CodeOf(err) != x.code || !slices.Equal(browser.scopes, x.want) {
			t.Errorf("asked for %q: %v; want %q", browser.scopes, err, x.want)
		}
	}
}

// Entra ID dates its tokens five minutes back.
func TestBackdatedTokensAreFound(t *testing.T) {
	now := time.Unix(1_800_000_000, 0)
	for _, c := range []struct {
		age, lasts int64
		want       string
	}{
		{300, 300, "critical: the provider dates its tokens 5m back, and lasts counts from then: nobody could sign in"},
		{300, 600, "warning: the provider dates its tokens 5m back, and lasts counts from then: access would last 5m"},
		{300, 8 * 3600, ""},
		{4, 10, ""},
		{-30, 10, ""},
	} {
		var r SSOReport
		decodeClaims(fmt.Sprintf(`{"iat":%d}`, now.Unix()-c.age), &r.Claims)
		r.checkTokenAge(bus.SSOSettings{Lasts: c.lasts}, now)
		got := ""
		for _, f := range r.Findings {
			got += fmt.Sprintf("%s: %s", f.Severity, f.Problem)
		}
		if got != c.want {
			t.Errorf("%d s old, lasts %d s: %q", c.age, c.lasts, got)
		}
	}
}
