package bus

import (
	"cmp"
	"time"
)

// The api_*.go files define the JSON documents of the HTTP API. The membership service, the SDK and
// unibusctl --json share these types, so that they cannot differ. Times are UTC. Lists are never null.

// UserInfo is one user, as the API describes them.
type UserInfo struct {
	SignPub   UserKey    `json:"sign_pub" doc:"The Ed25519 public key that identifies this user, in hex."`
	NKey      string     `json:"nkey"`
	Handle    Handle     `json:"handle" doc:"The user's username."`
	Role      Role       `json:"role" doc:"This user's role in the cluster, which is separate from their roles in rooms."`
	Status    Status     `json:"status"`
	ExpiresAt *time.Time `json:"expires_at"`
	CreatedAt time.Time  `json:"created_at"`
	RevokedAt *time.Time `json:"revoked_at"`
	Budget    int        `json:"budget,omitempty" doc:"A multiplier for the user's limits on rooms, storage and write requests per day. For example, 2 doubles the default limits. 0 means the default."`
	Hook      string     `json:"hook,omitempty" doc:"If the user is a webhook, its room and name, as ROOM/NAME."`
	Expired   bool       `json:"expired,omitempty" doc:"True if the user's access has expired. Check this as well as the status field, which stays active after an expiry."`
	Account   *Account   `json:"account,omitempty" doc:"The user's single sign-on identity. Only shown to admins, auditors and the user concerned."`
	Machine   bool       `json:"machine,omitempty"` // the user is a host or program
	Invite    string     `json:"invite,omitempty" doc:"If the user registered with a reusable invite (one token for many hosts), that invite's ID."`
	Revision  uint64     `json:"revision" doc:"The version number of the user's record, which increases whenever the user is changed."`

	DefaultAccount AppAccount `json:"default_app_account,omitempty" doc:"The account that the user connects to when they log in with only their nkey. Only shown to admins, auditors and the user concerned."` // see User.DefaultAccount; visible only to admins and the user

	Home AppAccount `json:"home,omitempty" doc:"If set, the user is confined to this application account, and its owners manage their access."`

	KeyDisabled bool `json:"key_disabled,omitempty" doc:"True if this service account can't log in with its nkey. It must use a token instead, from unibus or from a trusted platform such as Kubernetes."`

	RoleGroup string `json:"role_group,omitempty" doc:"If the user is an auditor because they belong to a single sign-on group, that group's name."`
	IsAuditor bool   `json:"auditor,omitempty" doc:"True if the user is an auditor. Auditors can inspect access, but not change it. For compatibility with older clients, the role field shows them as member unless the Unibus-Features request header lists auditor."` // see AuditorFeature
}

// UserDetail is one user with their rooms and keys.
type UserDetail struct {
	UserInfo
	Rooms         []RoomGrant    `json:"rooms"`
	EncryptionKey *EncryptionKey `json:"encryption_key" doc:"The public key used to send this user the keys to encrypted rooms, or null if they haven't published one."`
	RotatedTo     *UserKey       `json:"rotated_to" doc:"If this user's key has been replaced, the new public key, in hex, which inherited the username, role and rooms."`

	Invitations []RoomInvitation `json:"invitations" doc:"The user's pending invitations to rooms."`
	Consent     Consent          `json:"consent" doc:"The user's setting for accepting room invitations automatically: a list of users and a list of rooms. Invitations from those users, or to those rooms, are accepted without asking."`

	Grants []GrantInfo `json:"grants,omitempty" doc:"The user's access to application accounts. Only shown to admins, auditors and the user concerned."`

	GroupLimits []GroupLimit `json:"group_limits,omitempty" doc:"Restrictions that admins have placed on the access that the user gets from single sign-on groups."`

	ViewedAccounts []AppAccount `json:"viewed_app_accounts,omitempty" doc:"The application accounts whose users, connections and rejected logins you may see, because you have full or read-only access to them. Only returned by GET /v1/me."`
	OwnedAccounts  []AppAccount `json:"owned_app_accounts,omitempty" doc:"The application accounts that you own. Only returned by GET /v1/me."`
}

// RoomInvitation is a room into which somebody has invited a user.
type RoomInvitation struct {
	Room      RoomID    `json:"room" doc:"The ID of the room that the user is invited to."`
	Role      RoomRole  `json:"role" doc:"The role that the user will have in the room if they accept."`
	By        UserKey   `json:"by" doc:"The public key, in hex, of the user who sent the invitation."`
	Handle    Handle    `json:"by_handle" doc:"The username of the user who sent the invitation."`
	At        time.Time `json:"at"`
	Durable   bool      `json:"durable"`
	Encrypted bool      `json:"encrypted"`
}

// RoomGrant is one active room of which a user is a member.
type RoomGrant struct {
	Room      RoomID   `json:"room" doc:"The ID of the room that the user is a member of."`
	Role      RoomRole `json:"role" doc:"The user's role in this room."`
	Durable   bool     `json:"durable"`
	Encrypted bool     `json:"encrypted"`

	Topics *TopicPermissions `json:"topics,omitempty" doc:"The topics (message labels, such as deploy.web) that the user is restricted to, with any {handle} placeholder in the patterns replaced by their username. Omitted if they may use all topics."`

	// These two are set only in a [UserDetail].
	ExpiresAt  *time.Time `json:"expires_at,omitempty" doc:"When the role expires, if it is temporary. Only included in a user's details."`
	Afterwards RoomRole   `json:"afterwards,omitempty" doc:"The role that the user returns to after expires_at. Omitted if they leave the room then."`
}

// AccessInfo explains what a user may do on NATS, and why.
type AccessInfo struct {
	User      UserInfo      `json:"user"`
	Admitted  bool          `json:"admitted" doc:"True if the user can connect now. If false, no permissions are listed."`
	Reason    string        `json:"reason" doc:"Why the user can or can't connect: active, suspended, revoked, expired, too_many_rooms (their permissions don't fit in a login response) or no_grant (no access to the account that they connect to by default)."`
	Publish   []SubjectRule `json:"publish" doc:"The subjects that the user may publish to when connected to the NATS account that holds the rooms, rather than to an application account."`
	Subscribe []SubjectRule `json:"subscribe" doc:"The subjects that the user may subscribe to when connected to the NATS account that holds the rooms, rather than to an application account."`
	Rooms     []RoomGrant   `json:"rooms"`

	// Grants lists the user's application accounts. Publish and Subscribe do not apply there.
	Grants []GrantInfo `json:"grants,omitempty" doc:"The application accounts that the user can access, each with its own permissions. The publish and subscribe fields next to this one only cover rooms."`
}

// SubjectRule is one NATS subject that a user may publish or subscribe to. Room and Role name the membership that allows
// it. They are empty for the subjects that every user has.
type SubjectRule struct {
	Subject string   `json:"subject"`
	Room    RoomID   `json:"room,omitempty" doc:"The room whose membership gives this permission. Omitted for permissions that every user has."`
	Role    RoomRole `json:"role,omitempty" doc:"The user's role in the room whose membership gives this permission."`
	Queue   string   `json:"queue,omitempty" doc:"The NATS queue group that the user may subscribe in. If a subject is listed with queue groups, the user can only subscribe to it in one of them."`
}

// FormerName is a previous handle of a renamed user. It stays reserved for that user.
type FormerName struct {
	Handle Handle  `json:"handle" doc:"The previous username."`
	User   UserKey `json:"sign_pub" doc:"The current public key, in hex, of the user who had this username."` // the newest key of that person
	Now    Handle  `json:"now" doc:"The user's current username."`
}

// KeyRotation records that a member's key was replaced by somebody other than the member. Whoever created the new key can
// impersonate the member.
type KeyRotation = KeyGiven

// KeyGiven is the name of [KeyRotation] in the OpenAPI document, whose schemas are named after the Go types.
type KeyGiven struct {
	By     string    `json:"by" doc:"The public nkey of the admin who replaced the key, or 'direct' if an operator bypassed this API with the cluster's emergency key."`
	Handle Handle    `json:"by_handle,omitempty" doc:"The username of the admin who replaced the key."`
	At     time.Time `json:"at"`
}

// RotatedByName returns a display name for whoever rotated the key.
func (g KeyGiven) RotatedByName() string {
	if g.By == SSOActor {
		return "a single sign-on login"
	}
	return cmp.Or(string(g.Handle), g.By)
}
