package nodeconf

import (
	"crypto/rand"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
)

// nodeSecretFiles returns the files that a node has from a secrets directory.
func nodeSecretFiles(t *testing.T, dir string) map[string][]byte {
	t.Helper()
	s := must(readSecrets(dir))(t)
	out := map[string][]byte{}
	for _, k := range Keys() {
		if k.OnNode {
			out["creds/"+k.File()] = s.seeds[k.Name]
		}
		if k.HasAlternateFile() {
			out["creds/"+k.NextFile()] = s.alternateSeeds[k.Name]
		}
	}
	c := newNodeConfig(&inventory.Inventory{
		StorageGB: 16,
		Nodes:     []inventory.Node{{Name: "n1"}, {Name: "n2", Public: "198.18.0.2"}},
	}, inventory.Node{Name: "n1"}, s, "/etc/unibus", "/var/lib/unibus")
	out[SecretsConf] = renderTemplate(SecretsConf, c)
	return out
}

// Secrets recovered from a node render the same files for that node, even during a rotation. Keys that no node has are
// regenerated.
func TestRecover(t *testing.T) {
	for _, stage := range []string{"", pki.StageTrust, pki.StageIssue} {
		t.Run("stage "+stage, func(t *testing.T) {
			lost, dir := filepath.Join(t.TempDir(), "lost"), filepath.Join(t.TempDir(), "secrets")
			must(Init(lost, rand.Reader, false))(t)
			for _, s := range Secrets() {
				if stage != "" && !slices.Contains([]string{"ops", "sys"}, s.Name) {
					if err := s.ApplyStage(lost, pki.StageTrust, rand.Reader); err != nil {
						t.Fatal(err)
					}
				}
				if stage == pki.StageIssue {
					if err := s.ApplyStage(lost, stage, rand.Reader); err != nil {
						t.Fatal(err)
					}
				}
			}
			was := nodeSecretFiles(t, lost)
			got, open, err := ParseNodeSecrets(was).Recover(dir, rand.Reader, false)
			if err != nil {
				t.Fatal(err)
			}
			for _, r := range got {
				if want := map[bool]string{true: "new", false: "taken"}[r.Secret == "ops" || r.Secret == "sys"]; r.State != want {
					t.Errorf("%s is %s, want %s", r.Secret, r.State, want)
				}
			}
			if want := map[bool]int{true: 0, false: 3}[stage == ""]; len(open) != want { // issuer, xkey, route-password
				t.Errorf("replacements under way: %q", open)
			}
			for name, data := range nodeSecretFiles(t, dir) {
				if string(data) != string(was[name]) {
					t.Errorf("%s of the node would change", name)
				}
			}
		})
	}
}

// Secrets of another cluster, or regenerated ones, are distinguished from those of a rotation. They are replaced only
// with force, and ops and sys are kept.
func TestUnknownSecrets(t *testing.T) {
	dir, other := filepath.Join(t.TempDir(), "secrets"), filepath.Join(t.TempDir(), "other")
	must(Init(dir, rand.Reader, false))(t)
	must(Init(other, rand.Reader, false))(t)
	held := ParseNodeSecrets(nodeSecretFiles(t, dir))
	unknown := func(dir string, want ...string) {
		t.Helper()
		if got := must(held.NotIn(dir))(t); !slices.Equal(got, want) {
			t.Errorf("unknown are %q, want %q", got, want)
		}
	}
	unknown(dir)
	for _, stage := range []string{pki.StageTrust, pki.StageIssue} {
		for _, s := range Secrets() {
			if err := s.ApplyStage(dir, stage, rand.Reader); err != nil {
				t.Fatal(err)
			}
		}
		unknown(dir)
	}
	all := []string{
		"route-password", "authcallout-auth", "authcallout-ctrl", "authcallout-bus", "membership-ctrl",
		"membership-bus", "membership-gateway", "issuer", "xkey",
	}
	unknown(other, all...)

	ops := must(os.ReadFile(filepath.Join(other, "ops.nk")))(t)
	if _, _, err := held.Recover(other, rand.Reader, false); bus.CodeOf(err) != bus.Conflict ||
		!strings.Contains(err.Error(), "issuer.nk") {
		t.Errorf("replaced without force: %v", err)
	}
	unknown(other, all...)
	if _, _, err := held.Recover(other, rand.Reader, true); err != nil {
		t.Fatal(err)
	}
	unknown(other)
	if now := must(os.ReadFile(filepath.Join(other, "ops.nk")))(t); string(now) != string(ops) {
		t.Error("ops.nk is replaced")
	}
	delete(held, "issuer.nk")
	if _, _, err := held.Recover(other, rand.Reader, true); bus.CodeOf(err) != bus.NotFound {
		t.Errorf("a node without an issuer: %v", err)
	}
}
