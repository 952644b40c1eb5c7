package local

import (
	"io/fs"
	"os"
	"path/filepath"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/localfile"
)

// checkEmptyStart returns an error if two of the three nodes have lost their stores, because they could then outvote
// the one that has the data.
func (c *Cluster) checkEmptyStart() error {
	if c.inventory == nil || len(c.inventory.Nodes) != stream.Replicas {
		return nil
	}

	var empty, withStreams []string
	for _, n := range c.localNodes() {
		dir := filepath.Join(c.storeDir(n.Name), "jetstream")
		streams, _ := fs.Glob(os.DirFS(dir), "*/streams/*") // it fails only for an invalid pattern
		switch {
		case len(streams) > 0:
			withStreams = append(withStreams, n.Name)
		case !localfile.Exists(dir):
			empty = append(empty, n.Name)
		}
	}
	if len(empty) != 2 || len(withStreams) != 1 {
		return nil
	}
	return bus.E(bus.Conflict, "nodes %s and %s have no data, so they were not started: they could outvote %s, and every stream would be lost",
		empty[0], empty[1], withStreams[0]).
		WithHint("put back %s or %s. If both are lost, keep this directory, and restore a backup in another one: unibusctl help recover",
			c.storeDir(empty[0]), c.storeDir(empty[1]))
}
