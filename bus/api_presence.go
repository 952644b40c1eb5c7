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
	Room    RoomID           `json:"room"`
	At      time.Time        `json:"at"`     // when the nodes listed their connections
	Since   *time.Time       `json:"since"`  // when the nodes began to track presence; null if they have not yet
	Silent  []string         `json:"silent"` // nodes that have not responded
	Members []MemberPresence `json:"members"`
}

// MemberPresence is the presence of one member. It concerns the whole bus: a connection belongs to no room.
type MemberPresence struct {
	NKey     string        `json:"nkey"`
	Handle   Handle        `json:"handle"`
	State    PresenceState `json:"state"`
	LastSeen *time.Time    `json:"last_seen"` // the last connection or signed API request of this key; null if none is known
}
