package sso

import (
	"crypto"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/rsa"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"maps"
	"math/big"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/record"
)

type nodeKey struct{ ed25519.PrivateKey }

func (k nodeKey) Sign(input []byte) ([]byte, error) { return ed25519.Sign(k.PrivateKey, input), nil }

// fakeProvider is an OIDC provider with one signing key.
type fakeProvider struct {
	*httptest.Server
	key         *rsa.PrivateKey
	keyID       atomic.Pointer[string] // the kid of the signing key
	keyRequests atomic.Int64           // requests for the key set

	otherKeys []any            // further entries of the key set
	config    map[string]any   // replaces entries of the configuration
	userinfo  http.HandlerFunc // serves /userinfo
}

func base64URL(b []byte) string { return base64.RawURLEncoding.EncodeToString(b) }

func newFakeProvider(t *testing.T) *fakeProvider {
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	c := &fakeProvider{key: key}
	c.keyID.Store(new("one"))
	c.Server = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		if r.URL.Path == "/userinfo" {
			c.userinfo(w, r)
			return
		}
		if r.URL.Path != "/keys" {
			config := map[string]any{
				"issuer": c.URL, "jwks_uri": c.URL + "/keys", "userinfo_endpoint": c.URL + "/userinfo",
				"id_token_signing_alg_values_supported": []string{"RS256"},
			}
			maps.Copy(config, c.config)
			_ = json.NewEncoder(w).Encode(config)
			return
		}
		c.keyRequests.Add(1)
		_ = json.NewEncoder(w).Encode(map[string]any{"keys": append(slices.Clone(c.otherKeys), map[string]string{
			"kty": "RSA", "use": "sig", "alg": "RS256", "kid": *c.keyID.Load(), "n": base64URL(c.key.N.Bytes()),
			"e": base64URL(big.NewInt(int64(c.key.E)).Bytes()),
		})})
	}))
	t.Cleanup(c.Close)
	return c
}

// token returns a signed token.
func (p *fakeProvider) token(t *testing.T, header, claims map[string]any) string {
	t.Helper()
	h, err1 := json.Marshal(header)
	b, err2 := json.Marshal(claims)
	signed := base64URL(h) + "." + base64URL(b)
	sum := sha256.Sum256([]byte(signed))
	s, err3 := rsa.SignPKCS1v15(rand.Reader, p.key, crypto.SHA256, sum[:])
	if err1 != nil || err2 != nil || err3 != nil {
		t.Fatal(err1, err2, err3)
	}
	return signed + "." + base64URL(s)
}

// A token counts only for the key and the challenge in its nonce, and only if it is an ID token
// of this provider for this client.
func TestVerifyIDToken(t *testing.T) {
	c := newFakeProvider(t)
	_, private, err := ed25519.GenerateKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	now := time.Date(2026, 12, 1, 12, 0, 0, 0, time.UTC)
	began := now
	v := New(nodeKey{private}, func() time.Time { return now })
	sso := bus.SSO{V: 1, Issuer: c.URL, Client: "unibus"}
	ann, eve := record.RandomPublicKey(), record.RandomPublicKey()
	refreshed := func(in *bus.SignIn) { in.Challenge = "" }
	for name, x := range map[string]struct {
		header, claims map[string]any // in place of the good ones; nil: without
		edit           func(in *bus.SignIn)
		key            bus.UserKey
		after          time.Duration
		refused        string
		groups         []string
	}{
		"good":                   {groups: []string{"oncall"}},
		"refreshed":              {claims: map[string]any{"nonce": nil}, edit: func(in *bus.SignIn) { in.Challenge = "" }, groups: []string{"oncall"}},
		"one group as a text":    {claims: map[string]any{"groups": "ops"}, groups: []string{"ops"}},
		"no groups":              {claims: map[string]any{"groups": []string{}}, groups: []string{}},
		"groups are not said":    {claims: map[string]any{"groups": nil}},
		"another key":            {key: eve, refused: "for another key"},
		"no nonce":               {claims: map[string]any{"nonce": nil}, refused: "for another key"},
		"an old challenge":       {after: challengeTTL + time.Second, claims: map[string]any{"exp": now.Add(9 * time.Hour).Unix()}, refused: "not valid any more"},
		"a forged challenge":     {edit: func(in *bus.SignIn) { in.Challenge = "1764590400." + base64URL(make([]byte, 64)) }, refused: "no node of this cluster"},
		"no challenge at all":    {edit: func(in *bus.SignIn) { in.Challenge = "soon" }, refused: "malformed"},
		"expired":                {after: 10 * time.Minute, refused: "expired"},
		"from the future":        {claims: map[string]any{"iat": now.Add(time.Hour).Unix()}, refused: "from the future"},
		"for another client":     {claims: map[string]any{"aud": "wiki"}, refused: "expected audience"},
		"made for another one":   {claims: map[string]any{"azp": "wiki"}, refused: "for another client"},
		"for several clients":    {claims: map[string]any{"aud": []string{"wiki", "unibus"}}, refused: "for another client"},
		"of another provider":    {claims: map[string]any{"iss": "https://id.example.org"}, refused: "different provider"},
		"an access token":        {header: map[string]any{"typ": "at+jwt"}, refused: "token of type"},
		"Keycloak's":             {claims: map[string]any{"typ": "Bearer"}, refused: "token of type"},
		"a scope":                {claims: map[string]any{"scope": "openid"}, groups: []string{"oncall"}},
		"refreshed with a scope": {claims: map[string]any{"scope": "openid", "azp": "unibus"}, edit: refreshed, groups: []string{"oncall"}},
		"a scope and no client":  {claims: map[string]any{"scope": "openid"}, edit: refreshed, refused: "an access token"},
		"a scope and no nonce":   {claims: map[string]any{"scp": "openid", "nonce": nil}, refused: "for another key"},
		"a logout token":         {claims: map[string]any{"events": map[string]any{}}, refused: "a logout token"},
		"without a signature":    {header: map[string]any{"alg": "none"}, refused: "malformed jwt"},
		"changed claims": {
			edit: func(in *bus.SignIn) {
				part := strings.Split(in.IDToken, ".")
				claims, _ := base64.RawURLEncoding.DecodeString(part[1])
				part[1] = base64URL([]byte(strings.Replace(string(claims), "oncall", "admins", 1)))
				in.IDToken = strings.Join(part, ".")
			},
			refused: "verify",
		},
		"no person": {claims: map[string]any{"sub": ""}, refused: "no subject"},
	} {
		t.Run(name, func(t *testing.T) {
			now = began
			challenge, err := v.Challenge()
			if err != nil {
				t.Fatal(err)
			}
			header := map[string]any{"alg": "RS256", "kid": "one"}
			claims := map[string]any{
				"iss": c.URL, "aud": "unibus", "sub": "8f3a", "iat": now.Unix(), "exp": now.Add(5 * time.Minute).Unix(),
				"nonce": protocol.SSONonce(ann, challenge), "groups": []string{"oncall"}, "preferred_username": "Ann.Berg",
			}
			maps.Copy(header, x.header)
			maps.Copy(claims, x.claims)
			maps.DeleteFunc(claims, func(_ string, v any) bool { return v == nil })
			in := bus.SignIn{IDToken: c.token(t, header, claims), Challenge: challenge}
			if x.edit != nil {
				x.edit(&in)
			}
			k := ann
			if x.key != (bus.UserKey{}) {
				k = x.key
			}
			now = now.Add(x.after)
			got, err := v.VerifyToken(t.Context(), sso, 7, k, in)
			if x.refused != "" {
				if bus.CodeOf(err) != bus.Unauthenticated || !strings.Contains(err.Error(), x.refused) {
					t.Errorf("%v, not %q", err, x.refused)
				}
				return
			}
			if err != nil || got.Subject != "8f3a" || !slices.Equal(got.Groups, x.groups) ||
				(got.Groups == nil) != (x.groups == nil) {
				t.Fatalf("%+v, %v", got, err)
			}
			if signed := got.SignedIn.Equal(began); signed != (in.Challenge != "") || bus.HandleFrom(got.Name) != "ann-berg" {
				t.Errorf("signed in at %s, as %q", got.SignedIn, got.Name)
			}
		})
	}

	// A rotated key is accepted at once. But forged tokens do not cause one fetch each, and an unreachable
	// provider is reported as Unavailable, not as an invalid token.
	now = began
	good := func(id string) bus.SignIn {
		return bus.SignIn{IDToken: c.token(t, map[string]any{"alg": "RS256", "kid": id}, map[string]any{
			"iss": c.URL, "aud": "unibus", "sub": "8f3a", "iat": now.Unix(), "exp": now.Add(time.Hour).Unix(),
		})}
	}
	now = now.Add(2 * providerCacheTTL) // the cached keys and their rate limiter expire
	c.keyID.Store(new("two"))
	if _, err := v.VerifyToken(t.Context(), sso, 7, ann, good("two")); err != nil {
		t.Errorf("a new key: %v", err)
	}
	asked := c.keyRequests.Load()
	for range 50 {
		if _, err := v.VerifyToken(t.Context(), sso, 7, ann, good("forged")); err == nil {
			t.Fatal("an unknown key counts")
		}
	}
	if n := c.keyRequests.Load() - asked; n > 10 {
		t.Errorf("50 forged tokens have made %d requests", n)
	}
	if _, err := v.VerifyToken(t.Context(), sso, 7, ann, good("two")); err != nil {
		t.Errorf("after the forged ones: %v", err)
	}
	c.Close()
	if _, err := v.VerifyToken(t.Context(), sso, 8, ann, good("two")); bus.CodeOf(err) != bus.Unavailable {
		t.Errorf("without the provider: %v", err)
	}
}
