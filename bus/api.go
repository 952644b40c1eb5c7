package bus

import (
	"cmp"
	"time"
)

// This file defines the JSON documents of the HTTP API. The membership service, the SDK and unibusctl --json share
// these types, so that they cannot differ. Times are UTC. Lists are never null.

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
	Revision  uint64     `json:"revision"`
}

// UserDetail is one user with their rooms and keys.
type UserDetail struct {
	UserInfo
	Rooms         []RoomGrant    `json:"rooms"`
	EncryptionKey *EncryptionKey `json:"encryption_key"`
	RotatedTo     *UserKey       `json:"rotated_to"` // the key that replaced this one, with its handle, role and rooms

	Invitations []RoomInvitation `json:"invitations"` // pending invitations to rooms
	Consent     Consent          `json:"consent"`     // invitations that the user accepts automatically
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
}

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

// RoomDetail is a room with its members. The field members of its JSON form is their
// list, not their number as in RoomInfo.
type RoomDetail struct {
	RoomInfo
	Members []MemberInfo `json:"members"`
}

// RoomKeys contains the stored keys of an encrypted room, for one member. The servers
// may have changed them, so clients must verify them before use: see package seal.
type RoomKeys struct {
	Room    RoomID  `json:"room"`
	Creator UserKey `json:"creator"`
	// newest epoch, or 0 if the room has no key yet; only owners, and admins who can appoint one, see an incomplete one
	Epoch         uint64        `json:"epoch"`
	RekeyRequired bool          `json:"rekey_required"` // an owner must create the next epoch
	Why           []RekeyReason `json:"why"`
	// members who are missing from the newest signed member list, or have a lower role there
	Waiting []WaitingMember `json:"waiting"`
	Epochs  []RoomEpoch     `json:"epochs"` // in ascending order
	Next    uint64          `json:"next"`   // cursor for the next page, which begins after this epoch; 0 on the last page
	// a new client may start at this epoch, because no admin appointed an owner up to it; 0: at the first
	Begin uint64 `json:"begin,omitempty"`
}

// RoomEpoch is one epoch of a room: its signed member list, and the room's key
// encrypted for the caller.
type RoomEpoch struct {
	Epoch     uint64    `json:"epoch"`
	Roster    []byte    `json:"roster"`
	Envelope  []byte    `json:"envelope,omitempty"` // for the caller; absent if there is none
	CreatedAt time.Time `json:"created_at"`
}

// RekeyWhy is a reason why a room needs a new key.
type RekeyWhy string

// The reasons for a new key. Most of them concern one member of the newest signed
// member list.
const (
	RekeyFirst      RekeyWhy = "no_key"     // the room has no key yet
	RekeyIncomplete RekeyWhy = "incomplete" // the client that created the newest epoch did not finish it
	RekeyDeparted   RekeyWhy = "departed"   // the member left, was removed, revoked or suspended, or has expired
	RekeyReturned   RekeyWhy = "returned"   // the member lost access for a time, and has the key for that time's messages
	RekeyDemoted    RekeyWhy = "demoted"    // the member's role is lower than in the signed member list
	RekeyNewKey     RekeyWhy = "new_key"    // the member has another encryption key, or none
	RekeyOld        RekeyWhy = "old"        // the newest key is too old; this concerns no single member
)

// RekeyReason is a reason for a new key, with the member whom it concerns. User is nil
// if the reason concerns no single member.
type RekeyReason struct {
	Why  RekeyWhy `json:"why"`
	User *UserKey `json:"user"`
}

// WaitingMember is a member who is missing from the newest signed member list, or has
// a lower role there.
type WaitingMember struct {
	User   UserKey  `json:"sign_pub"`
	Handle Handle   `json:"handle"`
	Role   RoomRole `json:"role"`
	Has    RoomRole `json:"has,omitempty"` // role in the newest signed member list; absent if the member is not in it
	Key    bool     `json:"key"`           // the member has published an encryption key; without it they cannot get the room's key

	// an owner's signed consent that the member gets the room's key; not verified (package seal)
	Admission []byte `json:"admission,omitempty"`
}

// MemberKey is an active member with the public key to which room keys are sealed.
type MemberKey struct {
	SignPub       UserKey        `json:"sign_pub"`
	Handle        Handle         `json:"handle"`
	Role          RoomRole       `json:"role"`
	EncryptionKey *EncryptionKey `json:"encryption_key"` // null if the member has published none
}

// GrantedKey contains the key of an earlier epoch, encrypted for a member who joined
// later.
type GrantedKey struct {
	Epoch    uint64 `json:"epoch"`
	Envelope []byte `json:"envelope"`
}

// MemberInfo is one membership. A revoked user stays in the list without access, and
// UserStatus is revoked.
type MemberInfo struct {
	SignPub    UserKey          `json:"sign_pub"`
	NKey       string           `json:"nkey"`
	Handle     Handle           `json:"handle"`
	Role       RoomRole         `json:"role"`
	Status     MembershipStatus `json:"status"`
	UserStatus Status           `json:"user_status"`
	Expired    bool             `json:"user_expired,omitempty"` // the user's access has expired; UserStatus may still be active
	KeyGiven   *KeyGiven        `json:"key_given,omitempty"`    // set if somebody else, such as an admin, has rotated the member's key
	Hook       HookName         `json:"hook,omitempty"`         // name of the hook, if the member is one
	AddedAt    time.Time        `json:"added_at"`
	RemovedAt  *time.Time       `json:"removed_at"`
	ExpiresAt  *time.Time       `json:"expires_at,omitempty"` // expiry of a temporary role; absent if the role is permanent
	Afterwards RoomRole         `json:"afterwards,omitempty"` // role after ExpiresAt; absent if the member then leaves the room
	Through    RoomID           `json:"through,omitempty"`    // the temporary role ends with the user's membership in this room
	ByGroup    bool             `json:"by_group,omitempty"`   // the role comes from a single sign-on group, and ends with it
	ByRequest  bool             `json:"by_request,omitempty"`   // the temporary role comes from an access request
	Revision   uint64           `json:"revision"`

	UserExpiresAt *time.Time `json:"user_expires_at,omitempty"` // when the user's access expires; absent if never
}

// Called returns the display name of a member.
func (m MemberInfo) Called() string {
	if m.Hook != "" {
		return string(m.Hook) + " (hook)"
	}
	return string(m.Handle)
}

// UnknownNodes is the placeholder in Change.Unproven when the list of nodes cannot be read.
const UnknownNodes = "unknown nodes (their list cannot be read)"

// Change is the result of a change and its confirmation: how many services have confirmed that they no longer use the
// previous state, and how many of the old connections are closed.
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

	// Hooks lists the hooks through which the user can still post, because they have seen a valid secret, although they
	// have just lost the right to write in the room.
	Hooks []HookInfo `json:"hooks,omitempty"`

	Remains *Remains `json:"remains,omitempty"`

	// UnerasedOn lists the nodes that may keep a deleted message on disk until they are wiped and resynced.
	UnerasedOn []string `json:"unerased_on,omitempty"`

	// GoneBy is the time by which every server has erased a deleted message. It is absent for other changes, and if
	// UnerasedOn names a node.
	GoneBy *time.Time `json:"gone_by,omitempty"`
}

// ConnectionInfo is one open connection of a user. The client chooses Name, Lang and
// Version. The server measures the rest.
type ConnectionInfo struct {
	Server        string    `json:"server"` // name of the node
	CID           uint64    `json:"cid"`    // unique until that server restarts
	SignPub       UserKey   `json:"sign_pub"`
	NKey          string    `json:"nkey"`
	Handle        Handle    `json:"handle"`
	Suspended     bool      `json:"suspended"` // the user is suspended, so the connection receives no messages
	Address       string    `json:"address"`   // host:port
	Since         time.Time `json:"since"`
	LastActivity  time.Time `json:"last_activity"`
	Name          string    `json:"name"`
	Lang          string    `json:"lang"`
	Version       string    `json:"version"`
	Subscriptions int       `json:"subscriptions"`
	InMsgs        int64     `json:"in_msgs"` // from the client
	OutMsgs       int64     `json:"out_msgs"`
	InBytes       int64     `json:"in_bytes"`
	OutBytes      int64     `json:"out_bytes"`
	PendingBytes  int64     `json:"pending_bytes"` // buffered by the server until the client reads them
	Line          bool      `json:"line"`          // the connection is a publish stream to the node's recorder, for durable rooms
}

// ConnectionList lists open connections, sorted by server and cid. The connections to
// the servers in Missing are unknown.
type ConnectionList struct {
	Connections []ConnectionInfo `json:"connections"`
	Servers     string           `json:"servers"` // "2/3": servers that answered, of all servers
	Missing     []string         `json:"missing"`
	Next        string           `json:"next"` // API only: cursor for the next page; empty on the last page
}

// Cluster is the state of all nodes, as far as one node knows it.
type Cluster struct {
	Node  string        `json:"node"` // the node that responded
	Nodes []ClusterNode `json:"nodes"`

	// Level is the cluster's storage format. While it is below NewestLevel, an upgrade is unfinished: the cluster
	// writes in the older format, so that any node can be rolled back.
	Level       int      `json:"level"`
	NewestLevel int      `json:"newest_level"` // newest level that the responding node can read
	Older       []string `json:"older"`        // services of a release that cannot read NewestLevel

	Limits []Limit `json:"limits"` // capacity limits; those of single rooms and users only if at least 25 % is used
}

// NodeStatus is the state of a node, as another node sees it.
type NodeStatus string

// The states of a node.
const (
	NodeServes      NodeStatus = "serves"
	NodeUnavailable NodeStatus = "unavailable" // its /healthz is 503
	NodeAway        NodeStatus = "away"        // the node took itself out of service because of a fault
	NodeSilent      NodeStatus = "silent"      // the node sends no reports
)

// ClusterNode is the status of one node. Its measurements may be ten seconds older than its status. For a node that
// sends no reports, they are the last ones that arrived.
type ClusterNode struct {
	Node         string            `json:"node"`
	Status       NodeStatus        `json:"status"`
	Why          string            `json:"why"`
	Faults       []NodeFault       `json:"faults"`
	Warnings     []NodeFault       `json:"warnings"`    // problems that do not take the node out of service
	HeardMS      int64             `json:"heard_ms"`    // time since its last report
	AheadMS      int64             `json:"ahead_ms"`    // how far its clock is ahead of the answering node's clock
	Server       string            `json:"server"`      // version of its nats-server
	MetaLeader   bool              `json:"meta_leader"` // it leads the meta group of JetStream
	Replicas     int               `json:"replicas"`    // number of streams that have a replica on it
	Leads        int               `json:"leads"`       // number of streams that it leads
	Space        NodeSpace         `json:"space"`
	Memory       NodeMemory        `json:"memory"`
	Streams      []NodeStream      `json:"streams"` // the 20 fullest streams that it leads, fullest first
	Certificates []NodeCertificate `json:"certificates"`
	Messages     []int64           `json:"messages"` // from clients in account BUS, per minute, for the last 60 minutes, oldest first
}

// NodeStream is the size of a stream and its limit, in bytes on each node.
type NodeStream struct {
	Stream   string `json:"stream"`
	Bytes    uint64 `json:"bytes"`
	MaxBytes uint64 `json:"max_bytes"`
}

// NodeSpace is the storage of a node, in bytes.
type NodeSpace struct {
	Used     uint64 `json:"used"`     // by streams
	Reserved uint64 `json:"reserved"` // sum of the size limits of its streams
	Limit    uint64 `json:"limit"`    // JetStream's limit
	Free     uint64 `json:"free"`     // on the file system
}

// NodeMemory is the memory use of a node's nats-server, in bytes. Near Limit, the server spends its time on garbage
// collection. A Limit of 0 means no limit.
type NodeMemory struct {
	Used  int64 `json:"used"`
	Limit int64 `json:"limit"`
}

// NodeCertificate is the time at which a certificate of a node expires. Role is api
// for the certificate of its API. For its nats-server, role is server for the client
// port, and route for the connections to other nodes.
type NodeCertificate struct {
	Role     string    `json:"role"`
	NotAfter time.Time `json:"not_after"`
}

// AccessInfo explains what a user may do on NATS, and why.
type AccessInfo struct {
	User      UserInfo      `json:"user"`
	Admitted  bool          `json:"admitted"` // the user can connect now
	Reason    string        `json:"reason"`   // the auth service's reason for this decision
	Publish   []SubjectRule `json:"publish"`
	Subscribe []SubjectRule `json:"subscribe"`
	Rooms     []RoomGrant   `json:"rooms"`
}

// SubjectRule is one subject that a user's credential allows. Room and Role name the
// membership that allows it. They are empty for the subjects that every user has.
type SubjectRule struct {
	Subject string   `json:"subject"`
	Room    RoomID   `json:"room,omitempty"`
	Role    RoomRole `json:"role,omitempty"`
	Queue   string   `json:"queue,omitempty"` // if rules for a subject name queue groups, only these are allowed there
}

// InviteStatus is the state of an invite.
type InviteStatus string

// The states of an invite. Used and withdrawn are final. An open invite ends when it
// expires.
const (
	InviteOpen      InviteStatus = "open"
	InviteUsed      InviteStatus = "used"
	InviteWithdrawn InviteStatus = "withdrawn"
)

// FormerName is a previous handle of a renamed user. It stays reserved for that user.
type FormerName struct {
	Handle Handle  `json:"handle"`
	User   UserKey `json:"sign_pub"` // the newest key of that person
	Now    Handle  `json:"now"`      // the user's current handle
}

// InviteInfo is one invite, without its secret. Only InviteCreated contains the
// secret.
type InviteInfo struct {
	ID        string        `json:"id"`
	Status    InviteStatus  `json:"status"`
	Role      Role          `json:"role"`
	Handle    Handle        `json:"handle,omitempty"` // empty if the new user chooses it
	Rooms     []InvitedRoom `json:"rooms"`
	ExpiresAt time.Time     `json:"expires_at"`
	// how long the new user has access after registration; absent if there is no such limit
	Access    int64      `json:"access_seconds,omitempty"`
	Until     *time.Time `json:"access_until,omitempty"` // alternative to Access: the end of that access
	CreatedAt time.Time  `json:"created_at"`
	CreatedBy string     `json:"created_by"` // nkey of the admin, or "direct"
	UsedBy    *UserKey   `json:"used_by"`
	Dead      string     `json:"dead,omitempty"` // why an open invite is no longer valid, such as "ann, who made it, is revoked"
	Revision  uint64     `json:"revision"`
}

// HookInfo is one hook, without its secrets. Only HookCreated contains a secret.
type HookInfo struct {
	Room      RoomID           `json:"room"`
	Name      HookName         `json:"name"`
	Handle    Handle           `json:"handle"` // handle of the hook's user
	SignPub   UserKey          `json:"sign_pub"`
	NKey      string           `json:"nkey"`
	Topic     string           `json:"topic"`
	Template  string           `json:"template,omitempty"`
	CreatedAt time.Time        `json:"created_at"`
	CreatedBy string           `json:"created_by"` // nkey, or "direct"
	ExpiresAt *time.Time       `json:"expires_at"`
	Secrets   []HookSecretInfo `json:"secrets"` // the valid ones, newest first; none if the hook has expired
	Signed    bool             `json:"signed,omitempty"`
	Reads     bool             `json:"reads,omitempty"` // the hook is a read token: it can read the room, and cannot post
	// the read token is invalid until renewed, because the user who saw it lost access
	Stopped  bool   `json:"stopped,omitempty"`
	Revision uint64 `json:"revision"`
}

// HookSecretInfo names the user to whom a secret was shown, and the time at which the
// secret expires.
type HookSecretInfo struct {
	SeenBy string     `json:"seen_by"` // nkey, or "direct"
	Handle Handle     `json:"handle"`  // of that user, if there is one
	MadeAt time.Time  `json:"made_at"`
	Until  *time.Time `json:"until"` // null if it never expires
}

// HookCreated is a hook with its newest secret. The secret is returned only once.
type HookCreated struct {
	Hook   HookInfo `json:"hook"`
	Secret string   `json:"secret"` // ubh_...: its holder can send as the hook, or read the room
	Change Change   `json:"change"`
}

// InvitedRoom is a room that the new user joins with an invite, and their role there.
type InvitedRoom struct {
	Room RoomID   `json:"room"`
	Role RoomRole `json:"role"`
}

// InviteCreated is a new invite with its token. The token is returned only once.
type InviteCreated struct {
	InviteInfo
	Token string `json:"token"` // ubi_<id>_<secret>: its holder can register as a user
}

// Problem is an error response of the API, in the format of RFC 9457.
type Problem struct {
	Type      string `json:"type"` // urn:unibus:error:<code>
	Title     string `json:"title"`
	Status    int    `json:"status"`
	Detail    string `json:"detail,omitempty"`
	Hint      string `json:"hint,omitempty"` // the next command to run
	RequestID string `json:"request_id,omitempty"`
}

// ProblemType is the part of Problem.Type before the code.
const ProblemType = "urn:unibus:error:"

// If a response has EffectHeader with the value EffectNone, the request has changed nothing. The client may then retry
// it on another node, even if it is a write.
const (
	EffectHeader = "Unibus-Effect"
	EffectNone   = "none"
)

// A request's signature covers the server's host name. The API rejects a wrong name without giving a reason, which
// looks like a bad key. So a client may send the host[:port] that it used in AskedHeader. The error response then says
// in NameHeader whether that name is the problem. Neither header is authenticated.
const (
	AskedHeader = "Unibus-Asked"
	NameHeader  = "Unibus-Name"
	NameUnknown = "unknown" // the API does not accept the Host of the request
	NameChanged = "changed" // the Host of the request differs from AskedHeader
)

// RunHeader identifies the server process, in the response to each authenticated request: 22 random characters. A
// client can bind its next request to this process (sig.Bind), which saves the cluster a nonce write.
const RunHeader = "Unibus-Run"

// MaxBatch is the largest number of requests in one batch.
const MaxBatch = 64

// BatchRequest is one request in a batch.
type BatchRequest struct {
	Method string `json:"method"`
	Path   string `json:"path"` // with the query
	Body   []byte `json:"body"` // a JSON document, or empty
}

// BatchAnswers are the responses to a batch, in the order of its requests.
type BatchAnswers struct {
	Answers []BatchAnswer `json:"answers"`
}

// BatchAnswer is the response to one request in a batch.
type BatchAnswer struct {
	Status int    `json:"status"`
	Effect string `json:"effect,omitempty"` // as in EffectHeader
	Body   []byte `json:"body"`             // a JSON document
}

// Remains lists what is affected when a user loses access, or a role in a room. It is nil if nothing is.
type Remains struct {
	Invites     []InviteInfo     `json:"invites,omitempty"`             // the user's open invites, which are now invalid
	Invitations []OpenInvitation `json:"invitations,omitempty"`         // the user's pending invitations to rooms, which are now invalid
	Rooms       []RoomID         `json:"rooms_without_owner,omitempty"` // rooms that are left without a permanent owner

	GrantTo []EndedGrantTo `json:"grant_to,omitempty"` // the user's grant_to settings, which are now invalid
}

// EndedGrantTo is a room's grant_to setting that is invalid, because the user who set it has lost the right to.
type EndedGrantTo struct {
	Room    RoomID `json:"room"`
	GrantTo RoomID `json:"grant_to"`
}

// OpenInvitation is an invitation to a room that its user had neither accepted nor
// declined.
type OpenInvitation struct {
	Room   RoomID   `json:"room"`
	User   UserKey  `json:"sign_pub"`
	Handle Handle   `json:"handle"`
	Role   RoomRole `json:"role"`
}

// Owns reports whether a member is a permanent, active owner. A room whose owners are all temporary or inactive will be
// left without anybody who can add members.
func (m MemberInfo) Owns() bool {
	return m.Status == Present && m.Role == Owner && m.ExpiresAt == nil && m.UserStatus == Active && !m.Expired
}

// KeyGiven records that somebody else has rotated a member's key. Whoever created the new key can impersonate that
// member.
type KeyGiven struct {
	By     string    `json:"by"` // nkey of an admin, or "direct"
	Handle Handle    `json:"by_handle,omitempty"`
	At     time.Time `json:"at"`
}

// Giver returns a display name for whoever rotated the key.
func (g KeyGiven) Giver() string {
	if g.By == BySSO {
		return "a sign-in with their company account"
	}
	return cmp.Or(string(g.Handle), g.By)
}
