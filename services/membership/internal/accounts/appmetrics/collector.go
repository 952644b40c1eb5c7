// Package appmetrics exports the usage and limits of application accounts as Prometheus metrics. The limits are
// cluster-wide, so every node queries all servers and exports the same values.
package appmetrics

import (
	"context"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus"
	"unibus.internal/internal/account/applimit"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/natsd/sys"
)

// Collector is a prometheus.Collector. A scrape gets the result of the last Refresh, because querying the servers takes
// seconds while one is down.
type Collector struct {
	view          *lease.View
	reservations  func(bus.AppAccount) *bus.AppReservations
	mostConsumers func() map[bus.AppAccount]int

	usage, limit, reserved, singleReplicaStreams, acceptsSingleReplicas, bounded *prometheus.Desc

	mu               sync.Mutex
	accounts         []bus.AppAccountInfo
	measuredAt       time.Time
	isAwaitingScrape bool // no scrape has read accounts since the last Refresh
}

// New returns a Collector that queries the servers over view's connection. reservations returns the space that an
// account's streams reserve, and mostConsumers returns each account's highest number of consumers on one stream. Both
// return nil if the value is unknown.
func New(view *lease.View, reservations func(bus.AppAccount) *bus.AppReservations, mostConsumers func() map[bus.AppAccount]int) *Collector {
	return &Collector{
		view: view, reservations: reservations, mostConsumers: mostConsumers,
		reserved: prometheus.NewDesc("unibus_app_account_reserved_bytes",
			"Disk or memory reserved by the max_bytes settings of an account's streams. It counts towards the account limit even if "+
				"the streams are empty.",
			[]string{"app_account", "resource"}, nil),
		usage: prometheus.NewDesc("unibus_app_account_usage",
			"An account's current usage of a resource: disk or memory (in bytes), streams, connections, or consumers (on the stream "+
				"that has the most).",
			[]string{"app_account", "resource"}, nil),
		limit: prometheus.NewDesc("unibus_app_account_limit", "An account's limit for a resource, in the same unit as unibus_app_account_usage.",
			[]string{"app_account", "resource"}, nil),
		singleReplicaStreams: prometheus.NewDesc("unibus_app_account_single_replica_streams",
			"Streams of an application account that have only one replica.", []string{"app_account"}, nil),
		acceptsSingleReplicas: prometheus.NewDesc("unibus_app_account_accepts_single_replicas",
			"1 if an application account accepts the risk of streams with one replica.", []string{"app_account"}, nil),
		bounded: prometheus.NewDesc("unibus_app_account_bounded",
			"1 if high disk or memory usage in an account is harmless, because max_bytes caps its streams below the limit. Any "+
				"streams without max_bytes must use at most 80% of the remaining space. Absent until every node has reported.",
			[]string{"app_account", "resource"}, nil),
	}
}

// maxUnreadAge is how old the cached result may get while nobody scrapes it.
const maxUnreadAge = 2 * time.Minute

// Refresh queries the servers for the usage and limits of all application accounts, and caches them for Collect. If the
// query fails, nothing is exported until a later one succeeds.
func (c *Collector) Refresh(ctx context.Context) {
	// Skip the query if the last result is recent and hasn't been scraped yet.
	c.mu.Lock()
	canSkip := c.isAwaitingScrape && c.view.Config().Now().Sub(c.measuredAt).Abs() < maxUnreadAge
	c.mu.Unlock()
	if canSkip {
		return
	}

	accounts := c.surveyAccounts(ctx)

	c.mu.Lock()
	defer c.mu.Unlock()
	c.accounts = accounts
	c.measuredAt = c.view.Config().Now()
	c.isAwaitingScrape = true
}

// surveyAccounts asks the servers for the usage and limits of all application accounts. It returns nil if that fails.
func (c *Collector) surveyAccounts(ctx context.Context) []bus.AppAccountInfo {
	mostConsumers := c.mostConsumers()
	nodes, err := c.view.Nodes(ctx)
	if err != nil {
		return nil
	}

	// Listing consumers is the most expensive part of the survey, so skip it if their counts are already known.
	survey := sys.AppSurvey{Conn: c.view.Config().Conn, Nodes: nodes, SkipsConsumers: mostConsumers != nil}
	list, err := survey.Run(ctx)
	if err != nil {
		return nil
	}

	for i, a := range list.Accounts {
		list.Accounts[i].Usage.Consumers = max(a.Usage.Consumers, mostConsumers[a.Name])
	}
	return list.Accounts
}

// Describe implements prometheus.Collector.
func (c *Collector) Describe(to chan<- *prometheus.Desc) {
	to <- c.usage
	to <- c.limit
	to <- c.reserved
	to <- c.singleReplicaStreams
	to <- c.acceptsSingleReplicas
	to <- c.bounded
}

// Collect implements prometheus.Collector. It makes no requests.
func (c *Collector) Collect(to chan<- prometheus.Metric) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.isAwaitingScrape = false

	for _, a := range c.accounts {
		name := string(a.Name)
		c.collectLimits(to, a)
		singleReplicaCount := 0
		for _, s := range a.Streams {
			if s.SingleReplica {
				singleReplicaCount++
			}
		}
		to <- prometheus.MustNewConstMetric(c.singleReplicaStreams, prometheus.GaugeValue, float64(singleReplicaCount), name)
		to <- booleanGauge(c.acceptsSingleReplicas, a.AcceptsSingleReplicas, name)
	}
}

// collectLimits exports each of an account's limits, along with the usage and the reserved space where those are known.
func (c *Collector) collectLimits(to chan<- prometheus.Metric, a bus.AppAccountInfo) {
	reservations := c.reservations(a.Name)
	for _, limit := range applimit.Of(a.Limits) {
		labels := []string{string(a.Name), limit.Key}
		to <- prometheus.MustNewConstMetric(c.limit, prometheus.GaugeValue, float64(limit.Get(a.Limits)), labels...)
		if limit.IsUsageMeasured {
			to <- prometheus.MustNewConstMetric(c.usage, prometheus.GaugeValue, float64(limit.Get(a.Usage)), labels...)
		}
		if r, ok := limit.Reservation(reservations); ok {
			to <- prometheus.MustNewConstMetric(c.reserved, prometheus.GaugeValue, float64(r.Reserved), labels...)
			to <- booleanGauge(c.bounded, r.IsBounded(limit.Get(a.Limits)), labels...)
		}
	}
}

func booleanGauge(desc *prometheus.Desc, isTrue bool, labels ...string) prometheus.Metric {
	value := 0.0
	if isTrue {
		value = 1
	}
	return prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, value, labels...)
}
