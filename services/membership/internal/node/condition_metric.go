package node

import (
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
)

var conditionDesc = prometheus.NewDesc("unibus_node_condition",
	"1 while a health condition holds. The peer label is empty if it concerns the whole cluster, and alert is the alert that covers it.",
	[]string{"peer", "condition", "severity", "alert"}, nil)

// conditionSeries identifies one series of unibus_node_condition.
type conditionSeries struct {
	peer     string
	code     bus.FaultCode
	severity condition.Severity
	alert    string
}

// collectConditions sends the unibus_node_condition metric, with one series for each health condition that currently
// holds.
func (n *Node) collectConditions(ch chan<- prometheus.Metric, cluster bus.Cluster) {
	n.mu.Lock()
	unavailable := n.unavailableStreamsLocked()
	n.mu.Unlock()

	values := conditionValues(cluster, unavailable)

	// A missing or swapped disk keeps the server stopped, so no report between the nodes can carry this condition.
	if !n.cfg.Conn.IsConnected() && n.DiskFault().Code != "" {
		row := condition.Lookup(condition.DiskRefused)
		values[conditionSeries{n.cfg.Node, row.Code, row.Severity, row.Alert}] = 1
	}

	for s, value := range values {
		ch <- prometheus.MustNewConstMetric(conditionDesc, prometheus.GaugeValue, value,
			s.peer, string(s.code), string(s.severity), s.alert)
	}
}

// conditionValues returns the values of the unibus_node_condition metric: 1 for each fault, warning, notice or broken
// link in the cluster. Each series is labeled with the node that it is about (peer), which is empty for a cluster-wide
// condition. unavailable lists the streams that have no quorum.
func conditionValues(cluster bus.Cluster, unavailable []string) map[conditionSeries]float64 {
	values := map[conditionSeries]float64{}
	set := func(peer string, row condition.Row, value float64) {
		if row.Is(condition.ClusterWide) {
			peer = ""
		}
		values[conditionSeries{peer, row.Code, row.Severity, row.Alert}] = value
	}

	for _, p := range cluster.Nodes {
		// This series always exists, so that a healthy node can be told from one about which nothing is known.
		set(p.Node, condition.Lookup(condition.Unclassified), 0)
		switch p.Status {
		case bus.NodeUnresponsive:
			set(p.Node, condition.Lookup(condition.NodeDown), 1)
		case bus.NodeUnavailable, bus.NodeOutOfService:
			set(p.Node, condition.Lookup(condition.NotReady), 1)
		}

		for _, f := range p.Faults {
			row := condition.Of(f)
			row.Severity = condition.Critical // even for a code that this release doesn't know
			row.Alert = condition.FaultAlert
			set(p.Node, row, 1)
		}

		for _, f := range slices.Concat(p.Warnings, p.Notices) {
			row := condition.Of(f)

			// Report a failing replica of a stream without a quorum as that outage, so that it pages only once.
			if row.Code == condition.ReplicaFails && slices.Contains(unavailable, f.Stream) {
				row = condition.Lookup(condition.StreamsUnavailable)
			}
			set(p.Node, row, 1)
		}
	}

	for _, l := range cluster.Links {
		code := condition.LinkCut
		if l.State == bus.LinkCongested {
			code = condition.LinkCongested
		}
		set(l.From, condition.Lookup(code), 1)
	}
	return values
}
