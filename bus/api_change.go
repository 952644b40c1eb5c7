package bus

import "time"

// UnknownNodes is the placeholder in Change.Unproven when the list of nodes cannot be read.
const UnknownNodes = "unknown nodes (their list cannot be read)"

// Change is the result of a write to users, rooms or memberships. It reports how many services have confirmed that they
// no longer use the previous state, and how many connections with outdated permissions were closed.
type Change struct {
	What      string   `json:"what" doc:"A description of the change, such as 'revoked alice'. If nothing changed, it starts with already_ and the existing state, as in already_revoked. That state is a role's name, revoked, suspended, active, rotated, archived, removed, invited, declined, granted or left. Otherwise, it starts with already_so."`
	Revision  uint64   `json:"revision" doc:"The version number of the record, such as a user or room membership, that the request changed or found already as requested."`
	Already   bool     `json:"already" doc:"True if things were already as requested. The cluster still checks that this is in effect on every node, so you can repeat a request to confirm it."`
	Holders   int      `json:"holders" doc:"The number of services on the nodes that had users' permissions cached, and therefore had to acknowledge the change before it counted as being in effect. It is 0 if you only disconnected a client, which changes no permissions."`
	Expired   []string `json:"expired" doc:"Services on the nodes that didn't acknowledge the change. The request waited until their cached copy of users' permissions expired, so they can't act on the old ones."`
	Callouts  string   `json:"callouts" doc:"How many of the running auth callout services (one per node, which approves NATS logins) confirmed that they applied the change, such as 2/3."`
	Closed    int      `json:"closed" doc:"The number of client connections that this request closed."`
	Servers   string   `json:"servers,omitempty" doc:"How many NATS servers confirmed that they disconnected the clients who lost access, such as 3/3. Omitted if nobody lost access."`
	ElapsedMS int64    `json:"elapsed_ms" doc:"The milliseconds from saving the change until the nodes confirmed that it was in effect."`
	Verified  bool     `json:"verified" doc:"True if the cluster confirmed the change. If false, it was saved but may not be in effect on every node, so repeat the request."`
	Waiting   []string `json:"waiting,omitempty" doc:"Services on the nodes that haven't acknowledged the change yet, and may still be using the old permissions."`
	Unproven  []string `json:"unproven,omitempty" doc:"Nodes whose nats-server didn't confirm that it disconnected the clients who lost access. Any such connections are closed when the node responds again."`
	Invited   bool     `json:"invited,omitempty" doc:"True if the user was only invited to the room, and must accept before they become a member."`
	Ended     *UserKey `json:"ended,omitempty" doc:"A public key that was revoked although the request didn't name it. If you revoked a key that its user had already replaced, this is their newer key. If a registration replaced a user's key, this is the old one."`
	Kept      *UserKey `json:"kept,omitempty" doc:"Set if you asked to revoke a user's key, but an admin had already replaced it. This is the newer public key, which stays valid."`

	// Congestion describes a congested network link that has probably delayed the confirmation of this change.
	Congestion string `json:"congestion,omitempty" doc:"A congested network link that probably explains why the nodes were slow to confirm that they had applied the change."`

	// Hooks lists the webhooks whose valid secret the user has seen. The user has just lost the right to write in the
	// room, but can still post through these hooks.
	Hooks []HookInfo `json:"hooks,omitempty" doc:"Webhooks that the user can still publish through after losing access to the room, because they know the secret."`

	// Tokens lists the valid login tokens that the user has created for machine users. The user has just lost access,
	// but has seen the secrets of these tokens.
	Tokens []LoginTokenInfo `json:"tokens,omitempty" doc:"Login tokens that the user who lost access had created for machine users (service accounts). They still work and the user may know their secrets, so consider replacing them."`

	// KnownSecrets is set after a user is revoked or suspended: see DepartedUser.Undecided.
	KnownSecrets *Credentials `json:"known_secrets,omitempty" doc:"After a user is revoked or suspended, the keys, tokens, webhooks and invites that they know, that still work, and that no admin has chosen to keep. The user isn't locked out until this is empty. Older releases omit this field."`

	Remains *AccessLossImpact `json:"remains,omitempty" doc:"What the user left behind on losing access: invites and approval rules of theirs that stopped working, and rooms that now have no owner."`

	// Workload is the workload login that the request has set.
	Workload *WorkloadInfo `json:"workload_login,omitempty" doc:"The workload login (a rule that lets pods or CI jobs log in with their platform's token) that was created or changed."`

	// Consequences is set after a change to a user, their key or a grant, and after a login token is revoked.
	Consequences *Consequences `json:"consequences,omitempty" doc:"The side effects of the change on the user's permissions and credentials, such as tokens that stop working."`

	// UnerasedOn lists the nodes that may keep a deleted message on disk until they are wiped and resynced.
	UnerasedOn []string `json:"unerased_on,omitempty" doc:"Offline nodes that may keep a deleted message on disk until you resync them (unibusctl cluster refill NODE --anyway)."`

	// GoneBy is the time by which every server has erased a deleted message. It is absent for other changes, and if
	// UnerasedOn names a node.
	GoneBy *time.Time `json:"gone_by,omitempty" doc:"The time by which a deleted message will be erased from every disk. Omitted if an offline node may still have the message, in which case unerased_on lists that node."`
}

// AccessLossImpact lists the invites, invitations, rooms and settings that are affected when a user loses access to the
// bus or a role in a room. A nil *AccessLossImpact means that nothing is affected.
type AccessLossImpact = Remains

// Remains is the name of [AccessLossImpact] in the OpenAPI document, whose schemas are named after the Go types.
type Remains struct {
	Invites     []InviteInfo     `json:"invites,omitempty" doc:"Unused invites that the user created for registering new users. They no longer work, because their creator has lost access."`
	Invitations []OpenInvitation `json:"invitations,omitempty" doc:"Pending room invitations that the user sent. They can no longer be accepted, because their sender has lost access."`
	Rooms       []RoomID         `json:"rooms_without_owner,omitempty" doc:"Rooms that have no owner, or only temporary ones, now that the user has lost access."`

	GrantTo []EndedGrantTo `json:"grant_to,omitempty" doc:"Rules that the user had set to approve requests for room access automatically. They depended on that user's authority, so they ended when the user lost access."`
}

// EndedGrantTo identifies a room's grant_to setting, which automatically approves access requests from the members of
// another room. The setting is no longer valid, because the user who made it has lost the right to do so.
type EndedGrantTo struct {
	Room    RoomID `json:"room" doc:"The ID of the room whose access requests the rule used to approve automatically."`
	GrantTo RoomID `json:"grant_to" doc:"The ID of the trusted room. Until the rule ended, its members' requests to join the room in the room field were approved automatically."`
}

// OpenInvitation is an invitation to a room that the invited user has neither accepted nor declined.
type OpenInvitation struct {
	Room   RoomID   `json:"room" doc:"The ID of the room that the user was invited to."`
	User   UserKey  `json:"sign_pub" doc:"The invited user's public key, in hex."`
	Handle Handle   `json:"handle" doc:"The invited user's username."`
	Role   RoomRole `json:"role" doc:"The role in the room that the invitation offers."`

	ExpiresAt *time.Time `json:"expires_at,omitempty"` // expiry of the role; absent if it is permanent
}
