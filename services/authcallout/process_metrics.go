package main

import (
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
)

const startTimeMetric = "process_start_time_seconds"

// registerProcessMetrics registers the usual metrics of a Go process. Alerts need its start time, for which the library reads
// /proc/stat. The unit's sandbox hides that file, so the process reports this one metric itself.
func registerProcessMetrics(reg prometheus.Registerer, started time.Time) {
	process := collectors.NewProcessCollector(collectors.ProcessCollectorOpts{})
	startTime := newGaugeFunc(startTimeMetric, "Start time of the process since unix epoch in seconds.", func() float64 {
		return float64(started.Unix())
	})
	reg.MustRegister(collectors.NewGoCollector(), withoutStartTime{process}, startTime)
}

// withoutStartTime wraps a collector and omits its startTimeMetric. It describes no metrics, which makes it an
// unchecked collector.
type withoutStartTime struct{ inner prometheus.Collector }

func (withoutStartTime) Describe(chan<- *prometheus.Desc) {}

// Collect passes on all metrics of the wrapped collector, except for the process's start time.
func (w withoutStartTime) Collect(out chan<- prometheus.Metric) {
	collected := make(chan prometheus.Metric)
	go func() {
		defer close(collected)
		w.inner.Collect(collected)
	}()

	for m := range collected {
		if !strings.Contains(m.Desc().String(), startTimeMetric) {
			out <- m
		}
	}
}
