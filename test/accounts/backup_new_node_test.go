package accounts

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// A node with a new disk brings a single-replica stream back empty. A backup from before the node has noticed that isn't complete.
func TestBackupWaitsForTheFirstInspection(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	s := startDamageSite(t, cluster.Options{})
	const node = 3
	lost := s.createSingleOn(node, "LOST")
	key := filepath.Join(t.TempDir(), "key")
	s.admin("backup", "key", "--out", key)
	backUp := strings.Fields("--direct backup create --dir " + t.TempDir() + " --recipients-file " + key + ".pub")
	wantOutput(t, s.CLI(backUp...), 0)

	// Freeze the store check before it can see the recreated stream. The backup gives up waiting for it.
	s.Term(node)
	noError(t, os.RemoveAll(filepath.Join(s.StoreDir(node), "jetstream")))
	s.StartNode(node, cluster.NATS)
	s.Pause(node, cluster.StoreCheck)
	s.StartNode(node)
	s.waitHealthy()
	wantOutput(t, s.CLI(backUp...), 3, "stream "+lost+" of account shop", "has not inspected its store")

	// This one gets the result of the inspection.
	s.Resume(node, cluster.StoreCheck)
	wantOutput(t, s.CLI(backUp...), 3, "stream "+lost+" of account shop", "has lost messages of it")
}
