package node

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/health/healthz"
	"unibus.internal/internal/natsd/replica"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/services/membership/internal/node/links"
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

// publishStats collects the local server's statistics and warnings, and publishes them to all nodes, until ctx is
// canceled. It does so every reporting.StatsInterval, or earlier when a repair asks for it.
func (n *Node) publishStats(ctx context.Context) {
	// These collectors keep state from one pass to the next.
	collector := statsCollector{
		node: n.cfg.Node, monitor: n.cfg.Monitor, apiCertExpiry: n.cfg.CertExpiry, isArchived: n.cfg.IsArchived, meter: n.meter,
	}
	apps := appCollector{monitor: n.cfg.Monitor} // application accounts
	emptied := emptiedWatch{cfg: n.cfg}          // reports the memory streams that a server restart has emptied

	// The server copies only a few replicas at a time, so a waiting one isn't stalled while another makes progress.
	collector.progress.isAnyAdvancing = n.isCopyAdvancing
	apps.progress.isAnyAdvancing = n.isCopyAdvancing
	clock := clockWarner{cfg: n.cfg} // warns about the local clock

	for {
		began := time.Now()

		// Note whether a resync is running before the collection. It may finish meanwhile, and still leave its warnings
		// in these stats.
		wasResyncing := n.repairs.Summary().WarnsOfResync

		n.refreshMembers(ctx)

		// Skip this pass if the server doesn't respond. The health check reports that.
		if stats, err := collector.collect(ctx, n.cfg.Now()); err == nil {
			// Note the room streams that the server can't bring up by itself, for the recovery code.
			n.repairs.RecordStalled(sys.UserAccount, collector.faults)

			// Correct the message counts of KV buckets for barriers, which are short-lived synchronization writes that
			// replicas may keep for different times.
			n.repairs.ExcludeBarriers(ctx, stats.Replicas)

			// Add the application accounts. That also adds their disk usage to stats.Space.Used, so save the earlier
			// value.
			usedByRooms := stats.Space.Used
			n.measureAccounts(ctx, &apps, &stats)
			n.expectCopyIfReported(slices.Concat(collector.faults, apps.faults)) // if a replica is being copied, start measuring its progress
			stats.ServerID = n.cfg.Conn.ConnectedServerId()
			stats.Advisories = slices.Concat(emptied.check(ctx, stats.ServerID, &apps), n.cfg.UnprotectedQueues())

			// Warn if the accounts' limits exceed what this node has. Their share of the disk is the free space plus
			// what they already use.
			if stats.Space.Free > 0 { // zero means unknown, or has a warning of its own
				spaceForAccounts := int64(stats.Space.Free + stats.Space.Used - usedByRooms)
				stats.Warnings = append(stats.Warnings, stats.Config.CheckDisk(spaceForAccounts)...)
			}
			stats.Warnings = append(stats.Warnings, stats.Config.CheckMemory(stats.Memory.Limit)...)
			stats.Warnings = append(stats.Warnings, stats.Config.CheckAccounts()...)
			stats.Warnings = append(stats.Warnings, clock.warnings(ctx, n.countRunningPeers())...)

			// Notices are problems that don't take the node out of service. Notice is the one that /healthz names while
			// the node serves.
			stats.Notices = n.cfg.Notices()
			if isReady, _ := n.cfg.Ready(); isReady {
				stats.Notice = healthz.FirstNotice(stats.Notices)
			}

			// Add the state of any repairs.
			repairs := n.repairs.Summary()
			stats.IsRepairing = wasResyncing || repairs.WarnsOfResync
			stats.RecordCounts = repairs.RecordCounts
			stats.Damage = repairs.Damage
			stats.Warnings = append(stats.Warnings, repairs.Warnings...)

			if data, err := json.Marshal(stats); err == nil {
				// This node receives the message too, through its server.
				_ = n.cfg.Conn.Publish(reporting.StatsSubject(n.cfg.Node), data)
			}
		}

		select {
		case <-ctx.Done():
			return
		case <-bus.NextTick(began, reporting.StatsInterval):
		case <-n.repairs.StatsDue():
			_ = stream.Pause(ctx, time.Until(began.Add(time.Second))) // replica.Compare needs reports at least a second apart
		}
	}
}

// recordAndCompareStats handles the JSON-encoded stats that a node, which may be this one, has published. It stores
// them, and then compares the replicas of all nodes again.
//
// It returns the streams that the comparison shows other nodes to have, but not this one. The local server may not
// notice such a stream itself if its own list of streams is damaged. The caller stores the result in
// n.health.unknownStreams. Only Run's goroutine uses n.health, so that needs no lock.
func (n *Node) recordAndCompareStats(data []byte) (missing []string) {
	var stats nodeStats
	if json.Unmarshal(data, &stats) != nil || stats.Node == "" {
		return n.health.unknownStreams // ignore a bad message, and keep the previous result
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

	return n.repairs.RecordStats(repair.Stats{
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

var (
	servingDesc = prometheus.NewDesc("unibus_node_serves", "1 if the peer last reported that it is in service. 0 if it is not, or has not reported.",
		[]string{"peer"}, nil)
	faultsDesc          = prometheus.NewDesc("unibus_node_faults", "Faults that a node reports about itself.", []string{"peer"}, nil)
	warningsDesc        = prometheus.NewDesc("unibus_node_warnings", "Warnings on the peer: low disk space, an expiring certificate, a differing or lagging replica, or unchecked storage. Copying replicas is not counted.", []string{"peer"}, nil)
	damagedReplicasDesc = prometheus.NewDesc("unibus_node_damaged_replicas",
		"Replicas of a node that are damaged or differ from the others, until they are repaired.", []string{"peer"}, nil)
	clockOffsetDesc = prometheus.NewDesc("unibus_node_clock_ahead_seconds",
		"How far the peer's clock is ahead of this node's, beyond what network delay can explain.", []string{"peer"}, nil)
	freeSpaceDesc = prometheus.NewDesc("unibus_node_free_bytes", "Free space on the file system of a node's store.",
		[]string{"peer"}, nil)
)

// Collector returns metrics about all nodes. It sends no requests, and reads local files only while the server is down.
func (n *Node) Collector() prometheus.Collector { return collector{n} }

type collector struct{ node *Node }

func (collector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector. It sends the metrics for traffic, streams, links and health conditions, and
// a set of gauges for each node.
func (c collector) Collect(ch chan<- prometheus.Metric) {
	c.node.meter.Collect(ch)
	c.node.collectAccountMetrics(ch)
	ch <- prometheus.MustNewConstMetric(unavailableStreamsDesc, prometheus.GaugeValue, float64(c.node.UnavailableStreams()))

	cluster := c.node.Cluster()
	links.Collect(ch, cluster)
	c.node.collectConditions(ch, cluster)

	for _, p := range cluster.Nodes {
		isServing := 0.0
		if p.Status == bus.NodeServing {
			isServing = 1
		}

		warnings := len(condition.WithoutAdvisories(p.Warnings))

		// A node that is copying a replica has a warning about that. Don't count it, because this metric triggers an
		// alert for operators, and a copy needs no action.
		if p.Copying != nil {
			warnings--
		}

		for desc, value := range map[*prometheus.Desc]float64{
			damagedReplicasDesc: float64(c.node.repairs.CountDamaged(p.Node)),
			servingDesc:         isServing,
			faultsDesc:          float64(len(p.Faults)),
			warningsDesc:        float64(warnings),
			clockOffsetDesc:     float64(p.AheadMS) / 1000,
			freeSpaceDesc:       float64(p.Space.Free),
		} {
			ch <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, value, p.Node)
		}
	}
}
