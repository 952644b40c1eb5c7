package team

import (
	"os"
	"path/filepath"
	"testing"

	"unibus.internal/test/cluster"
)

// NodeStateFiles returns the paths of the state backups that node i keeps on its own disk.
func NodeStateFiles(t testing.TB, c *cluster.Cluster, i int) []string {
	t.Helper()
	files, err := filepath.Glob(filepath.Join(c.NodeDir(i), "*.nodestate"))
	if err != nil {
		t.Fatal(err)
	}
	return files
}

// EraseDisk deletes the JetStream store and the state backups of node i, which must be stopped. Once all nodes have lost
// them, a restore needs --revoked.
func EraseDisk(t testing.TB, c *cluster.Cluster, i int) {
	t.Helper()
	for _, path := range append(NodeStateFiles(t, c, i), filepath.Join(c.NodeDir(i), "state")) {
		if err := os.RemoveAll(path); err != nil {
			t.Fatal(err)
		}
	}
}
