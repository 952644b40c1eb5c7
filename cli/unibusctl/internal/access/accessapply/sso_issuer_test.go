package accessapply

import (
	"encoding/json"
	"errors"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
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
		r := applier{Console: &term.Console{Err: term.NewScreen(&stderr)}, file: accessfile.File{SSO: &accessfile.SSO{Issuer: x.issuer, Client: "unibus"}}}
		err := r.checkIssuer(t.Context(), bus.SSOSettings{Issuer: x.stored})
		refusal := new(bus.Error)
		if errors.As(err, &refusal) != (x.hint != "") || !strings.Contains(refusal.Hint, x.hint) ||
			!strings.Contains(stderr.String(), x.warning) || (x.warning == "" && stderr.Len() > 0) {
			t.Errorf("%s: %v, hint %q, stderr %q", x.issuer, err, refusal.Hint, stderr.String())
		}
	}
}
