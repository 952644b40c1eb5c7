package health

import (
	"strconv"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/natsd/stream"
)

// Collector returns the last results of Checker as metrics. It makes no requests.
func (c *Checker) Collector() prometheus.Collector { return collectorFunc(c.collect) }

// collect emits the metrics for readiness, the lease, the numbers of users and rooms, and the state of the internal
// streams.
func (c *Checker) collect(sink metricSink) {
	ready, _ := c.Ready()
	sink.gauge(boolToFloat(ready), "unibus_ready", "1 if this node is ready to serve requests, as reported by /healthz.")
	for _, check := range c.checks() {
		sink.gauge(boolToFloat(check.failure == ""), "unibus_ready_check", "1 if this readiness check passes. /readyz lists the same checks.", "check", check.name)
	}

	leaseExpiry, hasLease := c.cfg.View.Lease()
	sink.gauge(max(0, leaseExpiry.Sub(c.cfg.Now()).Seconds())*boolToFloat(hasLease), "unibus_lease_remaining_seconds", // 0 without a lease
		"How much longer this node may authorise requests without hearing from a quorum. At 0, it stops serving the API.")
	sink.gauge(float64(c.cfg.Certs.NotAfter().Unix()), "unibus_tls_certificate_not_after_timestamp_seconds",
		"When the HTTPS API's certificate expires.", "role", "api")

	state := c.cfg.View.State()
	sink.gauge(float64(len(state.UnreadableRecords())), "unibus_kv_broken_records",
		"Stored access records that cannot be decoded. unibus denies the access that such a record describes.")

	collectUserCounts(sink, state)
	collectRoomCounts(sink, state)
	collectSSOAccounts(sink, state)

	c.mu.Lock()
	reports := c.streamReports
	c.mu.Unlock()
	for _, r := range reports {
		c.collectStream(sink, r)
	}
}

// collectStream emits the metrics about one of unibus's internal streams.
func (c *Checker) collectStream(sink metricSink, r stream.Health) {
	sink.gauge(float64(r.Replicas), "unibus_kv_replicas_configured", "Configured replicas of one of unibus's internal streams. Should be 3.", "stream", r.Stream)
	if r.Leader == c.cfg.Node { // only the leader knows about its followers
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

// collectUserCounts emits the number of users with each role and status.
func collectUserCounts(sink metricSink, state access.State) {
	type labels struct{ role, status string }
	counts := map[labels]int{}
	for u := range access.UsersAfter(state, "") {
		status := string(u.Status)
		if u.Status == bus.Active && u.ExpiredAt(state.Now) {
			status = "expired"
		}
		counts[labels{string(u.Role), status}]++
	}

	for l, n := range counts {
		sink.gauge(float64(n), "unibus_users", "Number of users, by role and status (active, expired, suspended or revoked).",
			"role", l.role, "status", l.status)
	}
}

// collectRoomCounts emits the number of rooms of each kind and status.
func collectRoomCounts(sink metricSink, state access.State) {
	type labels struct{ status, durable, encrypted string }
	counts := map[labels]int{}
	for _, r := range state.Rooms() {
		counts[labels{string(r.Status), strconv.FormatBool(r.Durable), strconv.FormatBool(r.Encrypted)}]++
	}

	for l, n := range counts {
		sink.gauge(float64(n), "unibus_rooms", "Number of rooms, by status and by whether they are durable or encrypted.",
			"status", l.status, "durable", l.durable, "encrypted", l.encrypted)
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
	for u := range access.UsersAfter(state, "") {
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
