// Package problem turns errors into the API's HTTP responses: a status, headers and a problem document (RFC 9457).
package problem

import (
	"encoding/json"
	"errors"
	"net/http"
	"strconv"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/audit"
)

// StatusByCode has the usual HTTP status of each error code.
var StatusByCode = map[bus.Code]int{
	bus.Invalid: http.StatusBadRequest, bus.Unauthenticated: http.StatusUnauthorized, bus.Forbidden: http.StatusForbidden,
	bus.NotFound: http.StatusNotFound, bus.Conflict: http.StatusConflict, bus.Unavailable: http.StatusServiceUnavailable,
	bus.Internal: http.StatusInternalServerError,
}

// ErrMethod is the error for a known path with a wrong method.
var ErrMethod = bus.E(bus.Invalid, "this route does not support that HTTP method").WithHint("GET /openapi.json lists them")

// tooLargeError is the error for a request body that exceeds its route's limit. It has the code bus.Invalid and the
// HTTP status 413.
type tooLargeError struct{ error }

func (e tooLargeError) Unwrap() error { return e.error }

// BodyTooLarge returns the error for a request body of more than limit bytes.
func BodyTooLarge(limit int64) error {
	return tooLargeError{bus.E(bus.Invalid, "the body is larger than %d KiB", limit>>10)}
}

// RetryAfter is the Retry-After delay sent with every 503 response. A leader election takes a few seconds, and a brief
// overload less.
const RetryAfter = 2 * time.Second

// rateLimitedError is the error for a caller who sends too many requests. It has the code bus.Unavailable, because a
// retry can succeed, and the HTTP status 429, because the caller is the cause.
type rateLimitedError struct {
	err   *bus.Error
	retry time.Duration
}

// RateLimited marks err, which has the code bus.Unavailable, as the caller's fault. They may try again after retry.
func RateLimited(err *bus.Error, retry time.Duration) error { return &rateLimitedError{err, retry} }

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

// New converts an error to a JSON problem document and the headers to send with it. An error without a code
// becomes an internal one, and the client does not get its text. An unauthenticated caller always gets the same
// response, without a request ID.
func New(err error, requestID string) (protocol.Problem, http.Header) {
	code := bus.CodeOf(err)
	header := http.Header{}
	status := StatusByCode[code]
	if status == 0 {
		code = bus.Internal
		status = http.StatusInternalServerError
	}

	p := protocol.Problem{Title: http.StatusText(status), Status: status, RequestID: requestID}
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
	if errors.Is(err, ErrMethod) {
		p.Status = http.StatusMethodNotAllowed
		p.Title = http.StatusText(http.StatusMethodNotAllowed)
	}
	if errors.Is(err, ErrRange) {
		p.Status = http.StatusRequestedRangeNotSatisfiable
		p.Title = http.StatusText(http.StatusRequestedRangeNotSatisfiable)
	}
	if errors.As(err, new(tooLargeError)) {
		p.Status = http.StatusRequestEntityTooLarge
		p.Title = http.StatusText(http.StatusRequestEntityTooLarge)
	}

	if code == bus.Unavailable {
		retry := RetryAfter
		if delay, isLimited := rateLimitDelay(err); isLimited {
			p.Status = http.StatusTooManyRequests
			p.Title = http.StatusText(http.StatusTooManyRequests)
			retry = delay
		}
		header.Set("Retry-After", strconv.Itoa(max(1, int((retry+time.Second-1)/time.Second)))) // whole seconds, rounded up
	}

	p.Type = protocol.ProblemType + string(code)
	return p, header
}

// WriteJSON sends v as a response of type application/json.
func WriteJSON(w http.ResponseWriter, status int, v any) {
	w.Header().Set("Content-Type", "application/json")
	WriteBody(w, status, v)
}

// WriteBody sends v as JSON, with the Content-Type that the caller has set.
func WriteBody(w http.ResponseWriter, status int, v any) {
	w.Header().Set("Cache-Control", "no-store")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.WriteHeader(status)
	_ = json.NewEncoder(w).Encode(v)
}

// ErrRange is the error for a byte range outside the file.
var ErrRange = bus.E(bus.Invalid, "the requested byte range is not valid for this file")
