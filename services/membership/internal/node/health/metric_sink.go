package health

import (
	"slices"

	"github.com/prometheus/client_golang/prometheus"
)

// metricSink receives metrics that are computed at scrape time.
type metricSink chan<- prometheus.Metric

// add emits one metric sample. labels holds alternating label names and values.
func (s metricSink) add(kind prometheus.ValueType, value float64, name, help string, labels ...string) {
	var names, values []string
	for pair := range slices.Chunk(labels, 2) {
		names = append(names, pair[0])
		values = append(values, pair[1])
	}
	s <- prometheus.MustNewConstMetric(prometheus.NewDesc(name, help, names, nil), kind, value, values...)
}

func (s metricSink) gauge(value float64, name, help string, labels ...string) {
	s.add(prometheus.GaugeValue, value, name, help, labels...)
}

func (s metricSink) counter(value float64, name, help string, labels ...string) {
	s.add(prometheus.CounterValue, value, name, help, labels...)
}

// collectorFunc adapts a function to an unchecked prometheus.Collector.
type collectorFunc func(metricSink)

func (collectorFunc) Describe(chan<- *prometheus.Desc) {}

func (c collectorFunc) Collect(to chan<- prometheus.Metric) { c(to) }

func boolToFloat(ok bool) float64 {
	if ok {
		return 1
	}
	return 0
}
