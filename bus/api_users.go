package bus

import (
	"cmp"
	"time"
)

// UserInfo is one user, as the API describes them.
type UserInfo struct {
	SignPub   UserKey    `json:"sign_pub"`
	NKey      string     `json:"nkey"`
	Handle    Handle     `json:"handle"`
	Role      Role       `json:"role"`
	Status    Status     `json:"status"`
	ExpiresAt *time.Time `json:"expires_at"`
	CreatedAt time.Time  `json:"created_at"`
	RevokedAt *time.Time `json:"revoked_at"`
	Budget    int        `json:"budget,omitempty"`  // quota, as a multiple of the default member limits; 0 means 1
	Hook      string     `json:"hook,omitempty"`    // ROOM/NAME, if the user is a hook
	Expired   bool       `json:"expired,omitempty"` // ExpiresAt has passed; Status may still be active
	Account   *Account   `json:"account,omitempty"` // single sign-on account; visible only to admins and the user
	Machine   bool       `json:"machine,omitempty"` // the user is a host or program
	Invite    string     `json:"invite,omitempty"`  // ID of the reusable invite that enrolled the user
	Revision  uint64     `json:"revision"`

	DefaultAccount AppAccount `json:"default_app_account,omitempty"` // see User.DefaultAccount; visible only to admins and the user

	KeyDisabled bool `json:"key_disabled,omitempty" doc:"the machine logs in only with tokens and workload logins"`

	RoleGroup string `json:"role_group,omitempty"` // the single sign-on group that gives Role; the user's own role is then Member
	IsAuditor bool   `json:"auditor,omitempty"`    // see AuditorFeature
}

// UserDetail is one user with their rooms and keys.
type UserDetail struct {
	UserInfo
	Rooms         []RoomGrant    `json:"rooms"`
	EncryptionKey *EncryptionKey `json:"encryption_key"`
	RotatedTo     *UserKey       `json:"rotated_to"` // the key that replaced this one, with its handle, role and rooms

	Invitations []RoomInvitation `json:"invitations"` // pending invitations to rooms
	Consent     Consent          `json:"consent"`     // invitations that the user accepts automatically

	Grants []GrantInfo `json:"grants,omitempty"` // application accounts; visible only to admins and the user

	GroupLimits []GroupLimit `json:"group_limits,omitempty"` // of a user of single sign-on; visible like Grants
}

// RoomInvitation is a room into which somebody has invited a user.
type RoomInvitation struct {
	Room      RoomID    `json:"room"`
	Role      RoomRole  `json:"role"`
	By        UserKey   `json:"by"`
	Handle    Handle    `json:"by_handle"`
	At        time.Time `json:"at"`
	Durable   bool      `json:"durable"`
	Encrypted bool      `json:"encrypted"`
}

// RoomGrant is one active room of which a user is a member.
type RoomGrant struct {
	Room      RoomID   `json:"room"`
	Role      RoomRole `json:"role"`
	Durable   bool     `json:"durable"`
	Encrypted bool     `json:"encrypted"`

	Topics *TopicPermissions `json:"topics,omitempty"` // with the user's handle filled in; absent if the user has the whole room

	// These two are set only in a [UserDetail].
	ExpiresAt  *time.Time `json:"expires_at,omitempty" doc:"in a user's details: when a temporary role expires"`
	Afterwards RoomRole   `json:"afterwards,omitempty" doc:"the role after expires_at; absent if the user then leaves the room"`
}

// AccessInfo explains what a user may do on NATS, and why.
type AccessInfo struct {
	User      UserInfo      `json:"user"`
	Admitted  bool          `json:"admitted"` // the user can connect now
	Reason    string        `json:"reason"`   // the auth service's reason for this decision
	Publish   []SubjectRule `json:"publish"`
	Subscribe []SubjectRule `json:"subscribe"`
	Rooms     []RoomGrant   `json:"rooms"`

	// Grants lists the user's application accounts. Publish and Subscribe do not apply there.
	Grants []GrantInfo `json:"grants,omitempty"`
}

// SubjectRule is one NATS subject that a user may publish or subscribe to. Room and Role name the membership that allows
// it. They are empty for the subjects that every user has.
type SubjectRule struct {
	Subject string   `json:"subject"`
	Room    RoomID   `json:"room,omitempty"`
	Role    RoomRole `json:"role,omitempty"`
	Queue   string   `json:"queue,omitempty"` // if rules for a subject name queue groups, only these are allowed there
}

// FormerName is a previous handle of a renamed user. It stays reserved for that user.
type FormerName struct {
	Handle Handle  `json:"handle"`
	User   UserKey `json:"sign_pub"` // the newest key of that person
	Now    Handle  `json:"now"`      // the user's current handle
}

// KeyRotation records that a member's key was replaced by somebody other than the member. Whoever created the new key can
// impersonate the member.
type KeyRotation = KeyGiven

// KeyGiven is the older name of [KeyRotation]. New code should use KeyRotation. The type is defined under this name
// because the released API of other packages refers to it.
type KeyGiven struct {
	By     string    `json:"by"` // nkey of an admin, or "direct"
	Handle Handle    `json:"by_handle,omitempty"`
	At     time.Time `json:"at"`
}

// RotatedByName returns a display name for whoever rotated the key.
func (g KeyGiven) RotatedByName() string {
	if g.By == SSOActor {
		return "a sign-in with their company account"
	}
	return cmp.Or(string(g.Handle), g.By)
}
