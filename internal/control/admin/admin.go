package admin

import (
	"context"
	"time"

	"unibus.internal/bus"
)

// Admin administers users, rooms, invites and connections. [Live] implements it directly on the KV records.
// client.Client implements it through the API, within the permissions of its identity.
//
// Callers name a user by handle, hex key or nkey. Errors are *bus.Error. NotFound and Conflict are definite.
// Unavailable means that the current state cannot be determined. Only the API returns Forbidden.
//
// A change returns when no service uses the previous state any more. If a change is committed but not confirmed,
// Change.Verified is false and there is no error; repeating the call confirms it. If the change was made before,
// Change.Already is true, and the call confirms it again.
type Admin interface {
	AllUsers(ctx context.Context, q bus.UserQuery) ([]bus.UserInfo, error)
	// UsersByKey returns the users with these keys, and any other keys that have the same usernames.
	UsersByKey(ctx context.Context, keys []bus.UserKey) ([]bus.UserInfo, error)
	User(ctx context.Context, user string) (bus.UserDetail, error)
	AddUser(ctx context.Context, key bus.UserKey, handle bus.Handle, role bus.Role) (bus.Change, error)
	PatchUser(ctx context.Context, user string, p bus.UserPatch) (bus.Change, error)
	// RevokeUser permanently revokes a user, together with every key that they have rotated to since. If user is a handle,
	// that includes the newest key, even if an admin created it. If user is a key, it includes only the successors that the
	// key's holder created; a later key from an admin stays valid, and is returned in Change.Kept. If onlyThisKey is true,
	// user must be a key, and no other key is revoked.
	RevokeUser(ctx context.Context, user string, onlyThisKey bool) (bus.Change, error)
	SuspendUser(ctx context.Context, user string) (bus.Change, error)
	ResumeUser(ctx context.Context, user string) (bus.Change, error)
	RotateUser(ctx context.Context, user string, to bus.UserKey) (bus.Change, error)
	Access(ctx context.Context, user string) (bus.AccessInfo, error)
	// FormerNames returns the previous handles of renamed users, which stay reserved for them.
	FormerNames(ctx context.Context) ([]bus.FormerName, error)

	// Connections lists the open connections of users. If a server does not answer,
	// there is no error, and the list names it in Missing.
	Connections(ctx context.Context, q bus.ConnectionQuery) (bus.ConnectionList, error)
	// Kick closes a user's connections. A non-empty server restricts it to that server, and a non-zero cid to one connection.
	Kick(ctx context.Context, user, server string, cid uint64) (bus.Change, error)

	CreateInvite(ctx context.Context, i bus.NewInvite) (bus.InviteCreated, error)
	Invites(ctx context.Context) ([]bus.InviteInfo, error)
	WithdrawInvite(ctx context.Context, id string) (info bus.InviteInfo, already bool, err error)

	AllRooms(ctx context.Context, q bus.RoomQuery) ([]bus.RoomInfo, error)
	Room(ctx context.Context, id bus.RoomID) (bus.RoomDetail, error)
	CreateRoom(ctx context.Context, r bus.NewRoom) (bus.Change, error)
	PatchRoom(ctx context.Context, id bus.RoomID, p bus.RoomPatch) (bus.Change, error)
	// ArchiveRoom closes a room permanently. Its last members keep read access to its stored messages, unless purge is
	// true: then the messages are deleted.
	ArchiveRoom(ctx context.Context, id bus.RoomID, purge bool) (bus.Change, error)
	// DeleteMessage deletes one message of a durable room. After it returns, no response contains the message. Its bytes
	// are erased by the time Change.GoneBy.
	DeleteMessage(ctx context.Context, id bus.RoomID, seq uint64) (bus.Change, error)
	// Members lists the members of a room, including former ones if includeFormer is set.
	Members(ctx context.Context, id bus.RoomID, includeFormer bool) ([]bus.MemberInfo, error)
	// SetMember adds a user to a room, or changes their role there. If the caller is
	// not an admin, the user may have to accept an invitation first; then
	// Change.Invited is true.
	SetMember(ctx context.Context, id bus.RoomID, user string, role bus.RoomRole) (bus.Change, error)
	// AdmitMember is like SetMember, but g can also specify an expiry, or an admission to an encrypted room.
	AdmitMember(ctx context.Context, id bus.RoomID, user string, g bus.MemberGrant) (bus.Change, error)
	RemoveMember(ctx context.Context, id bus.RoomID, user string) (bus.Change, error)

	// Hooks lists hooks, sorted by room and name. It omits revoked ones.
	Hooks(ctx context.Context, q bus.HookQuery) ([]bus.HookInfo, error)
	// CreateHook creates a webhook with a secret. A program that has the secret can post messages to the durable room.
	// The secret is returned only once.
	CreateHook(ctx context.Context, id bus.RoomID, h bus.NewHook) (bus.HookCreated, error)
	// RenewHook gives a hook a new secret. The old one stays valid for
	// record.HookOverlap. If ttl is nil, the new secret is valid for as long as the old
	// one was.
	RenewHook(ctx context.Context, id bus.RoomID, name bus.HookName, ttl *time.Duration) (bus.HookCreated, error)
	RevokeHook(ctx context.Context, id bus.RoomID, name bus.HookName) (bus.Change, error)

	// Audit returns one page of the audit log. next is the cursor for the next page, and is empty at the end. A page
	// may be empty although more pages follow.
	Audit(ctx context.Context, q bus.AuditQuery) (records []bus.AuditRecord, next string, err error)
	// VerifyAudit checks the hash chains and checkpoints of the whole audit log. signers are the trusted keys for
	// checkpoints. Without signers it accepts any key.
	VerifyAudit(ctx context.Context, signers ...string) (bus.AuditReport, error)
}

var _ Admin = (*Live)(nil)
