package bus

import (
	"crypto/ed25519"
	"encoding/base64"
	"fmt"
	"slices"
	"strings"
	"testing"
)

// A rule that a stranger on a public platform could satisfy is refused.
func TestRuleNamesItsOwner(t *testing.T) {
	const gitHub, gitLab, own = "https://token.actions.githubusercontent.com", "https://gitlab.com", "https://ci.example.org"
	for _, c := range []struct{ url, claims, want string }{
		{own, "sub=system:serviceaccount:shop:billing", ""},
		{gitHub, "repository_id=74 ref=refs/heads/main", ""},
		{gitLab, "project_id=20 ref_protected=true", ""},
		{own + "/api/actions", "sub=repo:acme/shop:ref:refs/heads/main", ""},
		{own + "/api/actions", "repository_id=74", ""},
		{own + "/api/actions", "project_id=20", "repository_id"},
		{"https://codeberg.org/api/actions", "sub=repo:acme/shop:ref:refs/heads/main", "repository_id"},
		{gitHub + "/api/actions", "sub=repo:acme/shop:ref:refs/heads/main", "repository_id"},
		{"https://oidc.circleci.com/org/1", "oidc.circleci.com/project-id=" + testUUID, ""},
		{"https://oidc.circleci.com/org/1", "sub=org/1/project/2/user/3", ""},
		{"https://oidc.circleci.com/org/1", "pipeline_id=" + testUUID, "project-id"},
		{"https://agent.buildkite.com", "pipeline_id=" + testUUID, ""},
		{"https://agent.buildkite.com", "sub=" + testUUID, ""},
		{"https://agent.buildkite.com", "pipeline_id=shop", "a UUID"},
		{"https://agent.buildkite.com", "pipeline_slug=shop", "anybody"},
		{gitLab, "pipeline_id=" + testUUID, "project_id"},
		{own, "pipeline_id=574", "a UUID"},
		{own, "pipeline_id=" + testUUID + " a=1 b=1 c=1 d=1 e=1 f=1 g=1", "at most 8"},
		{own, "sub=unibus:any ref=main", "anybody"},
		{own, "", "anybody"},
		{own, "kubernetes.io/namespace=shop", "anybody"},
		{gitHub, "ref=refs/heads/main", "anybody"},
		{gitHub, "repository=octo-org/octo-repo", "anybody"},
		{gitHub, "sub=environment:prod", "repository_id"},
		{gitHub, "project_id=20", "repository_id"},
		{gitHub, "repository_id=octo-repo", "repository_id"},
		{gitHub + "/octocorp", "sub=x", "repository_id"},
		{"https://token.actions.octocorp.ghe.com", "sub=x", "repository_id"},
		{own + "/_services/token", "sub=x", "repository_id"},
		{own, "sub=repo:octo-org/octo-repo:ref:refs/heads/main", "repository_id"},
		{gitLab, "sub=x", "project_id"},
		{gitLab, "repository_id=74", "project_id"},
		{own, "sub=project_path:my-group/my-project:ref_type:branch:ref:main", "project_id"},
		{own, "sub=system:serviceaccount:shop:*", "match exactly"},
		{own, "sub=a sub=b", "twice"},
		{own, "sub=a aud=b", "can't match on"},
		{own, "sub=", "needs a value"},
	} {
		r := WorkloadRule{Issuer: "prod", Account: "shop"}
		for word := range strings.FieldsSeq(c.claims) {
			claim, _ := ParseClaim(word)
			r.Claims = append(r.Claims, claim)
		}
		err := r.CheckFor(c.url)
		if (err == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%q at %s: %v, want %q", c.claims, c.url, err, c.want)
		}
	}
}

const testUUID = "0191e2f4-7c1a-4b6e-9d35-5a8c0f3b2e71"

// Every stored rule has one of the claims sub, repository_id and project_id, and means what was asked for.
func TestStoredRuleHasAnOwnerClaim(t *testing.T) {
	for _, name := range ownerClaims {
		asked := WorkloadRule{Claims: []Claim{{name, testUUID}}}
		stored := WorkloadRule{Claims: asked.StoredClaims()}
		isReadable := slices.ContainsFunc(stored.Claims, func(c Claim) bool { return c.Name == "sub" || c.Name == "repository_id" || c.Name == "project_id" })
		if owner, _ := stored.OwnerClaim(); !isReadable || owner.Name != name || !stored.Equal(asked) || !slices.Equal(stored.StoredClaims(), stored.Claims) {
			t.Errorf("%v is stored as %v", asked.Claims, stored.Claims)
		}
	}
}

func testJWK(id, more string) string {
	public := ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)).Public().(ed25519.PublicKey)
	return fmt.Sprintf(`{"kty":"OKP","crv":"Ed25519","kid":%q,"x":%q%s}`, id, base64.RawURLEncoding.EncodeToString(public), more)
}

func testKeySet(keys ...string) []byte { return []byte(`{"keys":[` + strings.Join(keys, ",") + `]}`) }

// Exporting pasted keys and parsing them again gives the same keys.
func FuzzIssuerKeys(f *testing.F) {
	f.Add(testKeySet(testJWK("a", `,"alg":"EdDSA"`), testJWK("", "")))
	f.Fuzz(func(t *testing.T, set []byte) {
		keys, err := ParseIssuerKeys(set)
		issuer := Issuer{Pasted: true, Keys: keys}
		if err == nil && !issuer.HasSettings(issuer.Settings()) {
			t.Errorf("%v becomes %s", keys, FormatIssuerKeys(keys))
		}
	})
}
