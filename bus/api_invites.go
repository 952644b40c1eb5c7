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
	Role      Role          `json:"role" doc:"The role in the cluster that a user gets by registering with this invite."`
	Handle    Handle        `json:"handle,omitempty" doc:"The new user's username. Empty if they get to choose it."`
	Rooms     []InvitedRoom `json:"rooms"`
	ExpiresAt time.Time     `json:"expires_at"`
	// Access is how many seconds the new user has access after registration. It is absent if there is no such limit.
	Access    int64      `json:"access_seconds,omitempty" doc:"How many seconds the new user keeps access after joining. Omitted if there is no such limit."`
	Until     *time.Time `json:"access_until,omitempty" doc:"When the new user's access expires, if the invite sets a fixed time."`
	CreatedAt time.Time  `json:"created_at"`
	CreatedBy string     `json:"created_by" doc:"The public nkey of the admin who created or took over the invite, or 'direct' if an operator bypassed this API with the cluster's emergency key."` // nkey of the admin, or "direct"
	UsedBy    *UserKey   `json:"used_by" doc:"The public key, in hex, of the user who registered with this single-use invite, or null if nobody has."`
	Dead      string     `json:"dead,omitempty" doc:"Why an unused invite is no longer valid, for example because its creator was revoked."`
	Revision  uint64     `json:"revision" doc:"The version number of the invite's record, which increases whenever the invite changes."`

	// Reusable is absent for an invite that works once. A reusable invite stays open when Uses has reached its limit. If it
	// was taken over, CreatedBy is the admin who did that, and TakenOverFrom the one before.
	Reusable      *InviteReuse `json:"reusable,omitempty" doc:"The settings of a reusable invite, which lets many hosts register with one token. Omitted for a single-use invite."`
	Uses          int          `json:"uses,omitempty" doc:"How many hosts have joined with a reusable invite."`
	TakenOverFrom string       `json:"taken_over_from,omitempty" doc:"If another admin has taken over the invite, the admin who owned it before. In that case, created_by is the new owner."`

	Accounts       []AccountAccess `json:"app_accounts,omitempty" doc:"The application accounts that each user who joins is given access to."`
	DefaultAccount AppAccount      `json:"default_app_account,omitempty" doc:"The account that the new user connects to when they log in with only their nkey."` // see User.DefaultAccount
	Home           AppAccount      `json:"home,omitempty" doc:"If set, the new user is confined to this application account, and its owners manage the invite."`

	IsAuditor bool `json:"auditor,omitempty" doc:"True if the new user becomes an auditor. Auditors can inspect access, but not change it. For compatibility with older clients, the role field shows them as member unless the Unibus-Features request header lists auditor."` // see AuditorFeature
}

// InvitedRoom names a room that a new user joins by redeeming an invite, and the user's role in that room.
type InvitedRoom struct {
	Room RoomID   `json:"room" doc:"The ID of the room that the user joins."`
	Role RoomRole `json:"role" doc:"The role that the user gets in the room."`

	Topics *TopicPermissions `json:"topics,omitempty" doc:"The topics (message labels, such as deploy.web) that the user is restricted to. If omitted, they may use all topics."`
}

// InviteCreated is a new invite with its token. The token is returned only once.
type InviteCreated struct {
	InviteInfo
	Token string `json:"token" doc:"The invite's secret, starting with ubi_. Anyone who has it can register as a user."`
}
