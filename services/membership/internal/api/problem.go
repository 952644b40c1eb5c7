package api

import (
	"encoding/json"
	"errors"
	"net/http"
	"strconv"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/audit"
)

var statusByCode = map[bus.Code]int{
	bus.Invalid: http.StatusBadRequest, bus.Unauthenticated: http.StatusUnauthorized, bus.Forbidden: http.StatusForbidden,
	bus.NotFound: http.StatusNotFound, bus.Conflict: http.StatusConflict, bus.Unavailable: http.StatusServiceUnavailable,
	bus.Internal: http.StatusInternalServerError,
}

// errMethod is the error for a known path with a wrong method.
var errMethod = bus.E(bus.Invalid, "this route does not support that HTTP method").WithHint("GET /openapi.json lists them")

// tooLargeError is the error for a request body that exceeds its route's limit. It has the code bus.Invalid and the
// HTTP status 413.
type tooLargeError struct{ error }

func (e tooLargeError) Unwrap() error { return e.error }

func bodyTooLarge(limit int64) error {
	return tooLargeError{bus.E(bus.Invalid, "the body is larger than %d KiB", limit>>10)}
}

// retryAfter is the Retry-After delay sent with every 503 response. A leader election takes a few seconds, and a brief
// overload less.
const retryAfter = 2 * time.Second

// rateLimitedError is the error for a caller who sends too many requests. It has the code bus.Unavailable, because a
// retry can succeed, and the HTTP status 429, because the caller is the cause.
type rateLimitedError struct {
	err   *bus.Error
	retry time.Duration
}

// tooManyRequests returns the error for a client that exceeds the rate r. limitKind is "address" or "key", and setting
// is the name of the environment variable that configures the rate.
func tooManyRequests(retry time.Duration, limitKind string, r Rate, setting string) error {
	return &rateLimitedError{
		bus.E(bus.Unavailable, "too many requests from this %s: the limit is %g a second, and %d at once", limitKind,
			r.PerSecond, r.Burst).
			WithHint("ask again in a second, and less often; %s in membership.env is the limit", setting), retry,
	}
}

// rateLimitDelay reports whether err rejects a caller for doing too much, and how long they must wait.
func rateLimitDelay(err error) (_ time.Duration, isLimited bool) {
	if limited, ok := errors.AsType[*rateLimitedError](err); ok {
		return limited.retry, true
	}
	if overQuota, ok := errors.AsType[*audit.OverQuotaError](err); ok {
		return overQuota.RetryAfter, true
	}
	return 0, false
}

func (l *rateLimitedError) Error() string { return l.err.Error() }

func (l *rateLimitedError) Unwrap() error { return l.err }

// newProblem converts an error to a JSON problem document and the headers to send with it. An error without a code
// becomes an internal one, and the client does not get its text. An unauthenticated caller always gets the same
// response, without a request ID.
func newProblem(err error, requestID string) (bus.Problem, http.Header) {
	code := bus.CodeOf(err)
	header := http.Header{}
	status := statusByCode[code]
	if status == 0 {
		code = bus.Internal
		status = http.StatusInternalServerError
	}

	p := bus.Problem{Title: http.StatusText(status), Status: status, RequestID: requestID}
	switch e := new(bus.Error); {
	case code == bus.Unauthenticated:
		p.Detail = "a signed request of an active user is needed"
		p.Reason = bus.ReasonKeyRefused
		p.RequestID = ""
		header.Set("WWW-Authenticate", "Signature")
	case code == bus.Internal: // the details go only to the log
	case errors.As(err, &e):
		p.Detail = e.Msg
		p.Hint = e.Hint
		p.Reason, p.Room = bus.ReasonOf(e)
	}

	// A few errors have a more specific HTTP status than their code.
	if errors.Is(err, errMethod) {
		p.Status = http.StatusMethodNotAllowed
		p.Title = http.StatusText(http.StatusMethodNotAllowed)
	}
	if errors.Is(err, errRange) {
		p.Status = http.StatusRequestedRangeNotSatisfiable
		p.Title = http.StatusText(http.StatusRequestedRangeNotSatisfiable)
	}
	if errors.As(err, new(tooLargeError)) {
		p.Status = http.StatusRequestEntityTooLarge
		p.Title = http.StatusText(http.StatusRequestEntityTooLarge)
	}

	if code == bus.Unavailable {
		retry := retryAfter
		if delay, isLimited := rateLimitDelay(err); isLimited {
			p.Status = http.StatusTooManyRequests
			p.Title = http.StatusText(http.StatusTooManyRequests)
			retry = delay
		}
		header.Set("Retry-After", strconv.Itoa(max(1, int((retry+time.Second-1)/time.Second)))) // whole seconds, rounded up
	}

	p.Type = bus.ProblemType + string(code)
	return p, header
}

func writeJSON(w http.ResponseWriter, status int, v any) {
	w.Header().Set("Content-Type", "application/json")
	writeBody(w, status, v)
}

func writeBody(w http.ResponseWriter, status int, v any) {
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(v)
}
