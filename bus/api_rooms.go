package bus

import "time"

// RoomInfo is one room.
type RoomInfo struct {
	Room        RoomID     `json:"room"`
	Status      RoomStatus `json:"status"`
	Durable     bool       `json:"durable"`
	Encrypted   bool       `json:"encrypted"`
	Description string     `json:"description"`
	Creator     UserKey    `json:"creator"`
	CreatedAt   time.Time  `json:"created_at"`
	ArchivedAt  *time.Time `json:"archived_at"`
	Retention   *Retention `json:"retention"`          // null if the room is not durable
	Purged      bool       `json:"purged"`             // the stored messages and files are deleted, or will be
	Reserved    int64      `json:"reserved"`           // space for its messages on each node, in bytes
	PurgeAt     *time.Time `json:"purge_at"`           // when an archived room is purged automatically; null: never
	GrantTo     RoomID     `json:"grant_to,omitempty"` // access requests from members of this room are approved automatically
	Members     int        `json:"members"`            // number of present members
	Revision    uint64     `json:"revision"`

	DurableSince *time.Time `json:"durable_since,omitempty"` // when a plain room was made durable; absent if it never changed

	RestrictQueues bool `json:"restrict_queues,omitempty"` // readers may join only their own queue groups
}

// RoomDetail describes a room and lists its members. In JSON, "members" is that list, whereas in RoomInfo it is a count.
type RoomDetail struct {
	RoomInfo
	Members []MemberInfo `json:"members"`
}

// MemberInfo describes one member of a room. A revoked user is still listed, with UserStatus Revoked, but has no access.
type MemberInfo struct {
	SignPub    UserKey          `json:"sign_pub"`
	NKey       string           `json:"nkey"`
	Handle     Handle           `json:"handle"`
	Role       RoomRole         `json:"role"`
	Status     MembershipStatus `json:"status"`
	UserStatus Status           `json:"user_status"`
	Expired    bool             `json:"user_expired,omitempty"` // the user's access has expired; UserStatus may still be active
	KeyGiven   *KeyRotation     `json:"key_given,omitempty"`    // set if somebody else, such as an admin, has rotated the member's key
	Hook       HookName         `json:"hook,omitempty"`         // name of the hook, if the member is one
	Machine    bool             `json:"machine,omitempty"`      // the member is a host or program
	AddedAt    time.Time        `json:"added_at"`
	RemovedAt  *time.Time       `json:"removed_at"`
	ExpiresAt  *time.Time       `json:"expires_at,omitempty"` // expiry of a temporary role; absent if the role is permanent
	Afterwards RoomRole         `json:"afterwards,omitempty"` // role after ExpiresAt; absent if the member then leaves the room
	Through    RoomID           `json:"through,omitempty"`    // the temporary role ends with the user's membership in this room
	ByGroup    bool             `json:"by_group,omitempty"`   // the role comes from a single sign-on group, and ends with it
	ByRequest  bool             `json:"by_request,omitempty"` // the temporary role comes from an access request
	Revision   uint64           `json:"revision"`

	UserExpiresAt *time.Time `json:"user_expires_at,omitempty"` // when the user's access expires; absent if never

	// Topics is absent if the member has access to the whole room. A caller who is also limited to topics sees empty
	// lists for the other members.
	Topics *TopicPermissions `json:"topics,omitempty"`
}

// DisplayName returns the display name of a member.
func (m MemberInfo) DisplayName() string {
	if m.Kind().IsHook() {
		return string(m.Hook) + " (hook)"
	}
	return string(m.Handle)
}

// IsPermanentOwner reports whether the member is an active user whose owner role does not expire. A room without such an
// owner will end up with nobody who can add members.
func (m MemberInfo) IsPermanentOwner() bool {
	return m.Status == Present && m.Role == Owner && m.ExpiresAt == nil && m.UserStatus == Active && !m.Expired
}
