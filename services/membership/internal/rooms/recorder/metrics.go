package recorder

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// metrics holds the metrics of a Recorder. No label contains a room or a user.
type metrics struct {
	rooms          prometheus.Gauge
	unrecorded     prometheus.Gauge
	reserved       prometheus.Gauge
	reservable     prometheus.Gauge
	recorded       prometheus.Counter
	duplicates     prometheus.Counter
	rejected       *prometheus.CounterVec
	streamErrors   prometheus.Counter
	storeDuration  prometheus.Histogram
	publishStreams prometheus.Gauge
}

func newMetrics(reg prometheus.Registerer) *metrics {
	factory := promauto.With(reg)
	gauge := func(name, help string) prometheus.Gauge {
		return factory.NewGauge(prometheus.GaugeOpts{Name: name, Help: help})
	}
	counter := func(name, help string) prometheus.Counter {
		return factory.NewCounter(prometheus.CounterOpts{Name: name, Help: help})
	}

	m := &metrics{
		rooms: gauge("unibus_recorder_rooms", "Durable rooms (rooms that store their messages) known to this node."),
		unrecorded: gauge("unibus_recorder_unrecorded_rooms",
			"Durable rooms whose messages this node cannot store. It retries every 10 seconds, and the other nodes store them meanwhile."),
		reserved: gauge("unibus_recorder_reserved_bytes", "Space that durable rooms and files reserve on each node."),
		reservable: gauge("unibus_recorder_reserved_limit_bytes",
			"Maximum space that durable rooms and files can reserve on each node. Non-admin users can use 80% of it."),
		recorded:       counter("unibus_recorder_messages_total", "Messages that this node has stored in durable rooms."),
		duplicates:     counter("unibus_recorder_duplicates_total", "Messages to durable rooms that were ignored as duplicates."),
		streamErrors:   counter("unibus_recorder_stream_errors_total", "Failed attempts to open the stream of a durable room."),
		publishStreams: gauge("unibus_recorder_lines", "Dedicated connections that clients have opened to publish to durable rooms at a high rate."),
		rejected: factory.NewCounterVec(prometheus.CounterOpts{
			Name: "unibus_recorder_refused_total",
			Help: "Messages that a durable room did not accept. Client errors are malformed, forbidden, clear_text (the room requires " +
				"encryption) and condition (wrong expected sequence number). Limits are rate, quota, full (no message is old enough to " +
				"delete) and share (the sender's share of the room is full). Cluster problems are unavailable (no quorum, or a member is " +
				"still being removed), not_sent, no_leader, not_stored, lost (the stream is gone) and unknown (timed out, so it may " +
				"have been stored).",
		}, []string{"why"}),
		storeDuration: factory.NewHistogram(prometheus.HistogramOpts{
			Name: "unibus_recorder_duration_seconds", Help: "Time from the arrival of a message until a quorum has stored it.",
			Buckets: []float64{.0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2},
		}),
	}

	for _, why := range []string{
		"malformed", "clear_text", "forbidden", "unavailable", "quota", "full", "share",
		"rate", "not_sent", "no_leader", "not_stored", "lost", "unknown", "condition",
	} {
		m.rejected.WithLabelValues(why) // start at zero, so that a monitor sees the first one as an increase
	}
	return m
}
