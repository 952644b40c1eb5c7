package local

import (
	"context"
	"maps"
	"slices"
	"strings"
)

// warnOfEmptiedStreams names the applications' memory streams that lose their messages if the servers of the given
// nodes are stopped together. Those are the ones with no replica on another running server.
func (c *Cluster) warnOfEmptiedStreams(ctx context.Context, stopping ...string) {
	if len(stopping) == 0 || len(c.Inventory.Accounts) == 0 {
		return
	}

	holders := map[string][]string{}
	for _, n := range c.RunningServers() {
		streams, _ := c.RunningAppStreams(ctx, n) // a server that doesn't respond may be what the restart repairs
		for _, s := range streams {
			// Once a cluster has grown to other hosts, they have the remaining replicas.
			if s.Memory && (s.SingleReplica || len(c.LocalNodes()) == len(c.Inventory.Nodes)) {
				holders[s.FullName()] = append(holders[s.FullName()], n.Name)
			}
		}
	}

	if emptied := heldOnlyBy(holders, stopping); len(emptied) > 0 {
		c.WarnAlways("the restart empties these memory streams: %s", strings.Join(emptied, ", "))
	}
}

// heldOnlyBy returns the sorted names of the streams whose replicas are all on the given nodes. holders lists the nodes
// of each stream.
func heldOnlyBy(holders map[string][]string, nodeNames []string) []string {
	isOtherNode := func(node string) bool { return !slices.Contains(nodeNames, node) }
	return slices.DeleteFunc(slices.Sorted(maps.Keys(holders)), func(name string) bool { return slices.ContainsFunc(holders[name], isOtherNode) })
}
