package sso

import (
	"crypto/sha256"
	"io"
	"maps"
	"net/http"
	"reflect"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

// idToken returns a valid ID token for the subject 8f3a, with further claims.
func (p *fakeProvider) idToken(t *testing.T, more map[string]any) string {
	t.Helper()
	now := time.Now()
	claims := map[string]any{"iss": p.URL, "aud": "unibus", "sub": "8f3a", "iat": now.Unix(), "exp": now.Add(time.Hour).Unix()}
	maps.Copy(claims, more)
	return p.token(t, map[string]any{"alg": "RS256", "kid": "one"}, claims)
}

func (p *fakeProvider) verify(t *testing.T, v *Verifier, userinfo bool, in bus.SignIn) (access.Token, error) {
	settings := bus.SSO{V: 1, Issuer: p.URL, Client: "unibus", Userinfo: &userinfo}
	return v.VerifyToken(t.Context(), settings, 1, record.RandomPublicKey(), in)
}

// Groups at userinfo count only for the person and the sign-in of the ID token. No failure is taken for "no groups".
func TestUserinfo(t *testing.T) {
	c := newFakeProvider(t)
	const good = `{"sub":"8f3a","groups":["oncall"],"preferred_username":"ann"}`
	hashOf := func(token string) map[string]any {
		sum := sha256.Sum256([]byte(token))
		return map[string]any{"at_hash": base64URL(sum[:16])}
	}
	overage := map[string]any{"hasgroups": true}
	for name, x := range map[string]struct {
		claims           map[string]any
		status           int
		body             string
		off, withoutAuth bool
		code             bus.Code
		groups           []string
		unreadable       bool
	}{
		"groups":                   {body: good, groups: []string{"oncall"}},
		"with the hash":            {claims: hashOf("access"), body: good, groups: []string{"oncall"}},
		"the ID token wins":        {claims: map[string]any{"groups": []string{}}, body: good, groups: []string{}},
		"not configured":           {off: true, body: good},
		"in no group":              {body: `{"sub":"8f3a"}`},
		"overage is resolved":      {claims: overage, body: good, groups: []string{"oncall"}},
		"overage stays unknown":    {claims: overage, body: `{"sub":"8f3a"}`, unreadable: true},
		"an unknown form":          {body: `{"sub":"8f3a","groups":7}`, unreadable: true},
		"an earlier access token":  {claims: hashOf("newer"), body: good, code: bus.Unauthenticated},
		"another person":           {body: strings.Replace(good, "8f3a", "eve", 1), code: bus.Unauthenticated},
		"an older client":          {withoutAuth: true, body: good, code: bus.Invalid},
		"a proxy's error":          {status: http.StatusBadGateway, code: bus.Unavailable},
		"a refusal":                {status: http.StatusUnauthorized, body: `{"error":"invalid_token"}`, code: bus.Unavailable},
		"a redirect":               {status: http.StatusFound, code: bus.Unavailable},
		"a page with status 200":   {body: "<html>", code: bus.Unavailable},
		"an error with status 200": {body: `{"error":"busy"}`, code: bus.Unavailable},
	} {
		var requests atomic.Int64
		c.userinfo = func(w http.ResponseWriter, r *http.Request) {
			if requests.Add(1); r.Header.Get("Authorization") != "Bearer access" {
				t.Errorf("%s: the request has %q", name, r.Header.Get("Authorization"))
			}
			w.Header().Set("Location", "/userinfo")
			w.WriteHeader(max(x.status, http.StatusOK))
			_, _ = io.WriteString(w, x.body)
		}
		in := bus.SignIn{IDToken: c.idToken(t, x.claims), AccessToken: "access"}
		if x.withoutAuth {
			in.AccessToken = ""
		}
		got, err := c.verify(t, New(nil, time.Now), !x.off, in)
		if bus.CodeOf(err) != x.code || !reflect.DeepEqual(got.Groups, x.groups) || got.GroupsUnreadable != x.unreadable ||
			(len(x.groups) > 0 && got.Name != "ann") || requests.Load() > 1 {
			t.Errorf("%s: %+v, %v after %d requests", name, got, err, requests.Load())
		}
	}

	// One person cannot make a node flood the provider, nor keep others from signing in.
	c.userinfo = func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.WriteString(w, `{"sub":"`+strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ")+`"}`)
	}
	v, in := New(nil, time.Now), bus.SignIn{IDToken: c.idToken(t, nil), AccessToken: "8f3a"}
	var err error
	for i := 0; i < 100*userinfoBurst && err == nil; i++ {
		_, err = c.verify(t, v, true, in)
	}
	if err == nil || !strings.Contains(err.Error(), "too many requests") {
		t.Errorf("many requests of one person: %v", err)
	}
	if _, err := c.verify(t, v, true, bus.SignIn{IDToken: c.idToken(t, map[string]any{"sub": "bob"}), AccessToken: "bob"}); err != nil {
		t.Errorf("another person: %v", err)
	}
}

func TestUserinfoOfAnotherClient(t *testing.T) {
	c := newFakeProvider(t)
	jwt := func(claims string) string { return "e30." + base64URL([]byte(claims)) + ".c2ln" }
	for _, x := range []struct {
		accessToken, more string
		code              bus.Code
	}{
		{"opaque", `,"aud":["unibus","api"],"azp":"unibus"`, ""},
		{jwt(`{"azp":"unibus","aud":"account"}`), "", ""},
		{"opaque", `,"aud":"wiki"`, bus.Unauthenticated},
		{"opaque", `,"aud":"unibus","azp":"wiki"`, bus.Unauthenticated},
		{jwt(`{"azp":"wiki","aud":"unibus"}`), "", bus.Unauthenticated},
		{jwt(`{"client_id":"wiki"}`), "", bus.Unauthenticated},
	} {
		c.userinfo = func(w http.ResponseWriter, _ *http.Request) {
			_, _ = io.WriteString(w, `{"sub":"8f3a","groups":["oncall"]`+x.more+`}`)
		}
		_, err := c.verify(t, New(nil, time.Now), true, bus.SignIn{IDToken: c.idToken(t, nil), AccessToken: x.accessToken})
		if bus.CodeOf(err) != x.code {
			t.Errorf("%+v: %v", x, err)
		}
	}
}

func TestUserinfoErrorHasNoAccessToken(t *testing.T) {
	c := newFakeProvider(t)
	c.userinfo = func(w http.ResponseWriter, r *http.Request) {
		http.Error(w, "rejected: "+r.Header.Get("Authorization"), http.StatusUnauthorized)
	}
	_, err := c.verify(t, New(nil, time.Now), true, bus.SignIn{IDToken: c.idToken(t, nil), AccessToken: strings.Repeat("secret", 100)})
	if err == nil || strings.Contains(err.Error(), "secret") || !strings.Contains(err.Error(), "rejected") {
		t.Error(err)
	}
}

func TestUnusableKeysAreIgnored(t *testing.T) {
	c := newFakeProvider(t)
	c.otherKeys = []any{
		map[string]any{"kty": "AKP", "alg": "ML-DSA-99", "kid": "a", "pub": "AAAA"},
		map[string]any{"kty": "EC", "crv": "secp256k1", "kid": "b", "x": "AAAA", "y": "AAAA"},
		map[string]any{"kty": "OKP", "crv": "Ed448", "alg": "EdDSA", "kid": "c", "x": "AAAA"},
		map[string]any{"kty": "RSA", "kid": "d"},
		"no key",
	}
	if _, err := c.verify(t, New(nil, time.Now), false, bus.SignIn{IDToken: c.idToken(t, nil)}); err != nil {
		t.Error(err)
	}
}

func TestEndpointsNeedTLS(t *testing.T) {
	c := newFakeProvider(t)
	for _, endpoint := range []string{"jwks_uri", "userinfo_endpoint"} {
		c.config = map[string]any{endpoint: strings.Replace(c.URL, "http:", "ftp:", 1)}
		_, err := c.verify(t, New(nil, time.Now), true, bus.SignIn{IDToken: c.idToken(t, nil), AccessToken: "access"})
		if bus.CodeOf(err) != bus.Unavailable || !strings.Contains(err.Error(), "https") {
			t.Errorf("%s: %v", endpoint, err)
		}
	}
}

// Inspect reads what a sign-in would read, and asks the provider only about tokens that claim to be its own.
func TestInspect(t *testing.T) {
	c := newFakeProvider(t)
	settings := bus.SSOSettings{Issuer: c.URL, Client: "unibus"}
	inspect := func(token, nonce string) Inspection {
		return Inspect(t.Context(), settings, time.Now, bus.SignIn{IDToken: token}, nonce)
	}
	good := c.idToken(t, map[string]any{"nonce": "n", "groups": []string{"oncall"}, "email": "Ann@example.org"})
	if got := inspect(good, "n"); got.Rejected != "" || got.Handle != "ann" || !got.HasGroups || !strings.Contains(got.Claims, `"8f3a"`) {
		t.Errorf("a good token: %+v", got)
	}
	if got := inspect(good[:len(good)-8]+"AAAAAAAA", "n"); got.Rejected == "" || got.Claims != "" || got.Unreachable {
		t.Errorf("a wrong signature: %+v", got)
	}
	c.Close()
	if got := inspect(good, "n"); !got.Unreachable {
		t.Errorf("without the provider: %+v", got)
	}
	for _, token := range []string{"a.b.c", c.idToken(t, map[string]any{"iss": "https://id.example.org"})} {
		if got := inspect(token, ""); got.Rejected == "" || got.Unreachable {
			t.Errorf("a foreign token: %+v", got)
		}
	}
}
