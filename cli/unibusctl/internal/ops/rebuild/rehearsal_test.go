package rebuild

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/cli/unibusctl/internal/ops/applied"
)

// A restore needs to be told whether it is a rehearsal, keeps that answer, and doesn't rehearse in production's directory.
func TestOldClusterMustBeStated(t *testing.T) {
	for _, c := range []struct {
		stated, began OldCluster
		isInUse       bool // the directory has deployed a cluster
		want          string
	}{
		{want: "--old-cluster is missing"},
		{stated: OldClusterLost, isInUse: true},
		{stated: OldClusterRunning},
		{stated: OldClusterRunning, isInUse: true, want: "would overwrite"},
		{stated: OldClusterRunning, began: OldClusterRunning, isInUse: true},
		{stated: OldClusterRunning, began: OldClusterLost, want: "began with --old-cluster lost"},
		{stated: OldClusterLost, began: OldClusterRunning, want: "began with --old-cluster running"},
	} {
		r := &Restore{OldCluster: c.stated, Progress: Progress{OldCluster: c.began}}
		r.Files.Inventory = filepath.Join(t.TempDir(), "nodes.env")
		for path, exists := range map[string]bool{applied.SeenPath(r.Files.Inventory): c.isInUse, r.ProgressFile(): c.began != ""} {
			if !exists {
				continue
			}
			if err := os.WriteFile(path, nil, 0o600); err != nil {
				t.Fatal(err)
			}
		}

		err := r.checkOldCluster()
		if (err == nil) != (c.want == "") || (err != nil && !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%+v: %v", c, err)
		}
	}
}

// A rehearsal's inventory has no backup destination, upload command or credentials, and a real recovery's keeps them.
func TestRehearsalUploadsNothing(t *testing.T) {
	const common = "UNIBUS_CLUSTER=unibus\nROUTE_NETWORK=public\nNODE_1=\"n1 public=198.18.0.1\"\nBACKUP_KEEP=3\n"
	for _, uploads := range []string{"BACKUP_PLACE=/mnt/backups\n", "BACKUP_COMMAND='put $UNIBUS_BACKUP_NAME'\nBACKUP_SECRETS=login\n"} {
		for state, want := range map[OldCluster]string{OldClusterRunning: common, OldClusterLost: common + uploads} {
			r := &Restore{OldCluster: state}
			if got := r.withAllowedUploads([]byte(common + uploads)); string(got) != want {
				t.Errorf("with --old-cluster %s, the inventory is:\n%s", state, got)
			}
		}
	}
}
