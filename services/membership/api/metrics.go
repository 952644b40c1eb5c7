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
	to.gauge(boolToFloat(ready), "unibus_ready", "1 if this node serves, as in /healthz.")
	for _, k := range h.checks() {
		to.gauge(boolToFloat(k.failure == ""), "unibus_ready_check", "1 if this check of /healthz passes.", "check", k.name)
	}
	until, held := h.cfg.View.Lease()
	to.gauge(max(0, until.Sub(h.cfg.Now()).Seconds())*boolToFloat(held), "unibus_lease_remaining_seconds",
		"Time for which this node may still decide about access. 0 without a lease.")
	to.gauge(float64(h.cfg.Certs.NotAfter().Unix()), "unibus_tls_certificate_not_after_timestamp_seconds",
		"Expiry of the API's certificate.", "role", "api")
	state := h.cfg.View.State()
	to.gauge(float64(len(state.UnreadableRecords())), "unibus_kv_broken_records",
		"Records that cannot be decoded. Each denies access to its own key.")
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
		to.gauge(float64(n), "unibus_users", "Users by role and status.", "role", k[0], "status", k[1])
	}
	for k, n := range rooms {
		to.gauge(float64(n), "unibus_rooms", "Rooms by status, durable and encrypted.", "status", k[0], "durable", k[1],
			"encrypted", k[2])
	}
	collectSSOAccounts(to, state)
	h.mu.Lock()
	reports := h.reports
	h.mu.Unlock()
	for _, r := range reports {
		to.gauge(float64(r.Replicas), "unibus_kv_replicas_configured", "Configured replicas of a stream.", "stream", r.Stream)
		if r.Leader == h.cfg.Node { // only the leader knows about its followers
			to.gauge(float64(r.FollowersCurrent), "unibus_kv_followers_current",
				"Followers of a stream that are up to date.", "stream", r.Stream)
			to.gauge(float64(r.MaxLag), "unibus_kv_max_follower_lag",
				"Operations that the slowest follower of a stream still lacks.", "stream", r.Stream)
		}
		to.gauge(float64(r.Messages), "unibus_kv_messages", "Messages in a stream, including barriers and history.",
			"stream", r.Stream)
		to.gauge(float64(r.Bytes), "unibus_kv_bytes", "Size of a stream in bytes.", "stream", r.Stream)
		if r.Stream == stream.Audit || r.Stream == stream.Access {
			to.gauge(r.Missing.Seconds(), "unibus_audit_missing_seconds",
				"How much too early the audit has dropped entries. Should be 0.", "stream", r.Stream)
		}
		if r.LimitBytes > 0 {
			to.gauge(float64(r.LimitBytes), "unibus_kv_limit_bytes",
				"Size at which a stream refuses writes. Missing if the stream drops its oldest messages instead.", "stream", r.Stream)
			to.gauge(r.UsedFraction(), "unibus_kv_filled_ratio",
				"Used part of a stream's limits. From 0.8 on members can change nothing.", "stream", r.Stream)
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
			"Users with a company account: current, lacking (the newest token names no group that opens rooms, or no groups at all) or expired.", "is", is)
	}
	if sso.NeedsRefresh() && !newest.IsZero() {
		to.gauge(float64(newest.Unix()), "unibus_account_newest_timestamp_seconds", "When the provider last vouched for anybody.")
		to.gauge(float64(sso.Lasts)/3, "unibus_account_renewal_seconds",
			"How often clients have the provider vouch for their users.")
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
		duration: times("unibus_http_request_duration_seconds", "Time from the headers of a request to its answer.",
			"route", "method"),
		authRejected: counters("unibus_auth_refused_total", "Requests answered 401, by reason.", "reason",
			"body", "signature", "skew", "replay", "run", "enroll", "unknown", keyStatusRevoked, "suspended", "expired",
			"broken_record", "hook", "account"),
		noncesRejected: counters("unibus_nonce_rejected_total",
			"Refused nonces: used before (replay), or not stored (unavailable).", "reason", "replay", "unavailable"),
		rateLimited: counters("unibus_rate_limited_total",
			"Requests refused by a limit: the rate of an address or a key, the requests in flight (concurrency), or the members' share of nonces.",
			"by",
			"address", "key", "concurrency", "nonces"),
		auditFailed: counter("unibus_audit_failed_total",
			"Changes whose audit entry could not be stored. Only those that take access away were made."),
		auditDropped: counter("unibus_audit_suppressed_total",
			"Refusals left out of the audit because one key caused too many."),
		confirmDuration: times("unibus_proof_duration_seconds",
			"Time from the write of a change to its proof. For changes that take access away (narrows) this includes asking all servers.",
			"change"),
		unconfirmed: counters("unibus_unproven_total",
			"Changes answered 202, because a server did not answer (server) or a lease had not ended (lease).", "why",
			reasonServer, reasonLease),
		connsClosed: counter("unibus_connections_closed_total",
			"Connections closed for the changes and kicks that this node handled."),
		transferredBytes: counters("unibus_blob_bytes_total", "Bytes of files received (in) and sent (out).",
			"direction", transferIn, transferOut),
		selfRotations: counter("unibus_self_rotations_total", "Keys that users replaced themselves."),
		transfers: made.NewCounterVec(prometheus.CounterOpts{
			Name: "unibus_blob_transfers_total",
			Help: "Files received (in) and sent (out), whole or in part, by result (done, failed).",
		}, []string{"direction", "result"}),
		fullAt: made.NewGaugeVec(prometheus.GaugeOpts{
			Name: "unibus_full_timestamp_seconds",
			Help: "When the first limit of a kind is reached, at the pace of the last weeks. +Inf: never, or not known yet.",
		}, []string{"limit"}),
		forwards: made.NewGaugeVec(prometheus.GaugeOpts{
			Name: "unibus_forwards", Help: "Forwards by state: works, stuck (the target refuses), unheld (no machine works on it).",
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
		Help: "Audit entries lost, because there were too many at once or no quorum for too long.",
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
