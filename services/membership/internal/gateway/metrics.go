package gateway

import (
	"net/http"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"unibus.internal/internal/jsapi"
)

// The results of a request.
const (
	resultOK = iota
	resultRefused
	resultLimited
	resultFailed
	numResults
)

// metrics holds the metrics of a Gateway. No label contains a room or a user.
type metrics struct {
	requests      [numOperations][numResults]prometheus.Counter // resolved once, because a lookup by label allocates
	fenceFailures prometheus.Counter
	fenceDuration prometheus.Histogram
	consumers     prometheus.Gauge
	servedNodes   prometheus.Gauge
}

func newMetrics(g *Gateway) *metrics {
	made := promauto.With(g.cfg.Metrics)
	gauge := func(name, help string) prometheus.Gauge {
		return made.NewGauge(prometheus.GaugeOpts{Name: name, Help: help})
	}
	m := &metrics{
		consumers:   gauge("unibus_gateway_consumers", "Consumers of all rooms, as counted within the last minute."),
		servedNodes: gauge("unibus_gateway_served_nodes", "Nodes whose clients this gateway serves: 1, and more while another is silent."),
		fenceFailures: made.NewCounter(prometheus.CounterOpts{
			Name: "unibus_gateway_fence_failures_total", Help: "Attempts to fence a room that have failed, and are repeated.",
		}),
		fenceDuration: made.NewHistogram(prometheus.HistogramOpts{
			Name: "unibus_gateway_fence_duration_seconds", Help: "Time from a removal until this node has ended the user's deliveries.",
			Buckets: []float64{.005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10},
		}),
	}
	gauge("unibus_gateway_consumers_limit", "The quota of consumers for the whole cluster.").Set(float64(g.cfg.Limits.PerCluster))
	made.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "unibus_gateway_unfenced_rooms", Help: "Rooms in which this node stores no messages until it has fenced them.",
	}, func() float64 { return float64(g.fences.countBlocked(g.cfg.Now())) })
	requests := made.NewCounterVec(prometheus.CounterOpts{
		Name: "unibus_gateway_requests_total", Help: "JetStream requests, pulls and acks of users, by operation and result.",
	}, []string{"operation", "result"})
	for op := range numOperations {
		for result, label := range [numResults]string{"ok", "refused", "limited", "failed"} {
			m.requests[op][result] = requests.WithLabelValues(op.String(), label)
		}
	}
	return m
}

// count counts a request that has ended with err.
func (m *metrics) count(op operation, err error) {
	result := resultOK
	if err != nil {
		switch e := toAPIError(err); {
		case e.Code == http.StatusTooManyRequests || e.ErrCode == jsapi.CodeMaxConsumers:
			result = resultLimited
		case e.Code == http.StatusServiceUnavailable:
			result = resultFailed
		default:
			result = resultRefused
		}
	}
	m.requests[op][result].Inc()
}
