package protocol

import "unibus.internal/bus"

const (
	// MessageIDHeader carries the ID that the sender chose for a message. If the sender repeats the ID within
	// DuplicateWindow, the room stores the message only once. An ID has 1 to 64 characters: ASCII letters, digits and
	// "_-.:".
	MessageIDHeader = bus.HeaderPrefix + "Msg-Id"
	// OrderHeader carries a message's position in the sender's order, as "<session> <n> <base>". n numbers the messages of
	// the sender's session, starting at 1. For every message below base, the sender already knows whether it was stored.
	// Messages from base on may still arrive out of order, so a subscriber may wait for a missing one.
	OrderHeader = bus.HeaderPrefix + "Order"
)

// nats-server adds these headers when it republishes a stored message to a durable room's subscribers. The recorder, which
// stores the messages, does not accept them from a sender.
const (
	SequenceHeader = "Nats-Sequence"
	TimeHeader     = "Nats-Time-Stamp"
)

// RoomStream returns the name of a durable room's stream, which is in account BUS.
func RoomStream(room bus.RoomID) string { return "ROOM_" + string(room) }

// Recorded is the acknowledgement of a message published to a durable room. It comes from the recorder, the service that
// stores messages. Seq is the sequence number under which a quorum stored the message. If the recorder did not try to
// store the message, Code gives the reason. Without an acknowledgement the result is unknown, and the sender must retry
// with the same message ID.
type Recorded struct {
	Seq       uint64   `json:"seq,omitempty"`
	Duplicate bool     `json:"duplicate,omitempty"` // a message with this id was stored before
	Code      bus.Code `json:"code,omitempty"`      // Unavailable: try again
	Detail    string   `json:"detail,omitempty"`
	// TooLarge accompanies a Conflict if the message wouldn't fit even into an empty room, so that waiting doesn't help.
	TooLarge bool `json:"too_large,omitempty"`
	// Leader is the node that leads the room's stream. A publish stream to that node has the lowest latency.
	Leader string `json:"leader,omitempty"`
	// Reason tells rejections with the same Code apart inside a node. It is not sent to clients.
	Reason bus.ErrorReason `json:"-"`
}

// StreamHead announces that a durable room's stream has reached at least sequence Seq. It is published on
// StreamHeadSubject. A subscriber that has received less fetches the missing messages.
type StreamHead struct {
	Seq    uint64 `json:"seq"`
	Hidden uint64 `json:"hidden,omitempty"` // a message that was just deleted; a best-effort hint
}
