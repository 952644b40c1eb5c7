package callout

import (
	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus/sys"
	"unibus.internal/internal/workload"
)

// Metrics counts decisions. No label contains a handle, a subject or a key.
type Metrics struct {
	requests   *prometheus.CounterVec
	duration   prometheus.Histogram
	queueDepth prometheus.Gauge
	shed       prometheus.Counter

	takeovers       prometheus.Counter
	closedLogins    *prometheus.CounterVec
	unusedResponses prometheus.Counter
}

// NewMetrics registers the metrics of a Service.
func NewMetrics(reg prometheus.Registerer) *Metrics {
	m := &Metrics{
		requests: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "unibus_auth_requests_total",
			Help: "Authorization requests, by result (allow, deny, error if not answered, or probe for those of unibus itself) and reason.",
		}, []string{"result", "reason"}),
		duration: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "unibus_auth_duration_seconds", Help: "Time from the receipt of a request to its answer.",
			Buckets: []float64{.0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 1.5},
		}),
		queueDepth: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "unibus_auth_queue_depth",
			Help: "Authorization requests that wait for a worker.",
		}),
		shed: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "unibus_auth_shed_total",
			Help: "Authorization requests dropped without an answer, because there were too many or they were too old.",
		}),
		takeovers: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "unibus_auth_takeovers_total",
			Help: "Authorization requests taken after a wait, because the auth service before this one did not claim them.",
		}),
		closedLogins: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "unibus_auth_closed_total",
			Help: "Logins closed without an answer, so that their clients try again, by reason.",
		}, []string{"reason"}),
		unusedResponses: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "unibus_auth_unused_total",
			Help: "Admissions that expired before their server reported a connection, because it had stalled or died.",
		}),
	}
	m.startAtZero()
	reg.MustRegister(m.requests, m.duration, m.queueDepth, m.shed, m.takeovers, m.closedLogins, m.unusedResponses)
	return m
}

// startAtZero creates the series of each reason for which a login fails, so that a monitor sees the first one as an increase.
func (m *Metrics) startAtZero() {
	closed := []string{
		"no_lease", "no_barrier", "lease_lost", "unswept", "overloaded", "pace", "no_users", "restoring", "account_full", "grant_full",
		"no_leaves",
		workload.UnknownKey, workload.Outdated, workload.Early, workload.Restored,
	}
	for _, reason := range closed {
		m.closedLogins.WithLabelValues(reason)
	}
	for _, reason := range append(closed, "malformed", "mint", "reply") {
		m.requests.WithLabelValues("error", reason)
	}
	denied := []string{
		reasonUnknown, "hook", "revoked", "suspended", "expired", "unknown_status", "broken_record", "too_many_rooms", "too_large", "kind",
		"anonymous", "jwt", "key", "nonce", "signature", "ambiguous", "token", reasonMalformedToken, "token_ended", "no_grant",
		reasonNotALeaf, reasonLeafToken, "leaf_rights",
		"default_account", "rooms_and_default_account", "backup_without_account",
		workload.Malformed, workload.NoLogin, workload.Issuer, workload.Signature, workload.Claim, workload.Ended, workload.Lifetime,
		workload.Expired,
	}
	for _, reason := range denied {
		m.requests.WithLabelValues("deny", reason)
	}
}

// EnforceMetrics counts the actions of an Enforcer. No label contains a handle, a
// subject or a key.
type EnforceMetrics struct {
	kicks               *prometheus.CounterVec
	duration            prometheus.Histogram
	sweepFindings       prometheus.Counter
	unconfirmed         *prometheus.CounterVec
	unresponsiveServers prometheus.Gauge
}

// NewEnforceMetrics registers the metrics of an Enforcer.
func NewEnforceMetrics(reg prometheus.Registerer) *EnforceMetrics {
	m := &EnforceMetrics{
		kicks: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "unibus_enforce_kicks_total", Help: "Requests to close a connection, by reason.",
		}, []string{"why"}),
		duration: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "unibus_enforce_kick_duration_seconds", Help: "Time from the request to close a connection to the server's answer.",
			Buckets: []float64{.0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1},
		}),
		sweepFindings: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "unibus_enforce_sweep_findings_total", Help: "Forbidden connections that only a sweep found. Should be 0.",
		}),
		unconfirmed: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "unibus_enforce_unproven_total",
			Help: "Changes and closings acknowledged without proof that the connection is closed, by reason.",
		}, []string{"why"}),
		unresponsiveServers: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "unibus_enforce_servers_silent", Help: "Servers that did not list their connections at the last sweep.",
		}),
	}
	for _, reason := range []string{"narrowed", "expired", "connect", "cap", "sweep", "session", "widened", "resumed", "lease_overdue"} {
		m.kicks.WithLabelValues(reason)
	}
	for _, reason := range []string{"no_view", string(sys.Silent), string(sys.Unreachable), string(sys.Refused)} {
		m.unconfirmed.WithLabelValues(reason)
	}
	reg.MustRegister(m.kicks, m.duration, m.sweepFindings, m.unconfirmed, m.unresponsiveServers)
	return m
}
