package gateway

import (
	"errors"
	"fmt"
	"net/http"

	"unibus.internal/internal/natsd/jsapi"
)

// The authorization errors are preallocated, so that a flood of rejected pulls allocates nothing.
var (
	// errNoStream is returned both for a room that does not exist and for one of which the caller is not a member, so
	// that the two cannot be told apart.
	errNoStream    = jsapi.NewError(http.StatusNotFound, jsapi.CodeStreamNotFound, "stream not found")
	errNotDurable  = badRequest("the room is not durable, so it has no stream; an owner can create one with unibusctl room set ROOM --durable")
	errEncrypted   = forbidden("the room is encrypted, so it has no JetStream or live requests; use the Go SDK or unibusctl room sub")
	errNotWriter   = forbidden("only the writers of the room may do this")
	errNotOwner    = forbidden("only the owners of the room may create, update or delete a shared consumer")
	errLimited     = forbidden("your membership is limited to some topics, but shared consumers require access to the whole room")
	errNoLease     = unavailable("this node cannot decide now; try again")
	errRateLimit   = jsapi.NewError(http.StatusTooManyRequests, jsapi.CodeBadRequest, "too many requests; try again later")
	errUnencodable = badRequest("the request has a value that is out of range, such as a time or its zone")
	errNoMessage   = jsapi.NewError(http.StatusNotFound, jsapi.CodeMessageNotFound, "no message found")
)

func badRequest(format string, args ...any) *jsapi.Error {
	return jsapi.NewError(http.StatusBadRequest, jsapi.CodeBadRequest, fmt.Sprintf(format, args...))
}

func forbidden(format string, args ...any) *jsapi.Error {
	return jsapi.NewError(http.StatusForbidden, jsapi.CodeBadRequest, fmt.Sprintf(format, args...))
}

func unavailable(format string, args ...any) *jsapi.Error {
	return jsapi.NewError(http.StatusServiceUnavailable, jsapi.CodeUnavailable, fmt.Sprintf(format, args...))
}

// isGone reports whether err says that a consumer, or its whole stream, does not exist.
func isGone(err error) bool {
	return jsapi.HasErrCode(err, jsapi.CodeConsumerNotFound) || jsapi.HasErrCode(err, jsapi.CodeStreamNotFound)
}

// toAPIError converts err to the JetStream API error to send to a client. An error that is not already an *jsapi.Error is
// reported as JetStream not responding.
func toAPIError(err error) *jsapi.Error {
	if e, ok := errors.AsType[*jsapi.Error](err); ok {
		return e
	}
	return unavailable("JetStream does not respond, perhaps because it is electing a leader; try again")
}
