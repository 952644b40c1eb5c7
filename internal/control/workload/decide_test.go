package workload

import (
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"encoding/json"
	"maps"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"

	"unibus.internal/bus"
	"unibus.internal/internal/account/connreport"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

var now = time.Date(2027, 1, 1, 12, 0, 0, 0, time.UTC)

const (
	issuerURL = "https://platform.example"
	audience  = "unibus://5e884898da280471/billing/main"
)

type object = map[string]any

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

var (
	rsaKey     = sync.OnceValue(func() *rsa.PrivateKey { return must(rsa.GenerateKey(rand.Reader, 2048)) })
	ecKey      = must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	foreignKey = must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))
	edKey      = ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize))
)

// site has an issuer, and a machine with one workload login.
type site struct {
	issuer  bus.Issuer
	machine record.User
	login   bus.WorkloadLogin
}

func newSite(claims ...bus.Claim) site {
	key := func(id, algorithm string, public any) bus.IssuerKey {
		return bus.IssuerKey{ID: id, Algorithm: algorithm, Public: must(x509.MarshalPKIXPublicKey(public))}
	}
	grant := record.AccountGrant{Account: "shop", Mode: bus.AccountFull}
	return site{
		issuer: bus.Issuer{V: bus.IssuerVersion, Name: "prod", URL: issuerURL, Keys: []bus.IssuerKey{
			key("ec", "", ecKey.Public()), key("ed", "", edKey.Public()), key("rsa", "RS256", rsaKey().Public()),
		}},
		machine: record.User{
			V: record.UserVersion, Key: record.RandomPublicKey(), Handle: "billing", Role: bus.Member, Status: bus.Active, Machine: true,
		}.WithAccountGrants([]record.AccountGrant{grant}),
		login: bus.WorkloadLogin{
			ID: "9f86d081884c7d65", Name: "main", Audience: audience, NotBefore: now.Add(-time.Hour),
			WorkloadRule: bus.WorkloadRule{Issuer: "prod", Account: "shop", Claims: claims},
		},
	}
}

func (s site) state() access.State {
	table := access.NewTable(access.Keep{})
	table.Put(stream.Record{Key: access.IssuerRecordKey("prod"), Revision: 1, Value: must(json.Marshal(s.issuer))})
	machine := s.machine.WithWorkloadLogins([]bus.WorkloadLogin{s.login})
	table.Put(stream.Record{Key: machine.Key.Hex(), Revision: 2, Value: must(json.Marshal(machine))})
	return table.At(now, stream.NewestLevel)
}

// claimsOf returns the claims of a valid token of a GitHub workflow, with changes. nil removes one.
func claimsOf(changes object) object {
	claims := object{
		"iss": issuerURL, "aud": audience, "iat": now.Unix() - 60, "nbf": now.Unix() - 660, "exp": now.Unix() + 240,
		"sub": "repo:octo-org/octo-repo:ref:refs/heads/main", "repository": "octo-org/octo-repo", "repository_id": "74",
		"ref": "refs/heads/main", "run_id": "4711",
	}
	maps.Copy(claims, changes)
	maps.DeleteFunc(claims, func(_ string, v any) bool { return v == nil })
	return claims
}

func signWith(algorithm jose.SignatureAlgorithm, key any, id string, embedsKey bool, claims object) string {
	signer := must(jose.NewSigner(jose.SigningKey{Algorithm: algorithm, Key: key}, (&jose.SignerOptions{EmbedJWK: embedsKey}).WithHeader("kid", id)))
	return must(must(signer.Sign(must(json.Marshal(claims)))).CompactSerialize())
}

func sign(changes object) string { return signWith(jose.ES256, ecKey, "ec", false, claimsOf(changes)) }

func encode(v any) string { return base64.RawURLEncoding.EncodeToString(must(json.Marshal(v))) }

func gitHubSite() site {
	return newSite(bus.Claim{Name: "ref", Value: "refs/heads/main"}, bus.Claim{Name: "repository_id", Value: "74"})
}

// Each check refuses what it is for, and nothing else. IsFromOwner is set only for a token that the issuer has signed
// for the rule's owner.
func TestDecide(t *testing.T) {
	state := gitHubSite().state()
	valid := claimsOf(nil)
	foreign := strings.Split(sign(object{"repository_id": "75"}), ".")
	for name, c := range map[string]struct {
		token, want string
		isOwn       bool
	}{
		"ECDSA":                   {sign(nil), "", true},
		"RSA":                     {signWith(jose.RS256, rsaKey(), "rsa", false, valid), "", true},
		"Ed25519":                 {signWith(jose.EdDSA, edKey, "ed", false, valid), "", true},
		"a list of one audience":  {sign(object{"aud": []string{audience}}), "", true},
		"an ID that is a number":  {sign(object{"repository_id": 74}), "", true},
		"a clock that is ahead":   {sign(object{"iat": now.Unix() + 5}), "", true},
		"a whole day":             {sign(object{"iat": now.Unix(), "exp": now.Unix() + 86400}), "", true},
		"unsigned":                {encode(object{"alg": "none", "kid": "ec"}) + "." + encode(valid) + ".", Malformed, false},
		"the public key as HMAC":  {signWith(jose.HS256, must(x509.MarshalPKIXPublicKey(rsaKey().Public())), "rsa", false, valid), Malformed, false},
		"too large":               {sign(object{"padding": strings.Repeat("x", 3000)}), Malformed, false},
		"without an expiry":       {sign(object{"exp": nil}), Malformed, false},
		"without a time of issue": {sign(object{"iat": nil}), Malformed, false},
		"another audience":        {sign(object{"aud": "https://github.com/octo-org"}), NoLogin, false},
		"another unibus cluster":  {sign(object{"aud": "unibus://0000000000000000/billing/main"}), NoLogin, false},
		"two audiences":           {sign(object{"aud": []string{audience, "vault"}}), NoLogin, false},
		"no audience":             {sign(object{"aud": nil}), NoLogin, false},
		"another issuer":          {sign(object{"iss": issuerURL + "/other"}), Issuer, false},
		"an unknown key":          {signWith(jose.ES256, foreignKey, "new", false, valid), UnknownKey, false},
		"another key":             {signWith(jose.ES256, foreignKey, "ec", false, valid), UnknownKey, false},
		"its own key":             {signWith(jose.ES256, foreignKey, "ec", true, valid), UnknownKey, false},
		"another algorithm":       {signWith(jose.PS256, rsaKey(), "rsa", false, valid), UnknownKey, false},
		"altered":                 {foreign[0] + "." + encode(valid) + "." + foreign[2], UnknownKey, false},
		"without its signature":   {foreign[0] + "." + encode(valid) + ".", UnknownKey, false},
		"another repository":      {sign(object{"repository_id": "75"}), Claim, false},
		"a stranger's, expired":   {sign(object{"repository_id": "75", "exp": now.Unix()}), Claim, false},
		"a list for a claim":      {sign(object{"repository_id": []string{"74"}}), Claim, false},
		"another branch":          {sign(object{"ref": "refs/heads/main2"}), Claim, true},
		"a missing claim":         {sign(object{"ref": nil, "REF": "refs/heads/main"}), Claim, true},
		"expired":                 {sign(object{"exp": now.Unix()}), Expired, true},
		"longer than a day":       {sign(object{"iat": now.Unix(), "exp": now.Unix() + 86401}), Lifetime, true},
		"for ever":                {sign(object{"exp": 1e300}), Lifetime, true},
		"from the future":         {sign(object{"iat": now.Unix() + 6}), Early, true},
		"not valid yet":           {sign(object{"nbf": now.Unix() + 6}), Early, true},
	} {
		if v := Decide(state, c.token); v.Reason != c.want || v.IsFromOwner != c.isOwn {
			t.Errorf("%s: %q (%s), own: %t; want %q, own: %t", name, v.Reason, v.Detail, v.IsFromOwner, c.want, c.isOwn)
		}
	}
}

// Explain names the check that fails, also if the reason lies with the login or its machine.
func TestExplain(t *testing.T) {
	onlyKey := func(s *site) { s.issuer.Keys = s.issuer.Keys[:1] }
	unknown := signWith(jose.ES256, foreignKey, "new", false, claimsOf(nil))
	for name, c := range map[string]struct {
		edit                func(*site)
		token, failed, want string
		isTemporary         bool
	}{
		"admitted":       {func(*site) {}, sign(nil) + "\n", "", "", false},
		"a claim":        {func(*site) {}, sign(object{"ref": "x"}), "claims", `the claim ref is "x", and must be "refs/heads/main"`, false},
		"unknown key":    {func(*site) {}, unknown, "signature", `no key "new"`, true},
		"a replaced key": {func(*site) {}, signWith(jose.ES256, foreignKey, "ec", false, claimsOf(nil)), "signature", "has not signed", true},
		"revoked":        {func(s *site) { s.login.Ended = bus.TokenRevoked }, sign(nil), "login", "has ended: revoked", false},
		"and new key":    {func(s *site) { s.login.Ended = bus.TokenRevoked }, unknown, "signature", "has ended", false},
		"restored":       {func(s *site) { s.login.Ended = bus.TokenRestored }, sign(nil), "login", "restore", true},
		"no grant":       {func(s *site) { s.machine.Grants = nil }, sign(nil), "login", "grant ended", false},
		"removed":        {func(s *site) { s.issuer.Removed = true }, sign(nil), "issuer", "is removed", false},
		"no kid":         {onlyKey, signWith(jose.ES256, ecKey, "", false, claimsOf(nil)), "", "", false},
		"no kid, forged": {onlyKey, signWith(jose.ES256, foreignKey, "", false, claimsOf(nil)), "signature", "has not signed", true},
		"no kid, 3 keys": {func(*site) {}, signWith(jose.ES256, ecKey, "", false, claimsOf(nil)), "signature", "names no key", true},
		"no iss":         {func(*site) {}, sign(object{"iss": nil}), "issuer", "jwt_issuer", false},
		"a list":         {func(*site) {}, sign(object{"ref": []string{"refs/heads/main"}}), "claims", "is a list", false},
		"Entra's aud":    {func(*site) {}, sign(object{"aud": "api://unibus"}), "audience", "api://unibus", false},
		"Entra's times":  {func(*site) {}, sign(object{"iat": now.Unix() - 300, "exp": now.Unix() + 86400}), "times", "at most 24h", false},
		"a newer rule":   {func(s *site) { s.login.NotBefore = now }, sign(nil), "times", "issued before 2027-01-01T12:00:00Z", true},
		"resumed":        {func(s *site) { s.machine.InterruptedAt = &now }, sign(nil), "times", "issued before 2027-01-01T12:00:05Z", true},
		"suspended":      {func(s *site) { s.machine.Status = bus.Suspended }, sign(nil), "machine", "billing is suspended", false},
		"expired":        {func(s *site) { s.machine.ExpiresAt = &now }, sign(nil), "machine", "billing is expired", false},
	} {
		s := gitHubSite()
		c.edit(&s)
		got := Explain(s.state(), c.token)
		if got.Failed != c.failed || got.Admitted != (c.failed == "") || got.Temporary != c.isTemporary || !strings.Contains(got.Detail, c.want) {
			t.Errorf("%s: %+v", name, got)
		}
		if bus.ContainsSecret(string(must(json.Marshal(got)))) {
			t.Errorf("%s: the result has the token", name)
		}
		if words := connreport.Explain((bus.ConnectionEvent{Kind: bus.Refusal, Reason: got.Reason})); !got.Admitted && words.Advice == "" {
			t.Errorf("%s: a user's refusals have no words for %s", name, got.Reason)
		}
	}
}

func TestExplainInAccount(t *testing.T) {
	s, token := gitHubSite(), sign(nil)
	if got := ExplainInAccount(s.state(), "shop", token); !got.Admitted {
		t.Errorf("in the login's account: %+v", got)
	}

	foreign := must(json.Marshal(ExplainInAccount(s.state(), "lab", token)))
	s.login.Audience += "-other"
	if missing := must(json.Marshal(ExplainInAccount(s.state(), "lab", token))); string(foreign) != string(missing) {
		t.Errorf("another account's login differs from a missing one:\n%s\n%s", foreign, missing)
	}
}

// A pod's default token is the usual mistake, and the fault lies with the pod, not with the list of logins.
func TestExplainDefaultAudience(t *testing.T) {
	s := gitHubSite()
	got := Explain(s.state(), sign(object{"aud": "https://kubernetes.default.svc"}))
	if got.Failed != "audience" || !strings.HasPrefix(got.Hint, "ask for a token with") {
		t.Errorf("%+v", got)
	}
}

// The claims of each platform, as its documentation has them, match and name the pod, run or job.
func TestPlatforms(t *testing.T) {
	pod := object{"namespace": "shop", "pod": object{"name": "billing-0"}, "serviceaccount": object{"name": "billing"}}
	for want, c := range map[string]struct {
		claims object
		rule   []bus.Claim
	}{
		"run 4711 of octo-org/octo-repo": {nil, []bus.Claim{{Name: "repository_id", Value: "74"}}},
		"pod shop/billing-0": {
			object{"sub": "system:serviceaccount:shop:billing", "kubernetes.io": pod},
			[]bus.Claim{{Name: "sub", Value: "system:serviceaccount:shop:billing"}, {Name: "kubernetes.io/serviceaccount/name", Value: "billing"}},
		},
		"job 302 of my-group/my-project": {
			object{"run_id": nil, "job_id": "302", "project_id": "20", "project_path": "my-group/my-project", "ref_protected": "true", "runner_id": 1},
			[]bus.Claim{{Name: "project_id", Value: "20"}, {Name: "ref_protected", Value: "true"}, {Name: "runner_id", Value: "1"}},
		},
		"spiffe://example.org/web": {
			object{"run_id": nil, "sub": "spiffe://example.org/web", "example.org/team": object{"id": true}},
			[]bus.Claim{{Name: "sub", Value: "spiffe://example.org/web"}, {Name: "example.org/team/id", Value: "true"}},
		},
		"run 1????gateway of octo-org/octo-repo": {object{"run_id": `1","+gateway`}, []bus.Claim{{Name: "repository_id", Value: "74"}}},
	} {
		if v := Decide(newSite(c.rule...).state(), sign(c.claims)); v.Reason != "" || v.Login.Workload.Instance != want {
			t.Errorf("%s: %q (%s), named %q", want, v.Reason, v.Detail, v.Login.Workload.Instance)
		}
	}
}

// A token counts as token or password, and only if there is no other credential.
func TestTokenInConnect(t *testing.T) {
	token, key := sign(nil), record.RandomPublicKey().NKey()
	for name, c := range map[string]struct {
		fields access.ConnectFields
		counts bool
		reason string
	}{
		"as token":       {access.ConnectFields{Token: token + "\n"}, true, ""},
		"as password":    {access.ConnectFields{User: "x", Password: token}, true, ""},
		"as user":        {access.ConnectFields{User: token}, false, "anonymous"},
		"beside another": {access.ConnectFields{Token: token, Password: sign(nil)}, false, "ambiguous"},
		"beside a key":   {access.ConnectFields{NKey: key, Signature: "x", Token: token}, false, ""},
	} {
		if got, reason := access.ReadCredential(c.fields); (got.WorkloadToken == token) != c.counts || reason != c.reason {
			t.Errorf("%s: %+v, %q", name, got, reason)
		}
	}
}

// Whatever is admitted has the claims that the issuer has signed.
func FuzzDecide(f *testing.F) {
	state := gitHubSite().state()
	f.Add(signWith(jose.EdDSA, edKey, "ed", false, claimsOf(nil)))
	f.Add(signWith(jose.EdDSA, edKey, "ed", false, claimsOf(object{"repository_id": "75"})))
	f.Fuzz(func(t *testing.T, text string) {
		if got := Explain(state, text); got.Admitted {
			parsed, err := parseToken(strings.TrimSpace(text))
			if err != nil || encode(parsed.claims) != encode(claimsOf(nil)) {
				t.Errorf("admitted with %v: %v", parsed.claims, err)
			}
		}
	})
}
