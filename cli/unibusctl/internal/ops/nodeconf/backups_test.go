package nodeconf

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// A node gets only the named secrets, never a key that decrypts, and loses them with the declaration.
func TestBackupFiles(t *testing.T) {
	secretsDir, etc := t.TempDir(), t.TempDir()
	if _, err := remote.Install([]remote.File{
		{Name: "login", Mode: 0o600, Data: []byte("abc")},
		{Name: "backup.key", Mode: 0o600, Data: []byte("AGE-SECRET-KEY-PQ-1X\n")},
	}, filepath.Join(secretsDir, OffsiteDir)); err != nil {
		t.Fatal(err)
	}
	render := func(secretName string) string {
		inv := &inventory.Inventory{}
		if secretName != "" {
			inv.Backup = inventory.BackupSettings{Recipients: []string{"age1x"}, Every: time.Hour, Keep: 2, Secrets: []string{secretName}}
		}
		files, err := backupFiles(inv, secretsDir)
		if err != nil {
			return err.Error()
		}
		changes, err := remote.Install(files, etc)
		if err != nil {
			t.Fatal(err)
		}
		stored, _ := os.ReadFile(filepath.Join(etc, remote.OffsiteSecretsFile))
		return fmt.Sprintf("%d changes: %s.", len(changes), stored)
	}
	for _, step := range [][2]string{
		{"", "0 changes: ."},
		{"login", `2 changes: {"login":"YWJj"}.`},
		{"missing", "cannot read a secret"},
		{"backup.key", "must not be copied to the nodes"},
		{"", "2 changes: ."},
	} {
		if got := render(step[0]); !strings.Contains(got, step[1]) {
			t.Errorf("with the secret %q: %s, want %s", step[0], got, step[1])
		}
	}
}
