package api

import (
	"net/http"
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"unibus.internal/bus"
)

// metrics counts requests. No label contains a user, a room, an address, or a
// path that a client has chosen.
type metrics struct {
	requests         *prometheus.CounterVec
	duration         *prometheus.HistogramVec
	authRejected     *prometheus.CounterVec
	noncesRejected   *prometheus.CounterVec
	rateLimited      *prometheus.CounterVec
	auditFailed      prometheus.Counter
	auditDropped     prometheus.Counter
	confirmDuration  *prometheus.HistogramVec
	unconfirmed      *prometheus.CounterVec
	connsClosed      prometheus.Counter
	transfers        *prometheus.CounterVec
	transferredBytes *prometheus.CounterVec
	forwards         *prometheus.GaugeVec

	selfRotations prometheus.Counter
}

// newMetrics creates and registers the metrics of the API. dropped returns the number of entries that the audit log had
// to drop.
func newMetrics(reg prometheus.Registerer, dropped func() uint64) *metrics {
	factory := promauto.With(reg)
	counter := func(name, help string) prometheus.Counter {
		return factory.NewCounter(prometheus.CounterOpts{Name: name, Help: help})
	}
	// The known values of a label start at 0, so that Prometheus sees their first occurrence as an increase.
	counterVec := func(name, help, label string, knownValues ...string) *prometheus.CounterVec {
		v := factory.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, []string{label})
		for _, value := range knownValues {
			v.WithLabelValues(value)
		}
		return v
	}
	histogramVec := func(name, help string, labels ...string) *prometheus.HistogramVec {
		return factory.NewHistogramVec(prometheus.HistogramOpts{
			Name: name, Help: help,
			Buckets: []float64{.001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 15},
		}, labels)
	}

	m := &metrics{
		requests: factory.NewCounterVec(prometheus.CounterOpts{
			Name: "unibus_http_requests_total", Help: "API requests, by route (none if no route matched), method and status.",
		}, []string{"route", "method", "code"}),
		duration: histogramVec("unibus_http_request_duration_seconds", "Time from receiving an API request's headers to sending the response.",
			"route", "method"),
		authRejected: counterVec("unibus_auth_refused_total",
			"API requests that failed authentication. Reasons about the request are body, signature, skew (wrong clock), replay, run "+
				"(signed for another service process), enroll, account (invalid single sign-on token) and hook (invalid webhook secret, "+
				"answered with 404). Reasons about the user are unknown, revoked, suspended, expired, key_disabled and broken_record.", "reason",
			"body", "signature", "skew", "replay", "run", "enroll", "unknown", keyStatusRevoked, "suspended", "expired",
			"broken_record", "hook", "account", keyStatusDisabled),
		noncesRejected: counterVec("unibus_nonce_rejected_total",
			"Signed API requests rejected because their nonce was already used (replay) or could not be stored (unavailable).", "reason", "replay", "unavailable"),
		rateLimited: counterVec("unibus_rate_limited_total",
			"API requests rejected by a limit: the rate per IP address (address) or user (key), simultaneous requests (concurrency), "+
				"or the replay protection storage available to non-admin users (nonces).",
			"by",
			"address", "key", "concurrency", "nonces"),
		auditFailed: counter("unibus_audit_failed_total",
			"Changes whose audit log entry may be missing, because it wasn't stored within 30 seconds or before the service stopped. "+
				"A change whose entry is late is rejected unless it removes access."),
		auditDropped: counter("unibus_audit_suppressed_total",
			"Rejected requests left out of the audit log because the same user key caused too many."),
		confirmDuration: histogramVec("unibus_proof_duration_seconds",
			"Time from storing an access change until the cluster confirms that it is in effect. For changes that remove access "+
				"(narrows), this includes checking the connections on every server.",
			"change"),
		unconfirmed: counterVec("unibus_unproven_total",
			"Access changes that were stored but not confirmed (HTTP 202), because a nats-server did not respond (server) or a "+
				"service could still be using older access data (lease).", "why",
			reasonServer, reasonLease),
		connsClosed: counter("unibus_connections_closed_total",
			"Client connections closed by access changes and disconnect requests that this node handled."),
		transferredBytes: counterVec("unibus_blob_bytes_total", "Bytes of files received (in) and sent (out).",
			"direction", transferIn, transferOut),
		selfRotations: counter("unibus_self_rotations_total", "Keys that users replaced themselves."),
		transfers: factory.NewCounterVec(prometheus.CounterOpts{
			Name: "unibus_blob_transfers_total",
			Help: "Files received (in) and sent (out), whole or in part, by result (done, failed).",
		}, []string{"direction", "result"}),
		forwards: factory.NewGaugeVec(prometheus.GaugeOpts{
			Name: "unibus_forwards",
			Help: "Forwarders, which deliver a room's messages to another system, by state: works, stuck (the destination rejects messages) " +
				"or unheld (not running on any host).",
		}, []string{"is"}),
	}

	// Initialize the remaining known label values too.
	for _, direction := range []string{transferIn, transferOut} {
		m.transfers.WithLabelValues(direction, transferDone)
		m.transfers.WithLabelValues(direction, transferFailed)
	}
	m.confirmDuration.WithLabelValues(changeRemovesAccess)
	m.confirmDuration.WithLabelValues(changeOther)

	factory.NewCounterFunc(prometheus.CounterOpts{
		Name: "unibus_audit_dropped_total",
		Help: "Audit log entries lost because too many arrived at once or the cluster had no quorum for too long.",
	}, func() float64 { return float64(dropped()) })
	return m
}

// Label values of the metrics about transfers.
const (
	transferIn     = "in"
	transferOut    = "out"
	transferDone   = "done"
	transferFailed = "failed"
)

// registerTransferGauge registers the number of current transfers.
func (m *metrics) registerTransferGauge(reg prometheus.Registerer, count func() int) {
	reg.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "unibus_blob_transfers_in_flight", Help: "File transfers under way.",
	}, func() float64 { return float64(count()) }))
}

func (m *metrics) observeRequest(route, method string, status int, took time.Duration) {
	method = methodLabel(method)
	m.requests.WithLabelValues(route, method, strconv.Itoa(status)).Inc()
	m.duration.WithLabelValues(route, method).Observe(took.Seconds())
}

// Label values of the change confirmation metrics.
const (
	changeRemovesAccess = "narrows"
	changeOther         = "other"
	reasonServer        = "server"
	reasonLease         = "lease"
)

// observeChange updates the metrics for a committed change. A change is confirmed (c.Verified) once all services have
// applied it. observeChange records how long that took, or else counts the reason why the change wasn't confirmed.
func (m *metrics) observeChange(c bus.Change, took time.Duration) {
	m.connsClosed.Add(float64(c.Closed))
	switch {
	case c.Verified && c.Revision == 0: // the request only closed connections and wrote no record, so there is nothing to time
	case c.Verified && c.Servers != "": // the servers' connections were checked, so the change removed access
		m.confirmDuration.WithLabelValues(changeRemovesAccess).Observe(took.Seconds())
	case c.Verified:
		m.confirmDuration.WithLabelValues(changeOther).Observe(took.Seconds())
	case len(c.Unproven) > 0: // some servers didn't respond
		m.unconfirmed.WithLabelValues(reasonServer).Inc()
	default: // a service may still be using the old access data
		m.unconfirmed.WithLabelValues(reasonLease).Inc()
	}
}

// methodLabel replaces unknown methods by "other", because clients can invent any
// number of them.
func methodLabel(method string) string {
	switch method {
	case http.MethodGet, http.MethodHead, http.MethodPost, http.MethodPut, http.MethodPatch, http.MethodDelete, http.MethodOptions:
		return method
	}
	return "other"
}
