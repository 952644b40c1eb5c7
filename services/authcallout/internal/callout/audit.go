package callout

import (
	"fmt"
	"time"

	"unibus.internal/bus"
)

// Auditor records decisions in the audit log. RecordAsync must not block, because the workers call it.
type Auditor interface {
	RecordAsync(e bus.AuditEntry)
}

// doctorName is the name of the connections with which unibusctl checks that an unknown key is rejected. Anybody may
// use this name, so it only adds an explanation to the audit entry. The entry is omitted only for a probe with a signed
// name.
const doctorName = "unibus doctor"

// auditDecision writes an audit log entry for the decision to admit or deny a client who has authenticated. It skips
// unanswered requests, which are not decisions, and forged ones. It also skips denials of clients without a valid
// signature or login token. Anybody can cause any number of those under any name, so they are only counted in a metric.
func (s *Service) auditDecision(authReq *authRequest, out outcome, now time.Time) {
	if s.cfg.Audit == nil || authReq == nil || !authReq.isVerified || out.noResponse {
		return
	}

	entry := bus.AuditEntry{
		At: now, Kind: bus.AuditConnect, Action: "connect", Actor: authReq.nkey, User: authReq.nkey, From: authReq.host,
		Result: out.result(), Detail: out.reason + authReq.loginDescription,
	}
	switch {
	case out.allow: // no error code
	case out.reason == reasonUnknown: // the key belongs to no user
		entry.Code = bus.Unauthenticated
		if authReq.clientName == doctorName { // unibusctl doctor tests that an unknown key is rejected
			entry.Detail += ", calls itself " + doctorName // the web UI recognises stored entries by this suffix
		}
	case out.logAsError: // a corrupt record or oversized permissions, not a deliberate denial
		entry.Code = bus.Internal
	default:
		entry.Code = bus.Forbidden
	}

	s.cfg.Audit.RecordAsync(entry)
}

// auditConnLimit writes an audit log entry when a user's connections are closed for exceeding the connection limit.
func (s *Service) auditConnLimit(nkey string, limit int, now time.Time) {
	if s.cfg.Audit == nil {
		return
	}
	s.cfg.Audit.RecordAsync(bus.AuditEntry{
		At: now, Kind: bus.AuditConnect, Action: bus.AuditConnectionLimit, Actor: nkey, User: nkey, Result: "deny", Code: bus.Forbidden,
		Detail: fmt.Sprintf("more than %d connections: the oldest are closed", limit),
	})
}
