package callout

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
)

// outcome is the decision about one request.
type outcome struct {
	allow      bool
	permanent  bool   // the denial is permanent: no later change can reverse it
	noResponse bool   // send no answer
	closeConn  bool   // with noResponse: close the login, so that its client tries again
	logAsError bool   // log it as an error
	suspended  bool   // admit the suspended user to the WAIT account
	reason     string // for log and metrics; the client never gets it
	err        error
}

// mayBeStale reports whether this denial could be stale, that is, whether a recent change could allow the connection.
func (o outcome) mayBeStale() bool { return !o.allow && !o.permanent && !o.noResponse }

// result returns the outcome's label for logs, metrics and the audit log.
func (o outcome) result() string {
	switch {
	case o.allow:
		return "allow"
	case o.noResponse:
		return "error"
	}
	return "deny"
}

// reasonUnknown is the reason for a key that was never registered.
const reasonUnknown = "unknown"

func denyOutcome(reason string) outcome { return outcome{reason: reason} }

func noResponseOutcome(reason string, err error) outcome {
	return outcome{noResponse: true, reason: reason, err: err}
}

// closeOutcome is the outcome for a login that cannot be admitted now, and may be later. reason becomes a label of metrics.
func closeOutcome(reason string, err error) outcome {
	return outcome{noResponse: true, closeConn: true, reason: reason, err: err}
}

// decide returns whether a user may connect, given the result of looking up their access. It admits the user only if
// the user's record is readable (lookupErr is nil), active and not expired. userAccess is nil for an unknown user. It
// is a pure function.
func decide(userAccess *access.Access, lookupErr error, now time.Time) outcome {
	if lookupErr != nil {
		return outcome{reason: "broken_record", logAsError: true, err: lookupErr}
	}
	return decideUser(userAccess, now)
}

// decideUser returns whether a user whose record is readable may connect at now. userAccess is nil for an unknown user.
func decideUser(userAccess *access.Access, now time.Time) outcome {
	if userAccess == nil {
		return denyOutcome(reasonUnknown)
	}

	allow, reason := userAccess.Admitted(now)
	return outcome{
		allow: allow, reason: reason,
		permanent:  userAccess.User.Status == bus.Revoked, // a revocation can't be undone
		suspended:  userAccess.IsSuspended(now),           // a suspended user is admitted only to the WAIT account
		logAsError: reason == "unknown_status" || reason == "too_many_rooms",
	}
}
