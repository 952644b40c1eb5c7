package bus

import "time"

// UnknownNodes is the placeholder in Change.Unproven when the list of nodes cannot be read.
const UnknownNodes = "unknown nodes (their list cannot be read)"

// Change is the result of a write to users, rooms or memberships. It reports how many services have confirmed that they
// no longer use the previous state, and how many connections with outdated permissions were closed.
type Change struct {
	What      string   `json:"what"`
	Revision  uint64   `json:"revision"`
	Already   bool     `json:"already"`
	Holders   int      `json:"holders"`            // services that had a lease at the time of the change
	Expired   []string `json:"expired"`            // services that did not respond; the change waited until their lease expired
	Callouts  string   `json:"callouts"`           // "2/3": auth services that acknowledged the change, of those with a lease
	Closed    int      `json:"closed"`             // number of closed connections
	Servers   string   `json:"servers,omitempty"`  // "2/3": servers without such a connection, of all servers; empty if nobody lost access
	ElapsedMS int64    `json:"elapsed_ms"`         // time from the write to its confirmation
	Verified  bool     `json:"verified"`           // false if the change is committed but not confirmed; repeat the call to confirm it
	Waiting   []string `json:"waiting,omitempty"`  // services that did not respond in time
	Unproven  []string `json:"unproven,omitempty"` // nodes whose server did not confirm that such connections are closed
	Invited   bool     `json:"invited,omitempty"`  // after room add: the user becomes a member when they accept
	Ended     *UserKey `json:"ended,omitempty"`    // after a revoke: the revoked key, if it is a successor of the named one
	Kept      *UserKey `json:"kept,omitempty"`     // after a revoke: a successor that an admin created, and that stays valid

	// Congestion describes a congested network link that has probably delayed the confirmation of this change.
	Congestion string `json:"congestion,omitempty"`

	// Hooks lists the webhooks whose valid secret the user has seen. The user has just lost the right to write in the
	// room, but can still post through these hooks.
	Hooks []HookInfo `json:"hooks,omitempty"`

	// Tokens lists the valid login tokens that the user has created for machine users. The user has just lost access,
	// but has seen the secrets of these tokens.
	Tokens []LoginTokenInfo `json:"tokens,omitempty"`

	Remains *AccessLossImpact `json:"remains,omitempty"`

	// Workload is the workload login that the request has set.
	Workload *WorkloadInfo `json:"workload_login,omitempty"`

	// Consequences is set after a change to a user, their key or a grant, and after a login token is revoked. Nodes at
	// storage level 9 or earlier do not set it.
	Consequences *Consequences `json:"consequences,omitempty"`

	// UnerasedOn lists the nodes that may keep a deleted message on disk until they are wiped and resynced.
	UnerasedOn []string `json:"unerased_on,omitempty"`

	// GoneBy is the time by which every server has erased a deleted message. It is absent for other changes, and if
	// UnerasedOn names a node.
	GoneBy *time.Time `json:"gone_by,omitempty"`
}

// AccessLossImpact lists the invites, invitations, rooms and settings that are affected when a user loses access to the
// bus or a role in a room. A nil *AccessLossImpact means that nothing is affected.
type AccessLossImpact = Remains

// Remains is the older name of [AccessLossImpact]. New code should use AccessLossImpact. The type is defined under this
// name because the released API of other packages refers to it.
type Remains struct {
	Invites     []InviteInfo     `json:"invites,omitempty"`             // the user's open invites, which are now invalid
	Invitations []OpenInvitation `json:"invitations,omitempty"`         // the user's pending invitations to rooms, which are now invalid
	Rooms       []RoomID         `json:"rooms_without_owner,omitempty"` // rooms that are left without a permanent owner

	GrantTo []EndedGrantTo `json:"grant_to,omitempty"` // the user's grant_to settings, which are now invalid
}

// EndedGrantTo identifies a room's grant_to setting, which automatically approves access requests from the members of
// another room. The setting is no longer valid, because the user who made it has lost the right to do so.
type EndedGrantTo struct {
	Room    RoomID `json:"room"`
	GrantTo RoomID `json:"grant_to"`
}

// OpenInvitation is an invitation to a room that the invited user has neither accepted nor declined.
type OpenInvitation struct {
	Room   RoomID   `json:"room"`
	User   UserKey  `json:"sign_pub"`
	Handle Handle   `json:"handle"`
	Role   RoomRole `json:"role"`

	ExpiresAt *time.Time `json:"expires_at,omitempty"` // expiry of the role; absent if it is permanent
}
