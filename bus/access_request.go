package bus

import "time"

const (
	// MaxAccessDuration is the longest duration of access that a user can request.
	MaxAccessDuration = 30 * 24 * time.Hour
)

// AccessRequest is a user's request for temporary access to a room. The room need not exist. Requests are stored in the
// user's record. A request also serves as the user's consent to be added to the room: see
// access.GrantForRequest.
type AccessRequest struct {
	Room    RoomID    `json:"room"`
	Role    RoomRole  `json:"role"`
	Seconds int64     `json:"seconds"`
	Why     string    `json:"why,omitempty"`
	At      time.Time `json:"at"`
	Refused bool      `json:"refused,omitempty"` // denied by an owner, or withdrawn by the user
}

// Validate returns an Invalid error if the room ID is malformed, the role isn't reader or writer, the duration is out
// of range, or the reason isn't one short line.
func (r AccessRequest) Validate() error {
	if _, err := ParseRoomID(string(r.Room)); err != nil {
		return err
	}

	switch {
	case r.Role != Reader && r.Role != Writer:
		return E(Invalid, "the requested role must be reader or writer, not %s", QuoteInput(string(r.Role)))
	case r.Duration() < time.Minute || r.Duration() > MaxAccessDuration:
		return E(Invalid, "the requested duration must be 1m to 30d")
	}

	if _, err := ParseDescription(r.Why); err != nil {
		return E(Invalid, "the reason must be one line of at most %d characters", MaxDescription)
	}
	return nil
}

// Duration returns the requested duration of access, counted from the approval.
func (r AccessRequest) Duration() time.Duration {
	// Cap the seconds just above the maximum, so that a huge value can't overflow into a valid duration.
	return time.Duration(min(r.Seconds, int64(MaxAccessDuration/time.Second)+1)) * time.Second
}

// AccessRequestInfo is an access request as the members of the room see it.
type AccessRequestInfo struct {
	Room      RoomID    `json:"room" doc:"The ID of the room that the user wants access to."`
	SignPub   UserKey   `json:"sign_pub" doc:"The public key, in hex, of the user who requested access."`
	Handle    Handle    `json:"handle" doc:"The username of the user who requested access."`
	Role      RoomRole  `json:"role" doc:"The role in the room that the user asked for."`
	Seconds   int64     `json:"seconds" doc:"How many seconds the requested access would last."`
	Why       string    `json:"why" doc:"The reason that the user gave for requesting access."`
	At        time.Time `json:"at" doc:"When the request was made."`
	ExpiresAt time.Time `json:"expires_at" doc:"When the access would expire if the request were approved now."`
	Through   RoomID    `json:"through,omitempty" doc:"A room can automatically approve requests from the members of another room. If that happened, this is the other room's ID."`
}
