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

func newMetrics(reg prometheus.Registerer) metrics {
	made := promauto.With(reg)
	gauge := func(name, help string) prometheus.Gauge {
		return made.NewGauge(prometheus.GaugeOpts{Name: name, Help: help})
	}
	counter := func(name, help string) prometheus.Counter {
		return made.NewCounter(prometheus.CounterOpts{Name: name, Help: help})
	}
	return metrics{
		queues:      gauge("unibus_queues", "Work queues in all rooms."),
		waiting:     gauge("unibus_queue_waiting_jobs", "Jobs that wait for a worker, in all queues."),
		oldest:      gauge("unibus_queue_oldest_job_seconds", "Age of the oldest job that waits for a worker."),
		delayed:     gauge("unibus_queue_delayed_dead_letters", "Failed jobs whose dead letter this node could not store yet."),
		open:        gauge("unibus_queue_open_dead_letters", "Dead letters that nobody has retried or discarded."),
		unserved:    gauge("unibus_queue_unserved_queues", "Queues in which jobs wait, and on which no worker works."),
		removed:     counter("unibus_queue_removed_jobs_total", "Finished jobs that this node has removed from job rooms."),
		deadLetters: counter("unibus_queue_dead_letters_total", "Dead letters that this node has stored."),
		lost:        counter("unibus_queue_lost_jobs_total", "Unfinished jobs that the retention of a room has removed."),
	}
}
