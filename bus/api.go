package bus

import (
	"cmp"
	"time"
)

// This file defines the documents of the HTTP API. Membership, the SDK and unibusctl
// --json share these types, so that they cannot differ. Times are UTC. Lists are never
// null.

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
	Budget    int        `json:"budget,omitempty"`  // multiple of a member's usual limits; 0 means 1
	Hook      string     `json:"hook,omitempty"`    // ROOM/NAME, if the user is a hook
	Expired   bool       `json:"expired,omitempty"` // ExpiresAt has passed; Status may still be active
	Account   *Account   `json:"account,omitempty"` // the company account that prolongs their access; only admins and the user see it
	Revision  uint64     `json:"revision"`
}

// UserDetail is one user with their rooms and keys.
type UserDetail struct {
	UserInfo
	Rooms         []RoomGrant    `json:"rooms"`
	EncryptionKey *EncryptionKey `json:"encryption_key"`
	RotatedTo     *UserKey       `json:"rotated_to"` // the key that replaced this one, with its handle, role and rooms

	Invitations []RoomInvitation `json:"invitations"` // rooms to which the user is invited and has not answered yet
	Consent     Consent          `json:"consent"`     // additions to rooms that the user accepts in advance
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
	PurgeAt     *time.Time `json:"purge_at"`           // when the messages and files of an archived room are deleted by themselves; null: never
	GrantTo     RoomID     `json:"grant_to,omitempty"` // the members of this room need no answer when they ask for access
	Members     int        `json:"members"`            // number of present members
	Revision    uint64     `json:"revision"`

	DurableSince *time.Time `json:"durable_since,omitempty"` // a plain room became durable then; absent: it never changed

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
	Room          RoomID          `json:"room"`
	Creator       UserKey         `json:"creator"`
	Epoch         uint64          `json:"epoch"`          // newest epoch, or 0 if the room has no key yet; only owners, and admins who can appoint one, see an incomplete one
	RekeyRequired bool            `json:"rekey_required"` // an owner must create the next epoch
	Why           []RekeyReason   `json:"why"`
	Waiting       []WaitingMember `json:"waiting"`         // members who are missing from the newest signed member list, or have a lower role there
	Epochs        []RoomEpoch     `json:"epochs"`          // in ascending order
	Next          uint64          `json:"next"`            // cursor for the next page, which begins after this epoch; 0 on the last page
	Begin         uint64          `json:"begin,omitempty"` // a client that does not know the room may begin at this epoch, since none up to it has an appointment; 0: at the first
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
	RekeyReturned   RekeyWhy = "returned"   // the member was away, and has the key of messages from that time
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

	Admission []byte `json:"admission,omitempty"` // an owner's signed consent that the member gets the room's key; not verified (package seal)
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
	KeyGiven   *KeyGiven        `json:"key_given,omitempty"`    // somebody else has replaced the member's key; absent if they always did themselves
	Hook       HookName         `json:"hook,omitempty"`         // name of the hook, if the member is one
	AddedAt    time.Time        `json:"added_at"`
	RemovedAt  *time.Time       `json:"removed_at"`
	ExpiresAt  *time.Time       `json:"expires_at,omitempty"` // end of a shift; absent if the role has no end
	Afterwards RoomRole         `json:"afterwards,omitempty"` // role after ExpiresAt; absent if the member then leaves the room
	Through    RoomID           `json:"through,omitempty"`    // the shift ends with their membership in that room
	ByGroup    bool             `json:"by_group,omitempty"`   // the role ends with a group of their company account
	Revision   uint64           `json:"revision"`
}

// Called returns the name of a member to show to people.
func (m MemberInfo) Called() string {
	if m.Hook != "" {
		return string(m.Hook) + " (hook)"
	}
	return string(m.Handle)
}

// UnknownNodes stands in Change.Unproven for all nodes if their names are unknown.
const UnknownNodes = "unknown nodes (their list cannot be read)"

// Change describes a change and its proof: how many services have confirmed that they
// no longer use the state before it, and how many of the old connections are closed.
type Change struct {
	What      string   `json:"what"`
	Revision  uint64   `json:"revision"`
	Already   bool     `json:"already"`
	Holders   int      `json:"holders"`            // services that had a lease at the time of the change
	Expired   []string `json:"expired"`            // of these, the services that did not answer; the change waited until their lease ended
	Callouts  string   `json:"callouts"`           // "2/3": auth services that acknowledged the change, of those with a lease
	Closed    int      `json:"closed"`             // number of closed connections
	Servers   string   `json:"servers,omitempty"`  // "2/3": servers without such a connection, of all servers; empty if nobody lost access
	ElapsedMS int64    `json:"elapsed_ms"`         // time from the write to the proof
	Verified  bool     `json:"verified"`           // false if the change is committed but not proven; a repeated call proves it
	Waiting   []string `json:"waiting,omitempty"`  // services that did not answer in time
	Unproven  []string `json:"unproven,omitempty"` // nodes whose server did not confirm that such connections are closed
	Invited   bool     `json:"invited,omitempty"`  // after room add: the user becomes a member when they accept
	Ended     *UserKey `json:"ended,omitempty"`    // after a revoke: the revoked key, if it is a successor of the named one
	Kept      *UserKey `json:"kept,omitempty"`     // after a revoke: a successor that an admin created, and that stays valid

	// Hooks lists the hooks through which the user can still send, although they have
	// just lost the right to write in the room: they have seen a valid secret.
	Hooks []HookInfo `json:"hooks,omitempty"`

	Remains *Remains `json:"remains,omitempty"`

	// UnerasedOn lists the nodes that may keep the bytes of a hidden message on their disks
	// until they are filled anew.
	UnerasedOn []string `json:"unerased_on,omitempty"`

	// GoneBy is the time by which no server stores the bytes of a hidden message any
	// more. It is absent for other changes, and if UnerasedOn names a node.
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
	PendingBytes  int64     `json:"pending_bytes"` // the server holds them until the client reads them
	Line          bool      `json:"line"`          // it goes to the recorder of the node, for messages to durable rooms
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
	Node  string        `json:"node"` // the node that answers
	Nodes []ClusterNode `json:"nodes"`

	// An upgrade is not finished while Level is below NewestLevel: the cluster writes as
	// an older release did, so that any node can go back to it.
	Level       int      `json:"level"`
	NewestLevel int      `json:"newest_level"` // that the answering node can read
	Older       []string `json:"older"`        // services of a release that cannot read it

	Limits []Limit `json:"limits"` // what can become full; of single rooms and users only those that are used to a quarter
}

// NodeStatus is the state of a node, as another node sees it.
type NodeStatus string

// The states of a node.
const (
	NodeServes      NodeStatus = "serves"
	NodeUnavailable NodeStatus = "unavailable" // its /healthz is 503
	NodeAway        NodeStatus = "away"        // it has left service because of a fault
	NodeSilent      NodeStatus = "silent"      // it does not report
)

// ClusterNode is one node. Its measurements may be ten seconds older than its status.
// For a silent node they are the last ones that arrived.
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

// NodeMemory is the memory of a node's nats-server, in bytes. Near Limit it spends its time on
// freeing memory. 0: the server has no limit.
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

// FormerName is a handle that somebody had before. They can have it back, and nobody else
// gets it.
type FormerName struct {
	Handle Handle  `json:"handle"`
	User   UserKey `json:"sign_pub"` // the newest key of that person
	Now    Handle  `json:"now"`      // their present handle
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
	Access    int64         `json:"access_seconds,omitempty"` // how long the new user has access after registration; absent if there is no such limit
	Until     *time.Time    `json:"access_until,omitempty"`   // alternative to Access: the end of that access
	CreatedAt time.Time     `json:"created_at"`
	CreatedBy string        `json:"created_by"` // nkey of the admin, or "direct"
	UsedBy    *UserKey      `json:"used_by"`
	Dead      string        `json:"dead,omitempty"` // why an open invite admits nobody, such as "ann, who made it, is revoked"
	Revision  uint64        `json:"revision"`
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
	Reads     bool             `json:"reads,omitempty"`   // its secret gets the messages of the room, and sends none
	Stopped   bool             `json:"stopped,omitempty"` // it reads no more until it is renewed: whoever has seen its secret has lost the room
	Revision  uint64           `json:"revision"`
}

// HookSecretInfo names the user to whom a secret was shown, and the time at which the
// secret expires.
type HookSecretInfo struct {
	SeenBy string     `json:"seen_by"` // nkey, or "direct"
	Handle Handle     `json:"handle"`  // of that user, if there is one
	MadeAt time.Time  `json:"made_at"`
	Until  *time.Time `json:"until"` // null if it never expires
}

// HookCreated is a hook with its newest secret. No later answer contains the secret.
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

// InviteCreated is a new invite with its token. No later answer contains the token.
type InviteCreated struct {
	InviteInfo
	Token string `json:"token"` // ubi_<id>_<secret>: its holder can register as a user
}

// Problem is an error in an answer of the API: a document of RFC 9457.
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

// If an answer has EffectHeader with the value EffectNone, the request has changed
// nothing. The client may then send it again to another node, even if it is a write.
const (
	EffectHeader = "Unibus-Effect"
	EffectNone   = "none"
)

// The signature of a request covers the name of the server. The API refuses a wrong
// name without giving a reason, and people would suspect their key. So a client may
// send the host[:port] that it has used in AskedHeader. The refusal then says in
// NameHeader whether this name is the problem. Neither header proves anything.
const (
	AskedHeader = "Unibus-Asked"
	NameHeader  = "Unibus-Name"
	NameUnknown = "unknown" // the API does not accept the Host of the request
	NameChanged = "changed" // the Host of the request differs from AskedHeader
)

// RunHeader names the process that answers, in the answer to each request that it has
// admitted: 22 random characters. A client can sign the next request for this process
// alone (sig.Bind), which saves the cluster a write.
const RunHeader = "Unibus-Run"

// MaxBatch is the largest number of requests in one batch.
const MaxBatch = 64

// BatchRequest is one request in a batch.
type BatchRequest struct {
	Method string `json:"method"`
	Path   string `json:"path"` // with the query
	Body   []byte `json:"body"` // a JSON document, or empty
}

// BatchAnswers are the answers to a batch, in the order of its requests.
type BatchAnswers struct {
	Answers []BatchAnswer `json:"answers"`
}

// BatchAnswer is the answer to one request in a batch.
type BatchAnswer struct {
	Status int    `json:"status"`
	Effect string `json:"effect,omitempty"` // as in EffectHeader
	Body   []byte `json:"body"`             // a JSON document
}

// Remains is what somebody leaves behind whose access, or role in a room, has ended. It
// is nil if that is nothing.
type Remains struct {
	Invites     []InviteInfo     `json:"invites,omitempty"`             // open invites that they made: nobody can use them any more
	Invitations []OpenInvitation `json:"invitations,omitempty"`         // people whom they invited into rooms, and who had not answered: these invitations are void
	Rooms       []RoomID         `json:"rooms_without_owner,omitempty"` // rooms in which no owner is left who stays

	GrantTo []EndedGrantTo `json:"grant_to,omitempty"` // settings that they made, and that let nobody in any more
}

// EndedGrantTo is the grant_to of a room, which has ended with the right of whoever set it.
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

// Owns reports whether a member is an owner who stays: one for a shift, or one without
// access, leaves the room without anybody who can admit members.
func (m MemberInfo) Owns() bool {
	return m.Status == Present && m.Role == Owner && m.ExpiresAt == nil && m.UserStatus == Active && !m.Expired
}

// KeyGiven tells that somebody else has replaced a member's key. Whoever made the new key
// can act in that member's place.
type KeyGiven struct {
	By     string    `json:"by"` // nkey of an admin, or "direct"
	Handle Handle    `json:"by_handle,omitempty"`
	At     time.Time `json:"at"`
}

// Giver returns who has given the key, for people.
func (g KeyGiven) Giver() string {
	if g.By == BySSO {
		return "a sign-in with their company account"
	}
	return cmp.Or(string(g.Handle), g.By)
}
