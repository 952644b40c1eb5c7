package queues

import (
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"
)

// metrics holds the work queue metrics. They have no labels, because a label must not reveal a room's name. The log
// identifies the affected queue instead.
type metrics struct {
	queues, waiting, oldest, delayed, open, unserved prometheus.Gauge
	deadLetters, lost, removed                       prometheus.Counter
}

// newMetrics creates the work queue metrics, and registers them with reg.
func newMetrics(reg prometheus.Registerer) metrics {
	factory := promauto.With(reg)
	gauge := func(name, help string) prometheus.Gauge {
		return factory.NewGauge(prometheus.GaugeOpts{Name: name, Help: help})
	}
	counter := func(name, help string) prometheus.Counter {
		return factory.NewCounter(prometheus.CounterOpts{Name: name, Help: help})
	}

	return metrics{
		queues:  gauge("unibus_queues", "Work queues in all rooms. Every node reports the same value."),
		waiting: gauge("unibus_queue_waiting_jobs", "Jobs waiting for a worker, in all queues. Every node reports the same value."),
		oldest:  gauge("unibus_queue_oldest_job_seconds", "Age of the oldest job waiting for a worker. Every node reports the same value."),
		delayed: gauge("unibus_queue_delayed_dead_letters",
			"Failed jobs that this node has not yet been able to record as dead letters. Sum over all nodes."),
		open:        gauge("unibus_queue_open_dead_letters", "Failed jobs that nobody has retried or discarded. Every node reports the same value."),
		unserved:    gauge("unibus_queue_unserved_queues", "Queues that have waiting jobs but no workers. Every node reports the same value."),
		removed:     counter("unibus_queue_removed_jobs_total", "Finished jobs that this node has deleted from job rooms. Sum over all nodes."),
		deadLetters: counter("unibus_queue_dead_letters_total", "Failed jobs that this node has recorded as dead letters. Sum over all nodes."),
		lost:        counter("unibus_queue_lost_jobs_total", "Unfinished jobs deleted by a room's retention limits. Sum over all nodes."),
	}
}
