package links

import (
	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus"
)

var congestedDesc = prometheus.NewDesc("unibus_link_congested", "1 while the link from one node to another is congested.",
	[]string{"from", "to"}, nil)

// Collect exports, for each direction of each link between nodes, whether it is congested.
func Collect(ch chan<- prometheus.Metric, cluster bus.Cluster) {
	congested := map[[2]string]float64{}
	for _, l := range cluster.Links {
		if l.State == bus.LinkCongested {
			congested[[2]string{l.From, l.To}] = 1
		}
	}

	for _, from := range cluster.Nodes {
		for _, to := range cluster.Nodes {
			if from.Node != to.Node {
				ch <- prometheus.MustNewConstMetric(congestedDesc, prometheus.GaugeValue,
					congested[[2]string{from.Node, to.Node}], from.Node, to.Node)
			}
		}
	}
}
