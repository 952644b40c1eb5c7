package callout

import (
	"fmt"
	"time"

	"unibus.internal/bus"
)

// Auditor records decisions in the audit log. Note must not block, because the workers call it.
type Auditor interface {
	Note(e bus.AuditEntry)
}

// doctorName is the name of the connections with which unibusctl checks that an unknown key is refused. Anybody may use this
// name, so it only adds an explanation to the audit entry. The entry is omitted only for a probe with a proof, which the doctor
// of an earlier release does not send.
const doctorName = "unibus doctor"

// auditDecision writes an audit log entry for the decision to admit or deny a client who has proven who they are. It
// skips unanswered requests, which are not decisions, and forged ones. It also skips denials of clients without a valid
// signature or login token. Anybody can cause any number of those under any name, so they are only counted in a metric.
func (s *Service) auditDecision(c *authRequest, out outcome, now time.Time) {
	if s.cfg.Audit == nil || c == nil || !c.isVerified || out.noResponse {
		return
	}
	e := bus.AuditEntry{
		At: now, Kind: bus.AuditConnect, Action: "connect", Actor: c.nkey, User: c.nkey, From: c.host,
		Result: out.result(), Detail: out.reason + c.login,
	}
	switch {
	case out.allow:
	case out.reason == reasonUnknown:
		e.Code = bus.Unauthenticated
		if c.clientName == doctorName {
			e.Detail += ", calls itself " + doctorName // frozen text
		}
	case out.logAsError: // a corrupt record or oversized permissions, not a deliberate denial
		e.Code = bus.Internal
	default:
		e.Code = bus.Forbidden
	}
	s.cfg.Audit.Note(e)
}

// auditConnLimit writes an audit log entry when a user's connections are closed for exceeding the connection limit.
func (s *Service) auditConnLimit(nkey string, limit int, now time.Time) {
	if s.cfg.Audit == nil {
		return
	}
	s.cfg.Audit.Note(bus.AuditEntry{
		At: now, Kind: bus.AuditConnect, Action: bus.AuditConnectionLimit, Actor: nkey, User: nkey, Result: "deny", Code: bus.Forbidden,
		Detail: fmt.Sprintf("more than %d connections: the oldest are closed", limit),
	})
}
