package bus

import "time"

// UnknownNodes is the placeholder in Change.Unproven when the list of nodes cannot be read.
const UnknownNodes = "unknown nodes (their list cannot be read)"

// Change is the result of a write to users, rooms or memberships. It reports how many services have confirmed that they
// no longer use the previous state, and how many connections with outdated permissions were closed.
type Change struct {
	What      string   `json:"what" doc:"A description of the change. If nothing changed, it starts with a word such as already_revoked. The part after already_ is a role, or one of revoked, suspended, active, rotated, archived, removed, invited, declined, granted, left and so."`
	Revision  uint64   `json:"revision"`
	Already   bool     `json:"already" doc:"True if nothing needed to change. The cluster still checks that every node has applied that state."`
	Holders   int      `json:"holders" doc:"The number of services that had to confirm the change, because they held a lease (a 10-second permit to cache users' permissions)."`
	Expired   []string `json:"expired" doc:"Services that didn't confirm the change, so it waited until their cached permissions expired."`
	Callouts  string   `json:"callouts" doc:"How many of the active auth services confirmed the change, such as 2/3."`
	Closed    int      `json:"closed" doc:"The number of client connections that were closed."`
	Servers   string   `json:"servers,omitempty" doc:"How many NATS servers confirmed that the affected connections are closed, such as 3/3. Omitted if nobody lost access."`
	ElapsedMS int64    `json:"elapsed_ms" doc:"The time from saving the change to confirming it."`
	Verified  bool     `json:"verified" doc:"True if the cluster confirmed the change. If false, it was saved but may not be in effect on every node, so repeat the request."`
	Waiting   []string `json:"waiting,omitempty" doc:"Services that haven't confirmed the change yet."`
	Unproven  []string `json:"unproven,omitempty" doc:"Nodes whose nats-server didn't confirm that it closed the affected connections. They are closed when the node comes back."`
	Invited   bool     `json:"invited,omitempty" doc:"True if the user was only invited to the room, and must accept before they become a member."`
	Ended     *UserKey `json:"ended,omitempty" doc:"If you asked to revoke a key that the user had already replaced, the newer key that was revoked instead."`
	Kept      *UserKey `json:"kept,omitempty" doc:"If you asked to revoke a key that an admin had already replaced, the newer key, which stays valid."`

	// Congestion describes a congested network link that has probably delayed the confirmation of this change.
	Congestion string `json:"congestion,omitempty" doc:"A congested link between nodes that probably delayed the confirmation."`

	// Hooks lists the webhooks whose valid secret the user has seen. The user has just lost the right to write in the
	// room, but can still post through these hooks.
	Hooks []HookInfo `json:"hooks,omitempty" doc:"Webhooks that the user can still publish through after losing access to the room, because they know the secret."`

	// Tokens lists the valid login tokens that the user has created for machine users. The user has just lost access,
	// but has seen the secrets of these tokens.
	Tokens []LoginTokenInfo `json:"tokens,omitempty" doc:"Login tokens that the user created for machine users. They still work, and the user may know their secrets."`

	Remains *AccessLossImpact `json:"remains,omitempty" doc:"Invites, rooms and settings that were affected because the user lost access."`

	// Workload is the workload login that the request has set.
	Workload *WorkloadInfo `json:"workload_login,omitempty" doc:"The workload login that was created or changed."`

	// Consequences is set after a change to a user, their key or a grant, and after a login token is revoked. Nodes at
	// storage level 9 or earlier do not set it.
	Consequences *Consequences `json:"consequences,omitempty" doc:"The other effects of changing a user, key, account grant or token."`

	// UnerasedOn lists the nodes that may keep a deleted message on disk until they are wiped and resynced.
	UnerasedOn []string `json:"unerased_on,omitempty" doc:"Offline nodes that may keep a deleted message on disk until you resync them (unibusctl cluster refill NODE --anyway)."`

	// GoneBy is the time by which every server has erased a deleted message. It is absent for other changes, and if
	// UnerasedOn names a node.
	GoneBy *time.Time `json:"gone_by,omitempty" doc:"The time by which a deleted message will be erased from every disk. Omitted if unerased_on lists any nodes."`
}

// AccessLossImpact lists the invites, invitations, rooms and settings that are affected when a user loses access to the
// bus or a role in a room. A nil *AccessLossImpact means that nothing is affected.
type AccessLossImpact = Remains

// Remains is the older name of [AccessLossImpact]. New code should use AccessLossImpact. The type is defined under this
// name because the released API of other packages refers to it.
type Remains struct {
	Invites     []InviteInfo     `json:"invites,omitempty" doc:"The user's unused invites, which are no longer valid."`
	Invitations []OpenInvitation `json:"invitations,omitempty" doc:"Room invitations that the user sent, which are no longer valid."`
	Rooms       []RoomID         `json:"rooms_without_owner,omitempty" doc:"Rooms that are left without a permanent owner."`

	GrantTo []EndedGrantTo `json:"grant_to,omitempty" doc:"Rules that the user set for approving access requests automatically, which no longer apply."`
}

// EndedGrantTo identifies a room's grant_to setting, which automatically approves access requests from the members of
// another room. The setting is no longer valid, because the user who made it has lost the right to do so.
type EndedGrantTo struct {
	Room    RoomID `json:"room"`
	GrantTo RoomID `json:"grant_to" doc:"The room whose members' access requests were being approved automatically."`
}

// OpenInvitation is an invitation to a room that the invited user has neither accepted nor declined.
type OpenInvitation struct {
	Room   RoomID   `json:"room"`
	User   UserKey  `json:"sign_pub"`
	Handle Handle   `json:"handle"`
	Role   RoomRole `json:"role"`

	ExpiresAt *time.Time `json:"expires_at,omitempty"` // expiry of the role; absent if it is permanent
}
