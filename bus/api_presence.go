package bus

import "time"

// PresenceState says whether a user is connected.
type PresenceState string

// The states of presence.
const (
	PresenceConnected PresenceState = "connected"
	PresenceOffline   PresenceState = "offline" // every node has responded, and none has a connection of the user
	PresenceUnknown   PresenceState = "unknown" // the user may be connected to a node that has not responded
)

// RoomPresence says which members of a room are connected, and when the others were last seen. Only owners of the room get it.
type RoomPresence struct {
	Room    RoomID           `json:"room" doc:"The ID of the room whose members are listed."`
	At      time.Time        `json:"at" doc:"When the nodes were asked which of the room's members are connected."`
	Since   *time.Time       `json:"since" doc:"When the nodes started recording when users were last online, or null if they haven't yet."`
	Silent  []string         `json:"silent" doc:"The nodes that didn't respond, so members who are connected to them can't be detected."`
	Members []MemberPresence `json:"members"`
}

// MemberPresence is the presence of one member. It concerns the whole bus: a connection belongs to no room.
type MemberPresence struct {
	NKey     string        `json:"nkey" doc:"The member's public key, in NATS nkey format."`
	Handle   Handle        `json:"handle" doc:"The member's username."`
	State    PresenceState `json:"state" doc:"One of connected, offline and unknown. It is unknown if the member may be connected to a node that didn't respond."`
	LastSeen *time.Time    `json:"last_seen" doc:"When the member was last connected or made an API request, or null if that isn't known."`
}
