package node

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/services/membership/internal/node/loadedconf"
	"unibus.internal/services/membership/internal/node/repair"
	"unibus.internal/services/membership/internal/node/reporting"
)

// refreshMembers fetches the names of the cluster's nodes into n.members. The list tells a node that is down from one
// that the operator has removed: an unresponsive node that isn't on it is later forgotten.
//
// While all nodes respond, the list isn't needed, so n.members is set to nil. The same goes for an unreliable list.
// With nil, no node is forgotten.
func (n *Node) refreshMembers(ctx context.Context) {
	var members []string
	isUnresponsive := func(c bus.ClusterNode) bool { return c.Status == bus.NodeUnresponsive }
	if slices.ContainsFunc(n.Cluster().Nodes, isUnresponsive) {
		// Start with the nodes that have a replica of the users bucket, including those that are down.
		members, _ = stream.Peers(ctx, n.cfg.Conn) // nil after an error

		// If the JetStream cluster has more servers than that, use its list of names instead.
		if meta, _ := sys.RequestMembers(ctx, n.cfg.Conn, len(members) /* expectedSize */); meta.Size > len(members) {
			members = meta.Names
		}
	}

	// Discard a list that is too short, or has an unnamed member. For a dead node that it has never seen, the server
	// gives a description with spaces instead of a name.
	isUnnamed := func(name string) bool { return strings.Contains(name, " ") }
	if len(members) < reporting.MinServingPeers || slices.ContainsFunc(members, isUnnamed) {
		members = nil
	}

	n.mu.Lock()
	defer n.mu.Unlock()
	n.members = members
}

// recordAndCompareStats handles the JSON-encoded stats that a node, which may be this one, has published. It stores
// them, and then compares the replicas of all nodes again.
//
// It notes in n.health the streams that the comparison shows other nodes to have, but not this one. The local server may
// not notice such a stream itself if its own list of streams is damaged.
func (n *Node) recordAndCompareStats(data []byte) {
	var stats nodeStats
	if json.Unmarshal(data, &stats) != nil || stats.Node == "" {
		return
	}

	// Add the node's message traffic to the cluster's totals.
	if stats.Flow != nil {
		n.meter.AddFlow(stats.Node, *stats.Flow, n.cfg.Now())
	}

	n.mu.Lock()
	defer n.mu.Unlock()
	stored := n.stats[stats.Node]
	if stored == nil {
		stored = &peerStats{}
		n.stats[stats.Node] = stored
	}

	stored.nodeStats = stats
	stored.lastSeen = n.cfg.Now()
	stored.received++

	// This node's own stats also say where its server keeps its files.
	if stats.Node == n.cfg.Node && stats.Store != "" {
		n.health.storeDir = stats.Store
	}

	n.health.unknownStreams = n.repairs.RecordStats(repair.Stats{
		Node: stats.Node, ServerID: stats.ServerID, Servers: stats.Servers,
		Replicas: stats.Replicas, RecordCounts: stats.RecordCounts, Damage: stats.Damage,
		FreeBytes: stats.Space.Free, IsRepairing: stats.IsRepairing,
		IsCopying: n.copyProgressLocked(stats.Node, n.cfg.Now()) != nil,
	})
}

// ReplicasMatch reports whether all replicas of the named stream are known to hold the same messages. It requires at
// least three replicas, and recent stats from every node that has one.
func (n *Node) ReplicasMatch(name string) bool {
	now := n.cfg.Now()
	n.mu.Lock()
	defer n.mu.Unlock()

	nodesByState := map[sys.ReplicaState]int{}
	for _, stats := range n.stats {
		if state, hasReplica := stats.Replicas[name]; hasReplica {
			if !stats.isFresh(now) {
				return false
			}
			nodesByState[state]++
		}
	}

	// All replicas must be in one and the same state, and there must be enough of them.
	return len(nodesByState) == 1 && slices.Max(slices.Collect(maps.Values(nodesByState))) >= stream.Replicas
}

// Cluster returns the status, faults, warnings and statistics of all nodes, as far as this node knows them.
func (n *Node) Cluster() bus.Cluster {
	// Get the server's ID before locking, because the call blocks while a connection is being made.
	serverID := n.cfg.Conn.ConnectedServerId()

	// If the local server is down, ask the clock guard. It stops the server before the peers' reports can show a wrong
	// clock.
	var clockFault bus.NodeFault
	if serverID == "" {
		clockFault = n.ClockFault()
	}

	now := n.cfg.Now()
	n.mu.Lock()
	defer n.mu.Unlock()
	cluster := bus.Cluster{Node: n.cfg.Node, Nodes: []bus.ClusterNode{}, Links: n.links.Faults()}

	// Report the cluster's size only after several reporting intervals, by which time every running node has been
	// heard.
	if localStats := n.stats[n.cfg.Node]; localStats != nil && localStats.received >= replica.ReportsPerNode {
		cluster.Size = localStats.Servers
	}

	configs := n.configsLocked(now)
	unavailable := n.unavailableStreamsLocked()
	for _, p := range n.allNodes {
		clusterNode := n.describeNodeLocked(p, now)
		if p.Node == n.cfg.Node && len(clusterNode.Faults) == 0 && clockFault.Code != "" {
			clusterNode.Faults = append(clusterNode.Faults, clockFault)
		}

		n.setCopyStatusLocked(&clusterNode, serverID, now)
		n.warnOfUnavailableLocked(&clusterNode, unavailable)
		clusterNode.Warnings = append(clusterNode.Warnings, loadedconf.Compare(p.Node, configs)...)
		if p.clockOffset.Abs() > stream.ClockTolerance/2 {
			clusterNode.Warnings = append(clusterNode.Warnings, bus.NodeFault{
				Code: condition.ClockSkew,
				What: fmt.Sprintf("its clock and that of %s are %s apart", n.cfg.Node,
					p.clockOffset.Abs().Round(100*time.Millisecond)),
				Next: bus.Command(clockCommand, p.Node),
			})
		}

		cluster.Nodes = append(cluster.Nodes, clusterNode)
	}

	// Add a warning to each node whose replica differs from the others.
	differences := n.repairs.Differences()
	for i, c := range cluster.Nodes {
		cluster.Nodes[i].Warnings = append(c.Warnings, differences.WarningsFor(c.Node)...)
	}
	return cluster
}

// describeNodeLocked returns a node's status, faults and statistics, from its last health report p and the last
// statistics that it has published.
func (n *Node) describeNodeLocked(p peer, now time.Time) bus.ClusterNode {
	status := peerStatus(p, now)
	clusterNode := bus.ClusterNode{
		Node: p.Node, Status: status, Faults: append([]bus.NodeFault{}, p.Faults...), Warnings: []bus.NodeFault{},
		HeardMS: now.Sub(p.lastSeen).Milliseconds(), AheadMS: p.clockOffset.Milliseconds(), Features: p.Features,
		Streams: []bus.NodeStream{}, Certificates: []bus.NodeCertificate{}, Messages: []int64{}, SingleReplicas: []string{},
	}
	if status != bus.NodeServing {
		clusterNode.Why = statusReason(p, status)
	}

	if stats := n.stats[p.Node]; stats != nil {
		stats.copyTo(&clusterNode)

		// Don't pass on what a dead node said about the cluster as a whole, because the room or stream may since
		// have been restored.
		if stats.isFresh(now) {
			clusterNode.Notices = slices.Clone(stats.Notices)
		} else {
			clusterNode.Warnings = slices.DeleteFunc(clusterNode.Warnings, func(f bus.NodeFault) bool {
				return condition.Of(f).Is(condition.ClusterWide)
			})
		}
	}
	return clusterNode
}

// configsLocked returns the configurations that nodes have published recently.
func (n *Node) configsLocked(now time.Time) map[string]loadedconf.Config {
	configs := map[string]loadedconf.Config{}
	for node, stats := range n.stats {
		if stats.isFresh(now) && stats.Config.Settings != nil {
			configs[node] = stats.Config
		}
	}
	return configs
}

// copyTo fills in the fields of c that come from the node's stats. c shares no slices with s.
func (s *nodeStats) copyTo(c *bus.ClusterNode) {
	c.Server = s.Server
	c.MetaLeader = s.MetaLeader
	c.Replicas = len(s.Replicas)
	c.Leads = s.LeaderCount
	c.Space = s.Space
	c.Memory = s.Memory
	c.Rates = s.Rates
	c.Notice = s.Notice
	c.RoutePort = s.Config.RoutePort

	c.SingleReplicas = append(c.SingleReplicas, s.SingleReplicas...)
	c.SingleReplicaCount = s.SingleReplicaCount
	c.Streams = append(c.Streams, s.Streams...)
	c.Warnings = append(c.Warnings, s.Warnings...)
	c.Warnings = append(c.Warnings, s.Advisories...)
	c.Certificates = append(c.Certificates, s.Certificates...)
	c.Messages = append(c.Messages, s.Messages...)
}
