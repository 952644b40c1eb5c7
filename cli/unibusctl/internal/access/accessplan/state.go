package accessplan

import (
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/cli/unibusctl/internal/access/grantcheck"
	"unibus.internal/cli/unibusctl/internal/selftest"
)

// State is the current state of a cluster.
type State struct {
	Now         time.Time
	Caller      bus.Handle // the user who applies the file; empty: an operator with --direct
	Users       []bus.UserInfo
	Rooms       []bus.RoomDetail // rooms with their present and invited members
	Invites     []bus.InviteInfo
	Hooks       []bus.HookInfo
	FormerNames []bus.FormerName // may be unread, unless NeedsFormerNames
	SSO         bus.SSOSettings  // the single sign-on settings; read only if the plan depends on them
	Grants      []bus.GrantInfo
	Tokens      []bus.LoginTokenInfo // may be unread, unless NeedsTokens
	Issuers     []bus.IssuerInfo
	Workloads   []bus.WorkloadInfo

	// Account is set if the state describes only this application account, for an account file. MayChangeAccount then
	// says that the caller is one of its owners, or an admin.
	Account          bus.AppAccount
	MayChangeAccount bool

	// Queues and UnreadQueues are read only if the file has Version3.
	Queues       map[bus.RoomID][]bus.ConfiguredQueue
	UnreadQueues map[bus.RoomID]error

	DeclaredAccounts  map[bus.AppAccount]bus.AppAccountInfo // nil: unknown
	DidAllNodesAnswer bool                                  // every node contributed to DeclaredAccounts
	Streams           map[bus.AppAccount]grantcheck.Streams // see ReadTestedStreams

	// FormerMembers has the ended memberships of the rooms in Rooms. Their limits apply again when the user returns.
	FormerMembers map[bus.RoomID][]bus.MemberInfo

	FreeBytes     int64              // bytes that new durable rooms may reserve on each node; 0: unknown
	MaxQueues     int                // of one room; 0: unknown
	ConsumerUsage *bus.ConsumerUsage // nil: unknown, or the file has no new queue
	OlderNodes    []string           // running nodes that may lack protocol.ReplaceMemberFeature
	EndedGrants   []bus.GrantInfo    // expired or revoked; a new grant keeps some of their settings
}

// NeedsTokens reports whether the plan for f depends on s.Tokens, because f may turn a machine user into a person. The
// tokens that other steps end come from the cluster's preview.
func (s State) NeedsTokens(f accessfile.File) bool {
	return slices.ContainsFunc(s.Users, func(u bus.UserInfo) bool {
		entry, isInFile := f.Users[u.Handle]
		isMachine, isStated := accessfile.SettingOrDefault(f, entry.Machine, false)
		return u.Machine && u.Status != bus.Revoked && isInFile && isStated && !isMachine
	})
}

// NeedsFormerNames reports whether the plan for f depends on s.FormerNames, because f has a username that no user has now,
// or may change the identity provider.
func (s State) NeedsFormerNames(f accessfile.File) bool {
	existing := map[bus.Handle]bool{}
	for _, u := range s.Users {
		if _, isInFile := f.Users[u.Handle]; isInFile {
			existing[u.Handle] = true
		}
	}
	return len(existing) < len(f.Users) || changedSSO(f, s) != nil
}

// hasAccess reports whether a user has access now.
func (s State) hasAccess(u bus.UserInfo) bool {
	return u.Status == bus.Active && (u.ExpiresAt == nil || u.ExpiresAt.After(s.Now))
}

// isPermanentAdmin reports whether u is an admin whose access does not expire.
func (s State) isPermanentAdmin(u bus.UserInfo) bool {
	return u.Role == bus.Admin && u.ExpiresAt == nil && s.hasAccess(u)
}

// AddRoom adds r to s.Rooms with only its present and invited members. It moves former members to s.FormerMembers, and
// drops hooks.
func (s *State) AddRoom(r bus.RoomDetail) {
	if s.FormerMembers == nil {
		s.FormerMembers = map[bus.RoomID][]bus.MemberInfo{}
	}

	all := r.Members
	r.Members = all[:0:0] // a new empty slice, which stays nil if the members were not read
	for _, m := range all {
		switch {
		case m.Kind().IsHook():
		case m.Status == bus.Present, m.Status == bus.Invited:
			r.Members = append(r.Members, m)
		default:
			s.FormerMembers[r.Room] = append(s.FormerMembers[r.Room], m)
		}
	}
	s.Rooms = append(s.Rooms, r)
}

// isSelfTestRoom reports whether r is the room that "unibusctl doctor" keeps for its test user. No file could create
// that room, because a file cannot list its owner. If it is durable, or has another member, a webhook or automatic
// access for another room, it counts as an ordinary room, so that nobody can hide there.
func (s State) isSelfTestRoom(r bus.RoomDetail) bool {
	if !selftest.IsRoomName(r.Room) || len(r.Members) != 1 || !selftest.IsUser(string(r.Members[0].Handle)) {
		return false
	}
	hasHook := slices.ContainsFunc(s.Hooks, func(h bus.HookInfo) bool { return h.Room == r.Room })
	return !hasHook && !r.Durable && r.GrantTo == ""
}
