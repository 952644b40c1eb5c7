package recorder

import (
	"net/http"
	"strings"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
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

const (
	// wrongSequenceText is the prefix of the server's description for errCodeWrongSequence. The SDK recognizes the
	// error by this text.
	wrongSequenceText   = "wrong last sequence"
	subjectInFlightText = "another message of this topic is being stored; try again"
)

// jetStreamPubAck is the response to a message published over NATS. The unibus SDK reads the Recorded fields, while
// standard NATS clients parse it as a JetStream publish ack. Error is set on a rejection, because some of those clients
// would otherwise treat it as a success.
type jetStreamPubAck struct {
	bus.Recorded
	Stream string              `json:"stream"`
	Error  *jetstream.APIError `json:"error,omitempty"`
}

func newStockAck(room bus.RoomID, result bus.Recorded) jetStreamPubAck {
	ack := jetStreamPubAck{Recorded: result, Stream: bus.RoomStream(room)}
	if result.Seq != 0 {
		return ack
	}
	e := &jetstream.APIError{Code: http.StatusBadRequest, ErrorCode: errCodeBadRequest, Description: result.Detail}
	switch {
	case result.Detail == errWrongStream.Msg:
		e.ErrorCode = errCodeWrongStream
	case result.Detail == subjectInFlightText:
		e.ErrorCode = errCodeSubjectInFlight
	case strings.HasPrefix(result.Detail, wrongSequenceText):
		e.ErrorCode = errCodeWrongSequence
	case result.Code == bus.Forbidden:
		e.Code = http.StatusForbidden
	case result.Code == bus.Conflict: // the room is full or lost
		e.Code = http.StatusServiceUnavailable
		e.ErrorCode = errCodeStoreFailed
	case result.Code == bus.Unavailable:
		e.Code = http.StatusServiceUnavailable
		e.ErrorCode = errCodeUnavailable
	}
	ack.Error = e
	return ack
}
