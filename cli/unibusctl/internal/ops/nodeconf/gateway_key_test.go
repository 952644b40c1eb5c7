package nodeconf

import (
	"crypto/rand"
	"os"
	"path/filepath"
	"testing"

	"unibus.internal/cli/unibusctl/internal/ops/pki"
)

// The secrets of an earlier release give the same gateway key in every copy, and no rotation of another key changes it.
func TestGatewayKeyOfOlderSecrets(t *testing.T) {
	older := func() string {
		dir := filepath.Join(t.TempDir(), "secrets")
		must(Init(dir, rand.Reader, false))(t)
		if err := os.Remove(filepath.Join(dir, gatewayKeyFile)); err != nil {
			t.Fatal(err)
		}
		return dir
	}
	keyOf := func(dir string) string { return must(readSecrets(dir))(t).publicKeys[GatewayKey] }
	dir, backup := older(), filepath.Join(t.TempDir(), "secrets")
	key := keyOf(dir)
	if !lacksGatewayKey(dir) || key == keyOf(older()) {
		t.Fatal("reading has written the key, or two clusters have the same one")
	}
	node := ParseNodeSecrets(nodeSecretFiles(t, dir))
	if unknown := must(node.NotIn(dir))(t); len(unknown) > 0 {
		t.Errorf("a node with the derived key does not know %q", unknown)
	}
	if _, _, err := node.Recover(backup, rand.Reader, false); err != nil || keyOf(backup) != key {
		t.Errorf("after a recovery, which makes new ops and sys keys: %v", err)
	}
	delete(node, gatewayKeyFile)
	if _, _, err := node.Recover(filepath.Join(t.TempDir(), "secrets"), rand.Reader, false); err != nil {
		t.Errorf("a recovery from a node of an earlier release: %v", err)
	}
	for _, s := range Secrets() {
		for _, stage := range []string{pki.StageTrust, pki.StageIssue, pki.StageRetire} {
			if s.Name == GatewayKey {
				continue
			}
			if err := s.ApplyStage(dir, stage, rand.Reader); err != nil || keyOf(dir) != key {
				t.Fatalf("stage %s of %s changes the gateway's key: %v", stage, s.Name, err)
			}
		}
	}
}
