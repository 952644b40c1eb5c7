package external

import (
	"crypto/rand"
	"crypto/rsa"
	"encoding/json"
	"encoding/pem"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"
)

// Claims are those of a token.
type Claims = map[string]any

// Issuer stands in for a CI platform, on loopback. Like GitHub and GitLab it signs with RS256.
type Issuer struct {
	URL      string
	CAFile   string
	KeysFile string // its JSON Web Key Set
	Mux      *http.ServeMux
	Fetches  atomic.Int64 // of its keys

	key  atomic.Pointer[rsa.PrivateKey] // signs new tokens
	keys atomic.Pointer[[]byte]         // the published key set
}

// IssuerKeyID is the ID of the key of every Issuer.
const IssuerKeyID = "first"

// StartIssuer starts an Issuer that runs until the test ends.
func StartIssuer(t testing.TB) *Issuer {
	t.Helper()
	dir := t.TempDir()
	i := &Issuer{CAFile: filepath.Join(dir, "ca.crt"), KeysFile: filepath.Join(dir, "jwks.json"), Mux: http.NewServeMux()}
	server := httptest.NewTLSServer(i.Mux)
	t.Cleanup(server.Close)
	i.URL = server.URL
	i.ReplaceKey(t)
	writePrivateFile(t, i.CAFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw}))
	i.Mux.HandleFunc("/.well-known/openid-configuration", func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(map[string]string{"issuer": i.URL, "jwks_uri": i.URL + "/keys"})
	})
	i.Mux.HandleFunc("/keys", func(w http.ResponseWriter, _ *http.Request) {
		i.Fetches.Add(1)
		_, _ = w.Write(*i.keys.Load())
	})
	return i
}

// ReplaceKey withdraws the issuer's key, and publishes a new one with the same ID, also in KeysFile.
func (i *Issuer) ReplaceKey(t testing.TB) {
	t.Helper()
	key := newRSAKey(t)
	keys, err := json.Marshal(jose.JSONWebKeySet{Keys: []jose.JSONWebKey{{Key: key.Public(), KeyID: IssuerKeyID, Algorithm: "RS256", Use: "sig"}}})
	if err != nil {
		t.Fatal(err)
	}
	writePrivateFile(t, i.KeysFile, keys)
	i.key.Store(key)
	i.keys.Store(&keys)
}

func newRSAKey(t testing.TB) *rsa.PrivateKey {
	t.Helper()
	key, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	return key
}

func writePrivateFile(t testing.TB, path string, content []byte) {
	t.Helper()
	if err := os.WriteFile(path, content, 0o600); err != nil {
		t.Fatal(err)
	}
}

// Token returns a token for the audience that is issued now and lasts an hour. Later claims replace earlier ones.
func (i *Issuer) Token(audience string, claims ...Claims) string {
	return i.TokenWithKeyID(IssuerKeyID, audience, claims...)
}

// TokenWithKeyID is like Token, with another name for the key.
func (i *Issuer) TokenWithKeyID(keyID, audience string, claims ...Claims) string {
	now := time.Now().Unix()
	all := Claims{"iss": i.URL, "aud": audience, "iat": now, "nbf": now - 5, "exp": now + 3600, "jti": rand.Text()}
	for _, more := range claims {
		maps.Copy(all, more)
	}
	// None of these fails for an RSA key and plain values.
	payload, _ := json.Marshal(all)
	signer, _ := jose.NewSigner(jose.SigningKey{Algorithm: jose.RS256, Key: i.key.Load()}, (&jose.SignerOptions{}).WithType("JWT").WithHeader("kid", keyID))
	signed, _ := signer.Sign(payload)
	token, _ := signed.CompactSerialize()
	return token
}

// GitHubClaims has the claims that GitHub's "OpenID Connect reference" lists, for a push to main in repository 74.
func GitHubClaims() Claims {
	const workflow, commit = "octo-org/octo-repo/.github/workflows/deploy.yml@refs/heads/main", "0123456789abcdef0123456789abcdef01234567"
	return Claims{
		"sub": "repo:octo-org@65/octo-repo@74:ref:refs/heads/main", "actor": "octocat", "actor_id": "12", "base_ref": "", "head_ref": "",
		"check_run_id": "9001", "event_name": "push", "job_workflow_ref": workflow, "job_workflow_sha": commit,
		"ref": "refs/heads/main", "ref_type": "branch", "repository": "octo-org/octo-repo", "repository_id": "74",
		"repository_owner": "octo-org", "repository_owner_id": "65", "repository_visibility": "private",
		"run_id": "4711", "run_number": "10", "run_attempt": "1", "runner_environment": "github-hosted",
		"workflow": "deploy", "workflow_ref": workflow, "workflow_sha": commit,
	}
}

// GitLabClaims has the claims that GitLab's page on ID tokens lists for every job, for the protected branch main of project 20.
func GitLabClaims() Claims {
	return Claims{
		"sub": "project_path:my-group/my-project:ref_type:branch:ref:main", "namespace_id": "72", "namespace_path": "my-group",
		"project_id": "20", "project_path": "my-group/my-project", "user_id": "1", "user_login": "ann", "user_email": "ann@example.org",
		"pipeline_id": "574", "pipeline_source": "push", "job_id": "302", "ref": "main", "ref_type": "branch", "ref_path": "refs/heads/main",
		"ref_protected": "true", "runner_id": 1, "runner_environment": "self-hosted", "sha": "0123456789abcdef0123456789abcdef01234567",
	}
}
