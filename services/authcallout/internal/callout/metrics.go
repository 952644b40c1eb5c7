package callout

import (
	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/internal/control/workload"
	"unibus.internal/internal/natsd/sys"
)

// Metrics counts decisions. No label contains a username, a subject or a key.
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
			Help: "NATS login requests. The result is allow, deny, error (not answered) or probe (a self-test by unibus, which is not " +
				"logged). The audit log uses the same reason codes.",
		}, []string{"result", "reason"}),
		duration: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "unibus_auth_duration_seconds", Help: "Time taken to answer a NATS login request.",
			Buckets: []float64{.0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 1.5},
		}),
		queueDepth: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "unibus_auth_queue_depth",
			Help: "Login requests waiting to be processed.",
		}),
		shed: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "unibus_auth_shed_total",
			Help: "Login requests dropped without an answer because the queue was full or they had waited too long.",
		}),
		takeovers: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "unibus_auth_takeovers_total",
			Help: "Login requests that this auth service handled because the preferred auth service did not pick them up in time.",
		}),
		closedLogins: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "unibus_auth_closed_total",
			Help: "Login attempts that were disconnected rather than rejected, so that the client retries. While the service cannot confirm " +
				"that its access data is current, this is the only metric that counts logins.",
		}, []string{"reason"}),
		unusedResponses: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "unibus_auth_unused_total",
			Help: "Approved logins that never became a connection because nats-server stalled or crashed.",
		}),
	}
	m.startAtZero()
	reg.MustRegister(m.requests, m.duration, m.queueDepth, m.shed, m.takeovers, m.closedLogins, m.unusedResponses)
	return m
}

// startAtZero creates the time series for each reason for which a login can fail, so that a monitor sees the first
// failure as an increase.
func (m *Metrics) startAtZero() {
	// The reasons for closing a login's connection so that the client retries. Each also counts as a request that ended
	// in an error.
	closeReasons := []string{
		"no_lease", "no_barrier", "lease_lost", "unswept", "overloaded", "pace", "no_users", "restoring", "account_full", "grant_full",
		"no_leaves",
		workload.UnknownKey, workload.Outdated, workload.Early, workload.Restored,
	}
	for _, reason := range closeReasons {
		m.closedLogins.WithLabelValues(reason)
	}
	for _, reason := range append(closeReasons, "malformed", "late", "mint", "reply") {
		m.requests.WithLabelValues("error", reason)
	}

	// The reasons for rejecting a login.
	denyReasons := []string{
		reasonUnknown, "hook", "revoked", "suspended", "expired", "unknown_status", "broken_record", "too_many_rooms", "too_large", "kind",
		"anonymous", "jwt", "key", "nonce", "signature", "ambiguous", "token", reasonMalformedToken, "token_ended", "no_grant",
		reasonNotALeaf, reasonLeafToken, "leaf_rights", "key_disabled",
		"default_account", "rooms_and_default_account", "backup_without_account",
		workload.Malformed, workload.NoLogin, workload.Issuer, workload.Signature, workload.Claim, workload.Ended, workload.Lifetime,
		workload.Expired,
	}
	for _, reason := range denyReasons {
		m.requests.WithLabelValues("deny", reason)
	}
}

// EnforceMetrics counts the actions of an Enforcer. No label contains a username, a subject or a key.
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
			Name: "unibus_enforce_kicks_total",
			Help: "Requests to disconnect a client. The cause is narrowed (permissions reduced), expired (access expired), connect " +
				"(connected during an access change), cap (too many connections), sweep (found by the periodic connection check) or " +
				"lease_overdue (no contact with a quorum for UNIBUS_USER_TTL). Three causes only force a reconnect: session (the session " +
				"expires soon), widened (the client has not picked up new permissions) and resumed (a suspension was lifted).",
		}, []string{"why"}),
		duration: prometheus.NewHistogram(prometheus.HistogramOpts{
			Name: "unibus_enforce_kick_duration_seconds", Help: "Time that nats-server takes to answer a request to disconnect a client.",
			Buckets: []float64{.0005, .001, .0025, .005, .01, .025, .05, .1, .25, .5, 1},
		}),
		sweepFindings: prometheus.NewCounter(prometheus.CounterOpts{
			Name: "unibus_enforce_sweep_findings_total",
			Help: "Unauthorised connections that went unnoticed until the periodic check of all connections. Should be 0, except after all " +
				"auth services have restarted.",
		}),
		unconfirmed: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "unibus_enforce_unproven_total",
			Help: "Access changes and disconnects for which the service could not confirm that the connection was closed. Either a " +
				"nats-server was silent or unreachable, it refused the request, or the service had not loaded its access data (no_view).",
		}, []string{"why"}),
		unresponsiveServers: prometheus.NewGauge(prometheus.GaugeOpts{
			Name: "unibus_enforce_servers_silent", Help: "NATS servers that did not respond to the latest periodic check of all connections.",
		}),
	}

	// Create each time series now, so that a monitor sees the first event as an increase.
	for _, reason := range []string{"narrowed", "expired", "connect", "cap", "sweep", "session", "widened", "resumed", "lease_overdue"} {
		m.kicks.WithLabelValues(reason)
	}
	for _, reason := range []string{"no_view", string(sys.Silent), string(sys.Unreachable), string(sys.Refused)} {
		m.unconfirmed.WithLabelValues(reason)
	}

	reg.MustRegister(m.kicks, m.duration, m.sweepFindings, m.unconfirmed, m.unresponsiveServers)
	return m
}
