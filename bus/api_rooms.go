package bus

import "time"

// RoomInfo is one room.
type RoomInfo struct {
	Room        RoomID     `json:"room" doc:"The room's ID."`
	Status      RoomStatus `json:"status"`
	Durable     bool       `json:"durable" doc:"True if the room stores its messages."`
	Encrypted   bool       `json:"encrypted"`
	Description string     `json:"description"`
	Creator     UserKey    `json:"creator" doc:"The public key, in hex, of the user who created the room."`
	CreatedAt   time.Time  `json:"created_at"`
	ArchivedAt  *time.Time `json:"archived_at"`
	Retention   *Retention `json:"retention" doc:"The room's storage limits, or null if it doesn't store messages."`
	Purged      bool       `json:"purged" doc:"True once the cluster has been told to delete the archived room's messages and files."`
	Reserved    int64      `json:"reserved" doc:"The space set aside for the room's messages on each node, in bytes."`
	PurgeAt     *time.Time `json:"purge_at" doc:"When an archived room's messages and files will be deleted automatically, or null if they won't be."`
	GrantTo     RoomID     `json:"grant_to,omitempty" doc:"The ID of another, trusted room. When one of its members requests temporary access to this room, the request is approved automatically."`
	Members     int        `json:"members" doc:"The number of current members."`
	Revision    uint64     `json:"revision" doc:"The version number of the room's record, which increases whenever its settings change."`

	DurableSince *time.Time `json:"durable_since,omitempty" doc:"When the room started storing messages. Omitted unless this was turned on after the room was created."`

	RestrictQueues bool `json:"restrict_queues,omitempty" doc:"If true, members with the reader role can only join NATS queue groups whose names start with their own nkey. This stops them from joining the workers' group and taking its messages."`
}

// RoomDetail describes a room and lists its members. In JSON, "members" is that list, whereas in RoomInfo it is a count.
type RoomDetail struct {
	RoomInfo
	Members []MemberInfo `json:"members"`
}

// MemberInfo describes one member of a room. A revoked user is still listed, with UserStatus Revoked, but has no access.
type MemberInfo struct {
	SignPub    UserKey          `json:"sign_pub" doc:"The Ed25519 public key that identifies the member, in hex."`
	NKey       string           `json:"nkey" doc:"The member's public key, in NATS nkey format."`
	Handle     Handle           `json:"handle" doc:"The member's username."`
	Role       RoomRole         `json:"role" doc:"The member's role in this room."`
	Status     MembershipStatus `json:"status"`
	UserStatus Status           `json:"user_status" doc:"The user's status in the cluster. Revoked users are still listed as members, but have no access."`
	Expired    bool             `json:"user_expired,omitempty" doc:"True if the user's access to the whole cluster has expired. Check this as well as user_status, which stays active after an expiry."`
	KeyGiven   *KeyRotation     `json:"key_given,omitempty" doc:"Who replaced the member's login key, if it was someone else, such as an admin. Whoever created the new key could impersonate the member."`
	Hook       HookName         `json:"hook,omitempty" doc:"The webhook's name, if this member is a webhook."`
	Machine    bool             `json:"machine,omitempty"` // the member is a host or program
	AddedAt    time.Time        `json:"added_at"`
	RemovedAt  *time.Time       `json:"removed_at"`
	ExpiresAt  *time.Time       `json:"expires_at,omitempty" doc:"When the role expires. Omitted if it is permanent."`
	Afterwards RoomRole         `json:"afterwards,omitempty" doc:"The role that the member returns to after expires_at. Omitted if they leave the room then."`
	Through    RoomID           `json:"through,omitempty" doc:"Set if the user got a temporary role automatically by being a member of another room. This is that room's ID, and leaving it ends the role."`
	ByGroup    bool             `json:"by_group,omitempty" doc:"True if the role comes from a single sign-on group, so the member loses it if they leave that group."`
	ByRequest  bool             `json:"by_request,omitempty" doc:"True if the member joined by requesting temporary access. If the room sends alerts to its members' phones, such members don't get them."`
	Revision   uint64           `json:"revision" doc:"The version number of this membership's record, which increases whenever the membership changes."`

	UserExpiresAt *time.Time `json:"user_expires_at,omitempty" doc:"When the user's access to the whole cluster expires, if it does."`

	// Topics is absent if the member has access to the whole room. A caller who is also limited to topics sees empty
	// lists for the other members.
	Topics *TopicPermissions `json:"topics,omitempty" doc:"The topics that the member is restricted to, if any. If your own topics are restricted, other members' restrictions are hidden from you, and appear as empty lists."`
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
