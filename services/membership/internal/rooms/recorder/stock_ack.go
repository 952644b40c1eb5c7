package recorder

import (
	"net/http"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

// The error codes of nats-server that a recorder reads or sends.
const (
	errCodeBadRequest      jetstream.ErrorCode = 10003
	errCodeUnavailable     jetstream.ErrorCode = 10008
	errCodeWrongStream     jetstream.ErrorCode = 10060
	errCodeWrongSequence   jetstream.ErrorCode = 10071
	errCodeStoreFailed     jetstream.ErrorCode = 10077
	errCodeSubjectInFlight jetstream.ErrorCode = 10164
)

// The reasons of the rejections that the recorder itself must tell apart.
const (
	reasonRateLimited     bus.ErrorReason = "rate_limited"
	reasonWrongStream     bus.ErrorReason = "wrong_stream"
	reasonWrongSequence   bus.ErrorReason = "wrong_sequence"
	reasonSubjectInFlight bus.ErrorReason = "subject_in_flight"
)

const subjectInFlightText = "another message of this topic is being stored; try again"

// jetStreamPubAck is the response to a message published over NATS. The unibus SDK reads the Recorded fields, while
// standard NATS clients parse it as a JetStream publish ack. Error is set on a rejection, because some of those clients
// would otherwise treat it as a success.
type jetStreamPubAck struct {
	protocol.Recorded
	Stream string              `json:"stream"`
	Error  *jetstream.APIError `json:"error,omitempty"`
}

// newPubAck converts the result of storing a message to a response that standard NATS clients understand. A rejection
// gets the matching JetStream error.
func newPubAck(room bus.RoomID, result protocol.Recorded) jetStreamPubAck {
	ack := jetStreamPubAck{Recorded: result, Stream: protocol.RoomStream(room)}
	if result.Seq != 0 { // the message was stored
		return ack
	}

	apiErr := &jetstream.APIError{Code: http.StatusBadRequest, ErrorCode: errCodeBadRequest, Description: result.Detail}
	switch {
	case result.Reason == reasonWrongStream:
		apiErr.ErrorCode = errCodeWrongStream
	case result.Reason == reasonSubjectInFlight:
		apiErr.ErrorCode = errCodeSubjectInFlight
	case result.Reason == reasonWrongSequence:
		apiErr.ErrorCode = errCodeWrongSequence
	case result.Code == bus.Forbidden:
		apiErr.Code = http.StatusForbidden
	case result.Code == bus.Conflict: // the room is full or lost
		apiErr.Code = http.StatusServiceUnavailable
		apiErr.ErrorCode = errCodeStoreFailed
	case result.Code == bus.Unavailable:
		apiErr.Code = http.StatusServiceUnavailable
		apiErr.ErrorCode = errCodeUnavailable
	}
	ack.Error = apiErr
	return ack
}
