package local

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestUpRejectsTwoEmptyNodesBesideASurvivor(t *testing.T) {
	c := configuredCluster(t)
	addStream := func(node string) {
		must(t, os.MkdirAll(filepath.Join(c.StoreDir(node), "jetstream", "CTRL", "streams", "KV_UNIBUS_users"), 0o700))
	}
	must(t, c.CheckEmptyStart()) // a new cluster

	addStream("n2")
	if err := c.CheckEmptyStart(); err == nil || !strings.Contains(err.Error(), "n1 and n3 have no data") {
		t.Errorf("with two empty nodes: %v", err)
	}

	addStream("n3")
	must(t, c.CheckEmptyStart())
}
