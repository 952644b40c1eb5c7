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

// withoutStartTime is an unchecked collector of all that another collects, except for startTimeMetric.
type withoutStartTime struct{ all prometheus.Collector }

func (withoutStartTime) Describe(chan<- *prometheus.Desc) {}

func (w withoutStartTime) Collect(to chan<- prometheus.Metric) {
	collected := make(chan prometheus.Metric)
	go func() {
		defer close(collected)
		w.all.Collect(collected)
	}()
	for m := range collected {
		if !strings.Contains(m.Desc().String(), startTimeMetric) {
			to <- m
		}
	}
}
