package webhook

import (
	"bytes"
	"io"
	"net/http"
	"strconv"

	"unibus.internal/bus"
	"unibus.internal/services/membership/internal/api/problem"
)

// Exchange is one request to a Handler. Only one goroutine uses it.
type Exchange struct {
	Writer  http.ResponseWriter
	Request *http.Request
	Gate    Gate

	// The handler sets these for the server's log.
	Reason string   // why the request was rejected
	Code   bus.Code // why the message wasn't stored
}

// Gate applies to one request the limits that webhooks share with the rest of the server.
type Gate interface {
	// AllowAddress charges the request to the rate limit of its address, and reports whether it may proceed.
	AllowAddress() bool
	// CheckOrigin returns an error unless the request comes from a web page whose origin is allowed.
	CheckOrigin() error
	// AcquireBodyReader takes a slot for reading the body and sets the read deadline. It fails if no slot is free.
	AcquireBodyReader() (release func(), err error)
	// MarkAuthenticated records that the request comes from the hook with this key.
	MarkAuthenticated(hook bus.UserKey)
	// CountRejectedSecret counts a request with an invalid secret or signature.
	CountRejectedSecret()
}

// Response is the response to a webhook request: a text, a publish ack, NDJSON lines, or no body.
type Response struct {
	Status int
	text   string
	ack    *PublishAck
	lines  *bytes.Buffer // for GET /read
}

// PublishAck is the response to a message that was stored.
type PublishAck struct {
	Room      bus.RoomID `json:"room" doc:"The ID of the room in which the message was stored."`
	Seq       uint64     `json:"seq" doc:"The message's sequence number in the room."`
	Duplicate bool       `json:"duplicate,omitempty" doc:"True if the same alert notification was already stored, so this one was dropped."`
}

// Send writes the response to w.
func (r Response) Send(w http.ResponseWriter) {
	switch {
	case r.lines != nil:
		w.Header().Set("Content-Type", "application/x-ndjson")
		w.Header().Set("Content-Length", strconv.Itoa(r.lines.Len())) // lets the client detect truncation
		w.WriteHeader(r.Status)
		_, _ = w.Write(r.lines.Bytes())
	case r.ack != nil:
		problem.WriteJSON(w, r.Status, r.ack)
	case r.text != "":
		w.Header().Set("Content-Type", "text/plain; charset=utf-8")
		w.Header().Set("X-Content-Type-Options", "nosniff")
		w.WriteHeader(r.Status)
		_, _ = io.WriteString(w, r.text)
	default:
		w.Header().Set("Content-Length", "0")
		w.WriteHeader(r.Status)
	}
}
