package bus

import "time"

// InviteStatus is the state of an invite.
type InviteStatus string

// The states of an invite. Used and withdrawn are final for its token; only a reusable invite can
// get a new one. An open invite ends when it expires.
const (
	InviteOpen      InviteStatus = "open"
	InviteUsed      InviteStatus = "used"
	InviteWithdrawn InviteStatus = "withdrawn"
)

// InviteInfo is one invite, without its secret. Only InviteCreated contains the
// secret.
type InviteInfo struct {
	ID        string        `json:"id"`
	Status    InviteStatus  `json:"status"`
	Role      Role          `json:"role"`
	Handle    Handle        `json:"handle,omitempty"` // empty if the new user chooses it
	Rooms     []InvitedRoom `json:"rooms"`
	ExpiresAt time.Time     `json:"expires_at"`
	// Access is how many seconds the new user has access after registration. It is absent if there is no such limit.
	Access    int64      `json:"access_seconds,omitempty"`
	Until     *time.Time `json:"access_until,omitempty"` // alternative to Access: the end of that access
	CreatedAt time.Time  `json:"created_at"`
	CreatedBy string     `json:"created_by"` // nkey of the admin, or "direct"
	UsedBy    *UserKey   `json:"used_by"`
	Dead      string     `json:"dead,omitempty"` // why an open invite is no longer valid, such as "ann, who made it, is revoked"
	Revision  uint64     `json:"revision"`

	// Reusable is absent for an invite that works once. A reusable invite stays open when Uses has reached its limit. If it
	// was taken over, CreatedBy is the admin who did that, and TakenOverFrom the one before.
	Reusable      *InviteReuse `json:"reusable,omitempty"`
	Uses          int          `json:"uses,omitempty"`
	TakenOverFrom string       `json:"taken_over_from,omitempty"`

	Accounts       []AccountAccess `json:"app_accounts,omitempty"`        // what each user who joins is granted
	DefaultAccount AppAccount      `json:"default_app_account,omitempty"` // see User.DefaultAccount

	IsAuditor bool `json:"auditor,omitempty"` // see AuditorFeature
}

// InvitedRoom names a room that a new user joins by redeeming an invite, and the user's role in that room.
type InvitedRoom struct {
	Room RoomID   `json:"room"`
	Role RoomRole `json:"role"`

	Topics *TopicPermissions `json:"topics,omitempty"` // absent if the user gets the whole room
}

// InviteCreated is a new invite with its token. The token is returned only once.
type InviteCreated struct {
	InviteInfo
	Token string `json:"token"` // ubi_<id>_<secret>: its holder can register as a user
}
