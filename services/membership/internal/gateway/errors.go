package gateway

import (
	"errors"
	"fmt"
	"net/http"
)

// apiError is an error of the JetStream API, from the server or from the gateway.
type apiError struct {
	Code        int    `json:"code"` // an HTTP status
	ErrCode     int    `json:"err_code"`
	Description string `json:"description"`
}

func (e *apiError) Error() string { return e.Description }

// Error codes of nats-server. Client libraries turn some of them into errors of their own.
const (
	codeBadRequest       = 10003
	codeUnavailable      = 10008
	codeConsumerCreate   = 10012
	codeConsumerNotFound = 10014
	codeMaxConsumers     = 10026
	codeMessageNotFound  = 10037
	codeStreamNotFound   = 10059
	codePurgeFailed      = 10110
	codeConsumerExists   = 10148
)

// The authorization errors are preallocated, so that a flood of rejected pulls allocates nothing.
var (
	// errNoStream is returned both for a room that does not exist and for one of which the caller is not a member, so
	// that the two cannot be told apart.
	errNoStream    = &apiError{http.StatusNotFound, codeStreamNotFound, "stream not found"}
	errNotDurable  = badRequest("the room is not durable, so it has no stream; an owner changes that with unibusctl room set ROOM --durable")
	errEncrypted   = forbidden("the room is encrypted, so it has no JetStream or live requests; use the Go SDK or unibusctl room sub")
	errNotWriter   = forbidden("only the writers of the room may do this")
	errNotOwner    = forbidden("only the owners of the room may create, update or delete a shared consumer")
	errLimited     = forbidden("your membership is limited to some topics, and shared consumers belong to the whole room")
	errNoLease     = unavailable("this node cannot decide now; try again")
	errRateLimit   = &apiError{http.StatusTooManyRequests, codeBadRequest, "too many requests; try again later"}
	errUnencodable = badRequest("the request has a value that is out of range, such as a time or its zone")
	errNoMessage   = &apiError{http.StatusNotFound, codeMessageNotFound, "no message found"}
)

func badRequest(format string, args ...any) *apiError {
	return &apiError{http.StatusBadRequest, codeBadRequest, fmt.Sprintf(format, args...)}
}

func forbidden(format string, args ...any) *apiError {
	return &apiError{http.StatusForbidden, codeBadRequest, fmt.Sprintf(format, args...)}
}

func unavailable(format string, args ...any) *apiError {
	return &apiError{http.StatusServiceUnavailable, codeUnavailable, fmt.Sprintf(format, args...)}
}

// hasErrCode reports whether err is an error of the JetStream API with this code.
func hasErrCode(err error, code int) bool {
	e, ok := errors.AsType[*apiError](err)
	return ok && e.ErrCode == code
}

// isGone reports whether err says that a consumer, or its whole stream, does not exist.
func isGone(err error) bool {
	return hasErrCode(err, codeConsumerNotFound) || hasErrCode(err, codeStreamNotFound)
}

// toAPIError converts err to the JetStream API error to send to a client. An error that is not already an *apiError is
// reported as JetStream not responding.
func toAPIError(err error) *apiError {
	if e, ok := errors.AsType[*apiError](err); ok {
		return e
	}
	return unavailable("JetStream does not respond, perhaps because it is electing a leader; try again")
}
