package local

import (
	"io/fs"
	"os"
	"path/filepath"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/internal/natsd/stream"
)

// This file keeps two nodes that have lost their stores from outvoting the third: see nodeconf.NeedsOwnRoute.

func (c *Cluster) lacksOwnRoute(n inventory.Node) bool {
	return !nodeconf.HasOwnRoute(c.RenderedLists(n)[nodeconf.SecretsConf])
}

// CheckEmptyStart returns an error if two of the three nodes have lost their stores. Even with routes to themselves,
// they could outvote the third in its newest streams, so the operator must save its store first.
func (c *Cluster) CheckEmptyStart() error {
	if c.Inventory == nil || len(c.Inventory.Nodes) != stream.Replicas {
		return nil
	}

	isProtected := true
	var empty, withStreams []string
	for _, n := range c.LocalNodes() {
		dir := filepath.Join(c.StoreDir(n.Name), "jetstream")
		streams, _ := fs.Glob(os.DirFS(dir), "*/streams/*") // it fails only for an invalid pattern
		switch {
		case len(streams) > 0:
			withStreams = append(withStreams, n.Name)
		case !localfile.Exists(dir):
			empty = append(empty, n.Name)
			isProtected = isProtected && !c.lacksOwnRoute(n)
		}
	}
	if len(empty) != 2 || len(withStreams) != 1 {
		return nil
	}
	if isProtected {
		return bus.E(bus.Conflict, "nodes %s and %s have no data, so they were not started: the newest streams of %s could be lost",
			empty[0], empty[1], withStreams[0]).
			WithHint("put back %s or %s. If both are lost, make a copy of %s, and then run unibusctl local restart NODE for each node, "+
				"without waiting in between",
				c.StoreDir(empty[0]), c.StoreDir(empty[1]), c.StoreDir(withStreams[0]))
	}
	return bus.E(bus.Conflict, "nodes %s and %s have no data, so they were not started: they could outvote %s, and every stream would be lost",
		empty[0], empty[1], withStreams[0]).
		WithHint("put back %s or %s. If both are lost, keep this directory, and restore a backup in another one: unibusctl help recover",
			c.StoreDir(empty[0]), c.StoreDir(empty[1]))
}
