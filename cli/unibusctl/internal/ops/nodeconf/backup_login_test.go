package nodeconf

import (
	"crypto/rand"
	"path/filepath"
	"slices"
	"testing"

	"unibus.internal/cli/unibusctl/internal/ops/pki"
)

// A backup login is not a key in the servers' configuration. It is replaced together with the key from which it is derived: the
// auth service knows the old and the new login until the stage retire.
func TestBackupLoginFollowsItsParent(t *testing.T) {
	for _, s := range Secrets() {
		if s.Name != "ops" && s.Name != "membership-ctrl" {
			continue
		}
		dir := filepath.Join(t.TempDir(), "secrets")
		public := must(Init(dir, rand.Reader, false))(t)
		after := func(stage string) []string {
			if err := s.ApplyStage(dir, stage, rand.Reader); err != nil {
				t.Fatal(err)
			}
			return must(readSecrets(dir))(t).backupLogins[s.Name]
		}
		old := must(readSecrets(dir))(t).backupLogins[s.Name]
		if len(old) != 1 || old[0] == public[s.Name] {
			t.Fatalf("%s has the logins %q", s.Name, old)
		}
		trusted := after(pki.StageTrust)
		issued := after(pki.StageIssue)
		next := after(pki.StageRetire)
		if want := slices.Sorted(slices.Values(slices.Concat(old, next))); !slices.Equal(trusted, want) || !slices.Equal(issued, want) {
			t.Errorf("%s: from %q over %q and %q to %q", s.Name, old, trusted, issued, next)
		}
	}
}
