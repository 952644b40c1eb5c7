package api

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/services/membership/internal/api/throttle"
)

// denialAuditor records denied requests in the audit log; package admin records changes. An entry names
// the caller, the action and the address. It never contains a token, a signature or a body.
type denialAuditor struct {
	writer  *audit.Writer
	now     func() time.Time
	metrics *metrics
	denials *throttle.RateLimiter[bus.UserKey]
}

// denialRate limits the recorded rejections of one key. Otherwise a client that is rejected in a loop could push all
// other entries out of the audit log.
var denialRate = throttle.Rate{PerSecond: 0.2, Burst: 20}

// recordDenial writes an audit log entry for a request by a known key that failed authentication or authorization.
// Entries are rate limited per key.
func (a *denialAuditor) recordDenial(c *caller, act action, affected target, code bus.Code, detail string) {
	if _, ok := a.denials.Allow(c.key, a.now()); !ok {
		a.metrics.auditDropped.Inc()
		return
	}

	a.writer.RecordAsync(a.newEntry(c, act, affected, code, detail))
}

func (a *denialAuditor) newEntry(c *caller, act action, affected target, code bus.Code, detail string) bus.AuditEntry {
	entry := bus.AuditEntry{
		At: a.now().UTC().Truncate(time.Millisecond), Kind: bus.AuditDenial, Result: "refused", Action: string(act),
		Actor: c.key.NKey(), Room: affected.room, From: c.remoteAddr, Request: c.requestID, Code: code, Detail: detail,
	}
	if affected.user != (bus.UserKey{}) {
		entry.User = affected.user.NKey()
	}
	if c.state.Level >= stream.Level13 { // earlier releases expect an account only in entries about streams
		entry.Account = affected.account
	}
	return entry
}
