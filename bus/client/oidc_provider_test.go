package client

import (
	"encoding/json"
	"errors"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"unibus.internal/bus"
)

func respondJSON(status int, body string) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(status)
		_, _ = io.WriteString(w, body)
	}
}

func TestFindProviderChecksTheConfiguration(t *testing.T) {
	for name, x := range map[string]struct {
		config   map[string]any
		respond  http.HandlerFunc
		code     bus.Code
		notFound bool
		basic    bool
	}{
		"good":                  {},
		"only basic":            {config: map[string]any{"token_endpoint_auth_methods_supported": []string{"client_secret_basic"}}, basic: true},
		"another issuer":        {config: map[string]any{"issuer": "https://id.example.org/"}, code: bus.Invalid},
		"tokens without TLS":    {config: map[string]any{"token_endpoint": "http://id.example.org/token"}, code: bus.Invalid},
		"keys without TLS":      {config: map[string]any{"jwks_uri": "http://id.example.org/keys"}, code: bus.Invalid},
		"a page that is a file": {config: map[string]any{"authorization_endpoint": "file:///etc/passwd"}, code: bus.Invalid},
		"a wrong path":          {respond: http.NotFound, code: bus.Unavailable, notFound: true},
		"a web page":            {respond: respondJSON(http.StatusOK, "<html>"), code: bus.Unavailable, notFound: true},
		"a proxy's error":       {respond: respondJSON(http.StatusBadGateway, ""), code: bus.Unavailable},
	} {
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if x.respond != nil {
				x.respond(w, r)
				return
			}
			issuer := "http://" + r.Host
			config := map[string]any{"issuer": issuer, "authorization_endpoint": issuer + "/auth", "token_endpoint": issuer + "/token"}
			maps.Copy(config, x.config)
			_ = json.NewEncoder(w).Encode(config)
		}))
		p, err := FindProvider(t.Context(), bus.SSOClientConfig{Issuer: s.URL, ClientID: "unibus", ClientSecret: "s"})
		s.Close()
		if bus.CodeOf(err) != x.code || (bus.CodeOf(errors.Unwrap(err)) == bus.NotFound) != x.notFound || p.BasicAuth != x.basic {
			t.Errorf("%s: %+v, %v", name, p, err)
		}
	}
	if (bus.SSOClientConfig{Issuer: "https://id.example.org"}).AllowsEndpoint("http://127.0.0.1/token") {
		t.Error("a remote provider may direct tokens to a local port")
	}
}

// refreshFixture is a client whose session is due for a refresh with the token "old".
type refreshFixture struct {
	*Client
	file     string
	signIn   atomic.Value // the body of the last sign-in at the node
	userinfo atomic.Bool  // the node asks for access tokens
	expires  atomic.Int64 // when the user's access expires, in Unix time
}

func newRefreshFixture(t *testing.T, token http.HandlerFunc) *refreshFixture {
	t.Helper()
	f := &refreshFixture{file: filepath.Join(t.TempDir(), SignInFile)}
	provider := httptest.NewServer(token)
	t.Cleanup(provider.Close)
	ends := time.Now().Add(time.Hour).Truncate(time.Second)
	f.expires.Store(ends.Unix())
	f.signIn.Store("")
	node := newFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		switch r.URL.Path {
		case "/sso":
			_ = json.NewEncoder(w).Encode(bus.SSOClientConfig{Issuer: provider.URL, ClientID: "unibus", Userinfo: f.userinfo.Load()})
		case "/v1/me":
			_ = json.NewEncoder(w).Encode(map[string]any{"user": map[string]any{"expires_at": time.Unix(f.expires.Load(), 0)}})
		default:
			body, _ := io.ReadAll(r.Body)
			f.signIn.Store(string(body))
			respondVerified(w, r)
		}
	})
	f.Client = node.client(t, newIdentity(t))
	t.Cleanup(f.Close)
	session := SSOSession{
		V: 1, User: f.Key(), Refresh: "old", Ends: ends,
		Issuer: provider.URL, ClientID: "unibus", ClientSecret: "secret", TokenURL: provider.URL,
	}
	if err := session.Save(f.file); err != nil {
		t.Fatal(err)
	}
	f.refresher = newSSORefresher(f.file, f.cluster)
	return f
}

// refreshNow runs the refresh to its end, and returns the saved session.
func (f *refreshFixture) refreshNow(t *testing.T) SSOSession {
	t.Helper()
	f.refresher.refreshAfterRejection(t.Context(), time.Now())
	s, err := ReadSignIn(f.file)
	if err != nil {
		t.Fatal(err)
	}
	return s
}

const newTokens = `{"access_token":"access","refresh_token":"new","id_token":"id"}`

// Only invalid_grant ends a session, a rotated refresh token is never lost, and no failure presents a token twice.
func TestRefreshTokenSurvivesFailures(t *testing.T) {
	for name, x := range map[string]struct {
		respond http.HandlerFunc
		want    string
	}{
		"404":                  {http.NotFound, "old"},
		"403":                  {respondJSON(http.StatusForbidden, `{"error":"Forbidden"}`), "old"},
		"408":                  {respondJSON(http.StatusRequestTimeout, ""), "old"},
		"400 without a code":   {respondJSON(http.StatusBadRequest, "<html>"), "old"},
		"500":                  {respondJSON(http.StatusInternalServerError, `{"error":"invalid_grant"}`), "old"},
		"a page":               {respondJSON(http.StatusOK, "<html>"), "old"},
		"a redirect":           {http.RedirectHandler("/other", http.StatusTemporaryRedirect).ServeHTTP, "old"},
		"a broken connection":  {abortConnection, "old"},
		"no ID token":          {respondJSON(http.StatusOK, `{"access_token":"access","refresh_token":"new"}`), "new"},
		"the token is invalid": {respondJSON(http.StatusBadRequest, `{"error":"invalid_grant"}`), ""},
	} {
		var requests atomic.Int64
		f := newRefreshFixture(t, func(w http.ResponseWriter, r *http.Request) { requests.Add(1); x.respond(w, r) })
		if s := f.refreshNow(t); s.Refresh != x.want || s.Why == "" || requests.Load() != 1 {
			t.Errorf("%s: refresh token %q after %d requests, error %q", name, s.Refresh, requests.Load(), s.Why)
		}
	}
}

func TestRefreshLearnsBasicAuth(t *testing.T) {
	var requests atomic.Int64
	f := newRefreshFixture(t, func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		if id, secret, _ := r.BasicAuth(); id != "unibus" || secret != "secret" || r.FormValue("client_secret") != "" {
			respondJSON(http.StatusUnauthorized, `{"error":"invalid_client"}`)(w, r)
			return
		}
		respondJSON(http.StatusOK, newTokens)(w, r)
	})
	f.refreshNow(t)
	if s := f.refreshNow(t); s.Refresh != "new" || s.Why != "" || requests.Load() != 3 {
		t.Errorf("%+v after %d requests", s, requests.Load())
	}
}

// An access token may be valid for other services, so it leaves the machine only if the cluster's settings need it.
func TestAccessTokenIsSentOnlyForUserinfo(t *testing.T) {
	f := newRefreshFixture(t, respondJSON(http.StatusOK, newTokens))
	for _, userinfo := range []bool{false, true} {
		f.userinfo.Store(userinfo)
		s := f.refreshNow(t)
		if body, _ := f.signIn.Load().(string); s.Why != "" || strings.Contains(body, "access_token") != userinfo {
			t.Errorf("userinfo %t: %s, error %q", userinfo, body, s.Why)
		}
	}
}

// A machine whose refresh token was replaced by a sign-in elsewhere does not warn while the other machine refreshes access.
func TestRefreshByAnotherMachineCounts(t *testing.T) {
	f := newRefreshFixture(t, respondJSON(http.StatusBadRequest, `{"error":"invalid_request"}`))
	later := f.expires.Add(3600)
	if s := f.refreshNow(t); s.Why != "" || s.Ends.Unix() != later {
		t.Errorf("%+v", s)
	}
}

// Close returns only when the response to a refresh token that is in use has been saved.
func TestCloseWaitsForTheRefreshToken(t *testing.T) {
	received, release := make(chan struct{}), make(chan struct{})
	f := newRefreshFixture(t, func(w http.ResponseWriter, r *http.Request) {
		close(received)
		<-release
		respondJSON(http.StatusOK, newTokens)(w, r)
	})
	run, _ := f.refresher.start(t.Context(), time.Time{})
	<-received
	go close(release)
	f.Close()
	if s, err := ReadSignIn(f.file); err != nil || s.Refresh != "new" || s.Done.IsZero() {
		t.Errorf("%+v, %v", s, err)
	}
	<-run.done
}

func TestRefreshUsesTheProxy(t *testing.T) {
	f := newRefreshFixture(t, http.NotFound)
	proxy := httptest.NewServer(respondJSON(http.StatusOK, newTokens))
	defer proxy.Close()
	f.cluster.Routes.Proxy = func(r *http.Request) (*url.URL, error) {
		if r.URL.Scheme != "http" { // the node
			return nil, nil
		}
		return url.Parse(proxy.URL)
	}
	if s := f.refreshNow(t); s.Refresh != "new" {
		t.Errorf("%+v", s)
	}
}

// A refresh names the scopes only if the provider asks for them. After any other refusal the token is not presented again.
func TestRefreshSendsScopesOnDemand(t *testing.T) {
	const scopes = "openid offline_access api://unibus/sign-in"
	for description, want := range map[string]string{
		"AADSTS90009: Application is requesting a token for itself.": "|" + scopes,
		"AADSTS900091: something else":                               "",
	} {
		var sent []string
		s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if sent = append(sent, r.FormValue("scope")); r.FormValue("scope") == "" {
				respondJSON(http.StatusBadRequest, `{"error":"invalid_request","error_description":"`+description+`"}`)(w, r)
				return
			}
			respondJSON(http.StatusOK, `{"access_token":"a","id_token":"i","refresh_token":"new"}`)(w, r)
		}))
		p := Provider{TokenURL: s.URL, ClientID: "unibus", Scopes: scopes}
		tokens, err := p.Exchange(t.Context(), url.Values{"grant_type": {"refresh_token"}, "refresh_token": {"old"}})
		s.Close()
		if got := strings.Join(sent, "|"); got != want || (tokens.Refresh == "new") != (want != "") {
			t.Errorf("%s: the scopes were %q: %v", description, got, err)
		}
	}
}
