package gate

import (
	"context"
	"fmt"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/natsd/sys"
)

// SurveyAccounts asks all servers for their application accounts and streams.
func (g *Gate) SurveyAccounts(ctx context.Context) (bus.AppAccountList, error) {
	nc, err := g.Reach.DialSys(ctx)
	if err != nil {
		return bus.AppAccountList{}, err
	}
	defer nc.Close()
	return sys.AppSurvey{Conn: nc, IsSystem: true, Nodes: g.NodeNames()}.Run(ctx)
}

// NodeNames returns the names of the nodes, in inventory order.
func (g *Gate) NodeNames() (names []string) {
	for _, n := range g.Cluster.Nodes {
		names = append(names, n.Name)
	}
	return names
}

// SingleReplicas returns the streams whose only replica is on a node.
func SingleReplicas(list bus.AppAccountList, node string) (streams []bus.AppStream) {
	for _, a := range list.Accounts {
		for _, s := range a.Streams {
			if s.SingleReplica && slices.Contains(s.Nodes, node) {
				streams = append(streams, s)
			}
		}
	}
	return streams
}

// WarnOfRestart warns about the single-replica streams that a restart of the node's server interrupts or empties.
func WarnOfRestart(c dialog.Console, list bus.AppAccountList, node string) {
	for _, warning := range OutageWarnings(list, node) {
		c.Infof("WARNING: %s", warning)
	}
	warnOfMemoryLoss(c, list, node)
}

// warnOfMemoryLoss warns about the memory streams that a restart of the node's server empties, even with --quiet.
func warnOfMemoryLoss(c dialog.Console, list bus.AppAccountList, node string) {
	for _, warning := range MemoryWarnings(list, node) {
		c.WarnAlways("%s", warning)
	}
}

// OutageWarnings returns a warning that names the file streams whose only replica is on the node, if there are any.
func OutageWarnings(list bus.AppAccountList, node string) []string {
	onDisk := slices.DeleteFunc(SingleReplicas(list, node), func(s bus.AppStream) bool { return s.Memory })
	if len(onDisk) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("%s has the only replica of %s: unavailable while it restarts", node, nodes.NameStreams(onDisk))}
}

// MemoryWarnings returns a warning that names the memory streams whose only replica is on the node, if there are any.
func MemoryWarnings(list bus.AppAccountList, node string) []string {
	inMemory := slices.DeleteFunc(SingleReplicas(list, node), func(s bus.AppStream) bool { return !s.Memory })
	if len(inMemory) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("%s has the only replica of %s, in memory: a restart loses those messages", node, nodes.NameStreams(inMemory))}
}

// WarnOfJointRestart names the memory streams that are emptied if all running servers restart together. It needs no
// quorum. If the servers can't be asked, it says so.
func (g *Gate) WarnOfJointRestart(ctx context.Context) {
	list, err := g.SurveyAccounts(ctx)
	if err != nil {
		g.WarnAlways("the restart can empty every memory stream, and they cannot be listed: %v", err)
		return
	}

	var inMemory []bus.AppStream
	for _, a := range list.Accounts {
		inMemory = append(inMemory, slices.DeleteFunc(a.Streams, func(s bus.AppStream) bool { return !s.Memory })...)
	}
	if len(inMemory) > 0 {
		g.WarnAlways("the restart can empty these memory streams: %s", nodes.NameStreams(inMemory))
	}
}
