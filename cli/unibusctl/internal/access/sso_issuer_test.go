package access

import (
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
)

// apply refuses a new issuer at which nobody could sign in, and only warns if the provider is away.
func TestCheckIssuer(t *testing.T) {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch issuer := "http://" + r.Host + "/app/"; r.URL.Path {
		case "/app/.well-known/openid-configuration":
			_ = json.NewEncoder(w).Encode(map[string]string{"issuer": issuer, "authorization_endpoint": issuer, "token_endpoint": issuer})
		case "/away/.well-known/openid-configuration":
			w.WriteHeader(http.StatusBadGateway)
		default:
			http.NotFound(w, r)
		}
	}))
	defer s.Close()
	for _, x := range []struct{ issuer, stored, hint, warning string }{
		{issuer: s.URL + "/app/"},
		{issuer: s.URL + "/app", hint: "issuer: " + s.URL + "/app/"},
		{issuer: s.URL + "/typo", hint: "check issuer"},
		{issuer: s.URL + "/typo", stored: s.URL + "/typo"}, // a provider that is in use never blocks other changes
		{issuer: s.URL + "/away", warning: "was not checked"},
		{issuer: "https://id.example.org", warning: "example address"},
	} {
		var stderr strings.Builder
		r := applier{Console: &term.Console{Err: term.NewScreen(&stderr)}, file: File{SSO: &SSO{Issuer: x.issuer, Client: "unibus"}}}
		err := r.checkIssuer(t.Context(), bus.SSOSettings{Issuer: x.stored})
		refusal := new(bus.Error)
		if errors.As(err, &refusal) != (x.hint != "") || !strings.Contains(refusal.Hint, x.hint) ||
			!strings.Contains(stderr.String(), x.warning) || (x.warning == "" && stderr.Len() > 0) {
			t.Errorf("%s: %v, hint %q, stderr %q", x.issuer, err, refusal.Hint, stderr.String())
		}
	}
}

// A file of version 1 was written without knowledge of userinfo, and leaves it alone.
func TestSSOSettingsOfAFile(t *testing.T) {
	have := bus.SSOSettings{Issuer: "https://id.example.org", Client: "unibus", Userinfo: new(true)}
	const section = "sso:\n  issuer: https://id.example.org\n  client: unibus\n"
	settings := func(text string) (bus.SSOSettings, error) {
		f, err := Parse(strings.NewReader(text))
		if err != nil {
			t.Fatal(err)
		}
		return f.SSOSettings(have)
	}
	for text, want := range map[string]bool{
		section: true, "version: 2\n" + section: false, section + "  userinfo: false\n": false,
		"version: 2\n" + section + "  userinfo: true\n": true, strings.Replace(section, "unibus", "other", 1): false,
	} {
		if got, err := settings(text); err != nil || got.UsesUserinfo() != want {
			t.Errorf("%s: %+v, %v", text, got, err)
		}
	}
	if _, err := settings(section + "  scopes: openid,groups\n"); bus.CodeOf(err) != bus.Invalid {
		t.Errorf("scopes with commas: %v", err)
	}
}
