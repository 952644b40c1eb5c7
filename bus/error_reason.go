package bus

import (
	"errors"
	"regexp"
	"strings"
)

// ErrorReason tells errors of one Code apart, so that no program has to read their messages. Reasons never change. Most errors
// have none, and later releases may add more.
type ErrorReason string

// The reasons of errors.
const (
	ReasonKeyRefused    ErrorReason = "key_refused" // the API does not accept the signature, and never says why
	ReasonSuspended     ErrorReason = "suspended"   // the servers say that the caller is suspended
	ReasonUnreachable   ErrorReason = "unreachable" // no NATS server can be reached
	ReasonNoQuorum      ErrorReason = "no_quorum"   // the node cannot check the request now
	ReasonNoRoute       ErrorReason = "no_route"
	ReasonUnknownField  ErrorReason = "unknown_field"
	ReasonInvalidRoomID ErrorReason = "invalid_room_id"
	ReasonNoRoom        ErrorReason = "no_room"       // the room is absent, or closed to the caller
	ReasonRoomArchived  ErrorReason = "room_archived" // the id of a new room is that of an archived one
	ReasonNotDurable    ErrorReason = "not_durable"
)

// WithReason returns a copy of e with a reason.
func (e *Error) WithReason(reason ErrorReason) *Error { return e.WithRoomReason(reason, "") }

// WithRoomReason returns a copy of e with a reason that is about a room.
func (e *Error) WithRoomReason(reason ErrorReason, room RoomID) *Error {
	c := *e
	c.Reason = reason
	c.Room = room
	return &c
}

// ReasonOf returns the reason of the first *Error in err's chain, and the room that it is about. Both may be empty. Unlike the
// field Reason, it also works for the errors of nodes up to level 10, which send only a message.
func ReasonOf(err error) (ErrorReason, RoomID) {
	var e *Error
	switch {
	case !errors.As(err, &e):
		return "", ""
	case e.Reason != "":
		return e.Reason, e.Room
	}
	isAppendedTo := e.Err != nil && strings.HasPrefix(e.Msg, e.Err.Error()) // so e still says what its cause says
	if isAppendedTo && CodeOf(e.Err) == e.Code {
		if reason, room := ReasonOf(e.Err); reason != "" {
			return reason, room
		}
	}
	return reasonOfLevel10(e)
}

var (
	level10NoRoomPattern      = regexp.MustCompile(`^(?:no|you may not write into) room (\S+)$`)
	level10DurableHintPattern = regexp.MustCompile(`^unibusctl room set (?:ROOM|(\S+)) --durable$`)
)

// reasonOfLevel10 knows the words of released nodes, and so must not follow a change of today's.
func reasonOfLevel10(e *Error) (ErrorReason, RoomID) {
	if m := level10NoRoomPattern.FindStringSubmatch(e.Msg); m != nil {
		return ReasonNoRoom, RoomID(m[1])
	}
	if m := level10DurableHintPattern.FindStringSubmatch(e.Hint); m != nil {
		return ReasonNotDurable, RoomID(m[1])
	}
	has := func(code Code, words string) bool { return e.Code == code && strings.Contains(e.Msg, words) }
	begins := func(code Code, words string) bool { return e.Code == code && strings.HasPrefix(e.Msg, words) }
	switch {
	case has(Unauthenticated, "a signed request of an active user is needed"):
		return ReasonKeyRefused, ""
	case begins(Unavailable, "this node cannot decide now"), begins(Unavailable, "no quorum: the nonce was not recorded"):
		return ReasonNoQuorum, ""
	case has(NotFound, "no such route"):
		return ReasonNoRoute, ""
	case has(Invalid, "has an unknown field"):
		return ReasonUnknownField, ""
	case has(Conflict, "was archived; an id is never used again"):
		return ReasonRoomArchived, ""
	}
	return "", ""
}
