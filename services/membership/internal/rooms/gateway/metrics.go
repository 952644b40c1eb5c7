package gateway

import (
	"net/http"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"unibus.internal/internal/natsd/jsapi"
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
	factory := promauto.With(g.cfg.Metrics)
	gauge := func(name, help string) prometheus.Gauge {
		return factory.NewGauge(prometheus.GaugeOpts{Name: name, Help: help})
	}

	m := &metrics{
		consumers: gauge("unibus_gateway_consumers", "JetStream consumers in all rooms, counted within the last minute."),
		servedNodes: gauge("unibus_gateway_served_nodes",
			"Number of nodes for which this service handles JetStream requests in rooms. Normally 1, and higher while it covers for "+
				"an unresponsive node."),
		fenceFailures: factory.NewCounter(prometheus.CounterOpts{
			Name: "unibus_gateway_fence_failures_total",
			Help: "Failed attempts to stop JetStream deliveries to a user who was removed from a room. They are retried automatically.",
		}),
		fenceDuration: factory.NewHistogram(prometheus.HistogramOpts{
			Name:    "unibus_gateway_fence_duration_seconds",
			Help:    "Time from removing a user from a room until this node has stopped JetStream deliveries to them.",
			Buckets: []float64{.005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10},
		}),
	}

	gauge("unibus_gateway_consumers_limit", "Maximum number of JetStream consumers in all rooms together.").Set(float64(g.cfg.Limits.PerCluster))
	factory.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "unibus_gateway_unfenced_rooms",
		Help: "Rooms in which this node has paused storing messages until deliveries to a removed user have stopped. Should be 0.",
	}, func() float64 { return float64(g.fences.countBlocked(g.cfg.Now())) })

	requests := factory.NewCounterVec(prometheus.CounterOpts{
		Name: "unibus_gateway_requests_total",
		Help: "JetStream API requests, pulls and acks in rooms. The result is ok, refused, limited (quota or rate limit) or failed (no " +
			"quorum or stream leader).",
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
		switch apiErr := toAPIError(err); {
		case apiErr.Code == http.StatusTooManyRequests || apiErr.ErrCode == jsapi.CodeMaxConsumers:
			result = resultLimited
		case apiErr.Code == http.StatusServiceUnavailable:
			result = resultFailed
		default:
			result = resultRefused
		}
	}
	m.requests[op][result].Inc()
}
