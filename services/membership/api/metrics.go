package api

import (
	"math"
	"net/http"
	"slices"
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promauto"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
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

// Collector returns the last results of Health as metrics. It makes no requests.
func (h *Health) Collector() prometheus.Collector { return collectorFunc(h.collect) }

// collectorFunc adapts a function to an unchecked prometheus.Collector.
type collectorFunc func(metricSink)

func (collectorFunc) Describe(chan<- *prometheus.Desc) {}

func (c collectorFunc) Collect(to chan<- prometheus.Metric) { c(to) }

// collect emits the metrics for readiness, the lease, the numbers of users and rooms, and the state of the internal
// streams.
func (h *Health) collect(sink metricSink) {
	ready, _ := h.Ready()
	sink.gauge(boolToFloat(ready), "unibus_ready", "1 if this node is ready to serve requests, as reported by /healthz.")
	for _, check := range h.checks() {
		sink.gauge(boolToFloat(check.failure == ""), "unibus_ready_check", "1 if this readiness check passes. /readyz lists the same checks.", "check", check.name)
	}

	leaseExpiry, hasLease := h.cfg.View.Lease()
	sink.gauge(max(0, leaseExpiry.Sub(h.cfg.Now()).Seconds())*boolToFloat(hasLease), "unibus_lease_remaining_seconds", // 0 without a lease
		"How much longer this node may authorise requests without hearing from a quorum. At 0, it stops serving the API.")
	sink.gauge(float64(h.cfg.Certs.NotAfter().Unix()), "unibus_tls_certificate_not_after_timestamp_seconds",
		"When the HTTPS API's certificate expires.", "role", "api")

	state := h.cfg.View.State()
	sink.gauge(float64(len(state.UnreadableRecords())), "unibus_kv_broken_records",
		"Stored access records that cannot be decoded. unibus denies the access that such a record describes.")

	users := map[[2]string]int{} // by role and status
	rooms := map[[3]string]int{} // by status, durable and encrypted
	for _, u := range state.Users() {
		status := string(u.Status)
		if u.Status == bus.Active && u.ExpiredAt(state.Now) {
			status = "expired"
		}
		users[[2]string{string(u.Role), status}]++
	}
	for _, r := range state.Rooms() {
		rooms[[3]string{string(r.Status), strconv.FormatBool(r.Durable), strconv.FormatBool(r.Encrypted)}]++
	}

	for k, n := range users {
		sink.gauge(float64(n), "unibus_users", "Number of users, by role and status (active, expired, suspended or revoked).", "role", k[0], "status", k[1])
	}
	for k, n := range rooms {
		sink.gauge(float64(n), "unibus_rooms", "Number of rooms, by status and by whether they are durable or encrypted.", "status", k[0], "durable", k[1],
			"encrypted", k[2])
	}
	collectSSOAccounts(sink, state)

	h.mu.Lock()
	reports := h.streamReports
	h.mu.Unlock()
	for _, r := range reports {
		sink.gauge(float64(r.Replicas), "unibus_kv_replicas_configured", "Configured replicas of one of unibus's internal streams. Should be 3.", "stream", r.Stream)
		if r.Leader == h.cfg.Node { // only the leader knows about its followers
			sink.gauge(float64(r.FollowersCurrent), "unibus_kv_followers_current",
				"Up-to-date followers of an internal stream. Should be 2. Only the stream's leader reports this.", "stream", r.Stream)
			sink.gauge(float64(r.MaxLag), "unibus_kv_max_follower_lag",
				"How many operations the slowest follower of an internal stream is behind. Only the stream's leader reports this.", "stream", r.Stream)
		}
		sink.gauge(float64(r.Messages), "unibus_kv_messages",
			"Messages in an internal stream, including old revisions and the markers that services write to check for a quorum.",
			"stream", r.Stream)
		sink.gauge(float64(r.Bytes), "unibus_kv_bytes", "Size of an internal stream.", "stream", r.Stream)
		if r.Stream == stream.Audit || r.Stream == stream.Access {
			sink.gauge(r.Missing.Seconds(), "unibus_audit_missing_seconds",
				"How much of the audit log's retention period is missing because entries were dropped early. Should be 0.", "stream", r.Stream)
		}
		if r.LimitBytes > 0 {
			sink.gauge(float64(r.LimitBytes), "unibus_kv_limit_bytes",
				"Size at which an internal stream rejects writes. Absent if the stream drops its oldest messages instead.", "stream", r.Stream)
			sink.gauge(r.UsedFraction(), "unibus_kv_filled_ratio",
				"How full an internal stream is, from 0 to 1. At 0.8, changes by non-admin users are rejected.", "stream", r.Stream)
		}
	}
}

// collectSSOAccounts emits metrics about single sign-on users, if single sign-on is configured. They warn of a delayed
// outage: if the identity provider is down or its groups were renamed, nobody's access is renewed, and all those users
// expire days later.
func collectSSOAccounts(sink metricSink, state access.State) {
	sso, _ := access.SSO(state)
	if sso.Issuer == "" {
		return
	}

	count := map[string]int{"current": 0, "lacking": 0, "expired": 0}
	var lastConfirmed time.Time
	for _, u := range state.Users() {
		identity := u.Account // Account is the user's single sign-on identity
		if identity == nil || !identity.BelongsTo(sso.SSOSettings) || u.Status == bus.Revoked {
			continue
		}
		if identity.SeenAt.After(lastConfirmed) {
			lastConfirmed = identity.SeenAt
		}
		switch {
		case u.ExpiredAt(state.Now):
			count["expired"]++
		case identity.LacksAt != nil: // their latest token lists no group that gives access
			count["lacking"]++
		default:
			count["current"]++
		}
	}

	for status, n := range count {
		sink.gauge(float64(n), "unibus_accounts",
			"Single sign-on users, by state: current, expired, or lacking (their latest token lists no group that gives access to a "+
				"room). Absent without single sign-on.", "is", status)
	}
	if sso.NeedsRefresh() && !lastConfirmed.IsZero() {
		sink.gauge(float64(lastConfirmed.Unix()), "unibus_account_newest_timestamp_seconds",
			"When the single sign-on provider last confirmed any user's identity. Absent unless sign-ins must be renewed.")

		// Clients renew after a third of the time for which access lasts.
		sink.gauge(float64(sso.Lasts)/3, "unibus_account_renewal_seconds",
			"Interval at which clients renew their single sign-on. Absent unless sign-ins must be renewed.")
	}
}

func boolToFloat(ok bool) float64 {
	if ok {
		return 1
	}
	return 0
}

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
	fullAt           *prometheus.GaugeVec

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
			"Changes whose audit log entry could not be stored. Such a change is rejected unless it removes access."),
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
		fullAt: factory.NewGaugeVec(prometheus.GaugeOpts{
			Name: "unibus_full_timestamp_seconds",
			Help: "When a capacity limit will be reached if usage keeps growing as in recent weeks. +Inf means never, or not enough data yet.",
		}, []string{"limit"}),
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
	for _, kind := range limitKinds {
		m.fullAt.WithLabelValues(kind).Set(math.Inf(1))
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
