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

func (h *Health) collect(to metricSink) {
	ready, _ := h.Ready()
	to.gauge(boolToFloat(ready), "unibus_ready", "1 if this node is ready to serve requests, as reported by /healthz.")
	for _, k := range h.checks() {
		to.gauge(boolToFloat(k.failure == ""), "unibus_ready_check", "1 if this readiness check passes. /readyz lists the same checks.", "check", k.name)
	}
	until, held := h.cfg.View.Lease()
	to.gauge(max(0, until.Sub(h.cfg.Now()).Seconds())*boolToFloat(held), "unibus_lease_remaining_seconds",
		"How much longer this node may authorise requests without hearing from a quorum. At 0, it stops serving the API.")
	to.gauge(float64(h.cfg.Certs.NotAfter().Unix()), "unibus_tls_certificate_not_after_timestamp_seconds",
		"When the HTTPS API's certificate expires.", "role", "api")
	state := h.cfg.View.State()
	to.gauge(float64(len(state.UnreadableRecords())), "unibus_kv_broken_records",
		"Stored access records that cannot be decoded. unibus denies the access that such a record describes.")
	users := map[[2]string]int{}
	rooms := map[[3]string]int{}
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
		to.gauge(float64(n), "unibus_users", "Number of users, by role and status (active, expired, suspended or revoked).", "role", k[0], "status", k[1])
	}
	for k, n := range rooms {
		to.gauge(float64(n), "unibus_rooms", "Number of rooms, by status and by whether they are durable or encrypted.", "status", k[0], "durable", k[1],
			"encrypted", k[2])
	}
	collectSSOAccounts(to, state)
	h.mu.Lock()
	reports := h.streamReports
	h.mu.Unlock()
	for _, r := range reports {
		to.gauge(float64(r.Replicas), "unibus_kv_replicas_configured", "Configured replicas of one of unibus's internal streams. Should be 3.", "stream", r.Stream)
		if r.Leader == h.cfg.Node { // only the leader knows about its followers
			to.gauge(float64(r.FollowersCurrent), "unibus_kv_followers_current",
				"Up-to-date followers of an internal stream. Should be 2. Only the stream's leader reports this.", "stream", r.Stream)
			to.gauge(float64(r.MaxLag), "unibus_kv_max_follower_lag",
				"How many operations the slowest follower of an internal stream is behind. Only the stream's leader reports this.", "stream", r.Stream)
		}
		to.gauge(float64(r.Messages), "unibus_kv_messages",
			"Messages in an internal stream, including old revisions and the markers that services write to check for a quorum.",
			"stream", r.Stream)
		to.gauge(float64(r.Bytes), "unibus_kv_bytes", "Size of an internal stream.", "stream", r.Stream)
		if r.Stream == stream.Audit || r.Stream == stream.Access {
			to.gauge(r.Missing.Seconds(), "unibus_audit_missing_seconds",
				"How much of the audit log's retention period is missing because entries were dropped early. Should be 0.", "stream", r.Stream)
		}
		if r.LimitBytes > 0 {
			to.gauge(float64(r.LimitBytes), "unibus_kv_limit_bytes",
				"Size at which an internal stream rejects writes. Absent if the stream drops its oldest messages instead.", "stream", r.Stream)
			to.gauge(r.UsedFraction(), "unibus_kv_filled_ratio",
				"How full an internal stream is, from 0 to 1. At 0.8, changes by non-admin users are rejected.", "stream", r.Stream)
		}
	}
}

// collectSSOAccounts exports the status of SSO users. If the identity provider is down or its groups were
// renamed, no access is refreshed, and all those users expire days later.
func collectSSOAccounts(to metricSink, state access.State) {
	sso, _ := access.SSO(state)
	if sso.Issuer == "" {
		return
	}
	count := map[string]int{"current": 0, "lacking": 0, "expired": 0}
	var newest time.Time
	for _, u := range state.Users() {
		a := u.Account
		if a == nil || !a.BelongsTo(sso.SSOSettings) || u.Status == bus.Revoked {
			continue
		}
		if a.SeenAt.After(newest) {
			newest = a.SeenAt
		}
		switch {
		case u.ExpiredAt(state.Now):
			count["expired"]++
		case a.LacksAt != nil:
			count["lacking"]++
		default:
			count["current"]++
		}
	}
	for is, n := range count {
		to.gauge(float64(n), "unibus_accounts",
			"Single sign-on users, by state: current, expired, or lacking (their latest token lists no group that gives access to a "+
				"room). Absent without single sign-on.", "is", is)
	}
	if sso.NeedsRefresh() && !newest.IsZero() {
		to.gauge(float64(newest.Unix()), "unibus_account_newest_timestamp_seconds",
			"When the single sign-on provider last confirmed any user's identity. Absent unless sign-ins must be renewed.")
		to.gauge(float64(sso.Lasts)/3, "unibus_account_renewal_seconds",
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

// newMetrics registers the metrics of the API. dropped returns the number of entries that the audit log
// had to drop.
func newMetrics(reg prometheus.Registerer, dropped func() uint64) *metrics {
	made := promauto.With(reg)
	counter := func(name, help string) prometheus.Counter {
		return made.NewCounter(prometheus.CounterOpts{Name: name, Help: help})
	}
	// The known values of a label start at 0, so that a monitor sees the first one as an increase.
	counters := func(name, help, label string, known ...string) *prometheus.CounterVec {
		v := made.NewCounterVec(prometheus.CounterOpts{Name: name, Help: help}, []string{label})
		for _, value := range known {
			v.WithLabelValues(value)
		}
		return v
	}
	times := func(name, help string, labels ...string) *prometheus.HistogramVec {
		return made.NewHistogramVec(prometheus.HistogramOpts{
			Name: name, Help: help,
			Buckets: []float64{.001, .0025, .005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 15},
		}, labels)
	}
	m := &metrics{
		requests: made.NewCounterVec(prometheus.CounterOpts{
			Name: "unibus_http_requests_total", Help: "API requests, by route (none if no route matched), method and status.",
		}, []string{"route", "method", "code"}),
		duration: times("unibus_http_request_duration_seconds", "Time from receiving an API request's headers to sending the response.",
			"route", "method"),
		authRejected: counters("unibus_auth_refused_total",
			"API requests that failed authentication. Reasons about the request are body, signature, skew (wrong clock), replay, run "+
				"(signed for another service process), enroll, account (invalid single sign-on token) and hook (invalid webhook secret, "+
				"answered with 404). Reasons about the user are unknown, revoked, suspended, expired, key_disabled and broken_record.", "reason",
			"body", "signature", "skew", "replay", "run", "enroll", "unknown", keyStatusRevoked, "suspended", "expired",
			"broken_record", "hook", "account", keyStatusDisabled),
		noncesRejected: counters("unibus_nonce_rejected_total",
			"Signed API requests rejected because their nonce was already used (replay) or could not be stored (unavailable).", "reason", "replay", "unavailable"),
		rateLimited: counters("unibus_rate_limited_total",
			"API requests rejected by a limit: the rate per IP address (address) or user (key), simultaneous requests (concurrency), "+
				"or the replay protection storage available to non-admin users (nonces).",
			"by",
			"address", "key", "concurrency", "nonces"),
		auditFailed: counter("unibus_audit_failed_total",
			"Changes whose audit log entry could not be stored. Such a change is rejected unless it removes access."),
		auditDropped: counter("unibus_audit_suppressed_total",
			"Rejected requests left out of the audit log because the same user key caused too many."),
		confirmDuration: times("unibus_proof_duration_seconds",
			"Time from storing an access change until the cluster confirms that it is in effect. For changes that remove access "+
				"(narrows), this includes checking the connections on every server.",
			"change"),
		unconfirmed: counters("unibus_unproven_total",
			"Access changes that were stored but not confirmed (HTTP 202), because a nats-server did not respond (server) or a "+
				"service could still be using older access data (lease).", "why",
			reasonServer, reasonLease),
		connsClosed: counter("unibus_connections_closed_total",
			"Client connections closed by access changes and disconnect requests that this node handled."),
		transferredBytes: counters("unibus_blob_bytes_total", "Bytes of files received (in) and sent (out).",
			"direction", transferIn, transferOut),
		selfRotations: counter("unibus_self_rotations_total", "Keys that users replaced themselves."),
		transfers: made.NewCounterVec(prometheus.CounterOpts{
			Name: "unibus_blob_transfers_total",
			Help: "Files received (in) and sent (out), whole or in part, by result (done, failed).",
		}, []string{"direction", "result"}),
		fullAt: made.NewGaugeVec(prometheus.GaugeOpts{
			Name: "unibus_full_timestamp_seconds",
			Help: "When a capacity limit will be reached if usage keeps growing as in recent weeks. +Inf means never, or not enough data yet.",
		}, []string{"limit"}),
		forwards: made.NewGaugeVec(prometheus.GaugeOpts{
			Name: "unibus_forwards",
			Help: "Forwarders, which deliver a room's messages to another system, by state: works, stuck (the destination rejects messages) " +
				"or unheld (not running on any host).",
		}, []string{"is"}),
	}
	for _, way := range []string{transferIn, transferOut} {
		m.transfers.WithLabelValues(way, transferDone)
		m.transfers.WithLabelValues(way, transferFailed)
	}
	for _, kind := range limitKinds {
		m.fullAt.WithLabelValues(kind).Set(math.Inf(1))
	}
	m.confirmDuration.WithLabelValues(changeNarrows)
	m.confirmDuration.WithLabelValues(changeOther)
	made.NewCounterFunc(prometheus.CounterOpts{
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
	changeNarrows = "narrows"
	changeOther   = "other"
	reasonServer  = "server"
	reasonLease   = "lease"
)

// observeChange updates the metrics for a committed change. It records the duration only if all services confirmed the
// change. A request that only closes connections commits no record, so its duration is not recorded.
func (m *metrics) observeChange(c bus.Change, took time.Duration) {
	m.connsClosed.Add(float64(c.Closed))
	switch {
	case c.Verified && c.Revision == 0:
	case c.Verified && c.Servers != "":
		m.confirmDuration.WithLabelValues(changeNarrows).Observe(took.Seconds())
	case c.Verified:
		m.confirmDuration.WithLabelValues(changeOther).Observe(took.Seconds())
	case len(c.Unproven) > 0:
		m.unconfirmed.WithLabelValues(reasonServer).Inc()
	default:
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
