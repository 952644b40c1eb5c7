package appwatch

import (
	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus"
)

var (
	siteLinkedDesc = prometheus.NewDesc("unibus_site_linked",
		"1 if a remote site has a leaf node connection, and 0 if it is away. Absent while the node that may have its link isn't reporting.",
		[]string{"app_account", "site"}, nil)
	siteSinceDesc = prometheus.NewDesc("unibus_site_since_timestamp_seconds",
		"When a site linked or, if it is away, when it was last seen. Absent if it has never been seen.", []string{"app_account", "site"}, nil)
	siteInfoDesc = prometheus.NewDesc("unibus_site_info",
		"Always 1. The label gives the nats-server version that a site last reported.", []string{"app_account", "site", "version"}, nil)
	siteBacklogDesc = prometheus.NewDesc("unibus_site_backlog_messages",
		"Messages that mirrors and sources have yet to copy, in the direction to_cluster or to_site. Absent while the number is unknown, "+
			"for example while the site is away.", []string{"app_account", "site", "direction"}, nil)
	siteProblemDesc = prometheus.NewDesc("unibus_site_problem",
		"1 while a site has this problem, and absent otherwise. The problems are cloned, rewound, stale_mirror, outdated and flapping.",
		[]string{"app_account", "site", "problem"}, nil)
)

// exportSite exports the metrics of one remote site, leaving out values that are unknown.
func (e exporter) exportSite(s bus.SiteStatus) {
	account, name := string(s.Account), string(s.Name)
	if s.State != bus.SiteUnknown {
		e.gauge(siteLinkedDesc, oneIf(s.State == bus.SiteLinked), account, name)
	}
	if !s.Since.IsZero() {
		e.gauge(siteSinceDesc, float64(s.Since.Unix()), account, name)
	}
	if s.Version != "" {
		e.gauge(siteInfoDesc, 1, account, name, labelOf(s.Version))
	}
	for direction, backlog := range map[string]*uint64{"to_cluster": s.BacklogToCluster, "to_site": s.BacklogToSite} {
		if backlog != nil {
			e.gauge(siteBacklogDesc, float64(*backlog), account, name, direction)
		}
	}
	for _, problem := range s.Problems {
		e.gauge(siteProblemDesc, 1, account, name, string(problem))
	}
}
