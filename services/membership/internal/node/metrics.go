package node

import (
	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
	"unibus.internal/services/membership/internal/node/links"
)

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
