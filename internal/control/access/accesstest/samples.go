package accesstest

import (
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// Samples is a consistent set of valid records for tests. Every field listed in Fields is set in at least one of them.
type Samples struct {
	Users   []record.User
	Rooms   []bus.Room
	Members []record.Membership
	SSO     bus.SSO
}

// All returns every record.
func (s Samples) All() []any {
	all := []any{s.SSO}
	for _, u := range s.Users {
		all = append(all, u)
	}
	for _, r := range s.Rooms {
		all = append(all, r)
	}
	for _, m := range s.Members {
		all = append(all, m)
	}
	return all
}

// NewSamples returns a consistent set of records in which every stored field is set at least once, so that a test can
// check that no field gets lost. The values are arbitrary, as long as they are valid. Nothing in the records falls due
// within an hour of now, so a running cluster leaves them unchanged for that long.
//
// The keys are newly generated, and the usernames and room IDs begin with prefix. ca is a PEM-encoded certificate.
func NewSamples(t *testing.T, prefix string, now time.Time, ca string) Samples {
	t.Helper()
	now = now.UTC().Truncate(time.Second)
	past := now.Add(-time.Hour)
	future := now.Add(100 * time.Hour)
	id := func(name string) bus.RoomID { return bus.RoomID(prefix + name) }
	user := func(name string) record.User {
		u := User(Key(t), bus.Handle(prefix+name))
		u.CreatedAt = past
		u.CreatedBy = "direct"
		return u
	}

	// Users in various states.
	owner := user("owner")
	paused := user("paused")
	guest := user("guest")
	invited := user("invited")
	staff := user("staff")

	// An admin.
	owner.Role = bus.Admin
	owner.AdminSince = &past

	// A suspended machine user, who also carries most of the optional fields.
	paused.Status = bus.Suspended
	paused.InterruptedAt = &past
	paused.SecretsKeptAt = &past
	paused.KeptSecrets = &[]string{"9f86d081884c7d65"}
	paused.ExpiresAt = &future
	paused.Budget = 3 // quota multiplier
	paused.Machine = true
	paused.Enrollment = &record.Enrollment{Invite: "9f86d081884c7d65", Handle: paused.Handle, ExpiredAt: &past, Until: &future}
	paused.Consent = &bus.Consent{Users: []bus.UserKey{owner.Key}, Rooms: []bus.RoomID{id("ops")}}
	paused.EncryptionKey = &bus.EncryptionKey{N: 1, Public: []byte("public"), CreatedAt: past, Signature: []byte("signature")}

	// A service whose home is the account shop.
	service := user("service")
	service.Machine, service.KeyDisabled = true, true
	service.Home, service.DefaultAccount = "shop", "shop"
	service.Grants = &[]record.AccountGrant{{Account: "shop", Mode: bus.AccountFull, GrantedAt: past, GrantedBy: "direct", Delegated: true}}

	// A former owner of that account, with a request for access to a room.
	guest.Ownerships = &[]record.Ownership{{Account: "shop", Since: past.Add(-time.Hour), Until: &past}}
	guest.Asks = &[]bus.AccessRequest{{Room: id("ops"), Role: bus.Writer, Seconds: 360000, At: now}}

	// A single sign-on user, whose newest token (at LacksAt) had none of the required groups.
	staff.ExpiresAt = &future
	staff.Account = &bus.Account{
		Issuer: "https://id.example.org", Client: "unibus", Subject: prefix + "subject", Groups: []string{"oncall"},
		SignedInAt: past, SeenAt: past, LacksAt: &now, Until: &future,
	}

	// Three keys of one user. The rotation from oldKey to newKey is finished, and the one to nextKey is in progress.
	// Rotates names a key's predecessor, RotatedTo its successor, and Becomes the status that it gets when the rotation
	// finishes.
	oldKey := user("rotated")
	newKey := user("rotated")
	nextKey := user("rotated")
	oldKey.Status = bus.Revoked
	oldKey.RevokedAt = &past
	oldKey.RotatedTo = &newKey.Key
	newKey.Rotates = &oldKey.Key
	nextKey.Status = bus.Suspended
	nextKey.Rotates = &newKey.Key
	nextKey.Becomes = bus.Active

	// A webhook (sender) and a read token (reader). Both are stored as users.
	hook := func(h record.Hook) record.User {
		u := user("")
		secret := record.NewHookSecret()
		h.Room = id("ops")
		h.Secrets = []record.HookSecret{{
			SHA256: record.HashHookSecret(secret), MadeAt: now,
			SeenBy: owner.Key.NKey(),
		}}
		if h.Signed {
			h.Secrets[0].Signing = record.HookSigningKey(secret)
		}
		u.Handle = record.HookHandle(u.Key)
		u.Hook = &h
		u.ExpiresAt = &future
		return u
	}
	sender := hook(record.Hook{Name: "git", Topic: "git.push", Template: "{{.ref}}", Signed: true, ExpectSeconds: 26 * 3600})
	reader := hook(record.Hook{Name: "tickets", Reads: true})

	// Rooms.
	room := func(name string) bus.Room {
		return bus.Room{V: bus.RoomVersion, ID: id(name), Status: bus.RoomActive, Creator: owner.Key, CreatedAt: past}
	}
	ops := room("ops")
	oncall := room("oncall")
	vault := room("vault")
	purged := room("purged")

	// A room that was converted to durable, and that automatically approves requests from the members of oncall.
	ops.Durable = true
	ops.Description = "the machines"
	ops.GrantTo = oncall.ID
	ops.Payer = owner.Key
	ops.DurableSince = &past
	ops.Retention = bus.Retention{
		MinAgeSeconds: 180, MaxAgeSeconds: 7 * 86400, MaxBytes: 3<<20 + 1, MaxMessages: 500,
		ArchivedSeconds: 86400,
	}
	ops.ReservedQueue = true
	ops.RestrictQueues = true
	ops.GrantToBy = owner.Key.NKey()
	ops.GrantToAt = &now

	// An encrypted room, a state room and a job room.
	vault.Encrypted = true
	fleet := room("fleet")
	fleet.Durable = true
	fleet.Retention = bus.Retention{MinAgeSeconds: bus.DefaultMinAge, MaxBytes: 1 << 20, State: true}
	builds := room("builds")
	builds.Durable = true
	builds.Retention = bus.Retention{MinAgeSeconds: bus.DefaultMinAge, MaxBytes: 1 << 20, Jobs: true}

	// An archived room whose messages were purged.
	purged.Status = bus.RoomArchived
	purged.ArchivedAt = &past
	purged.Durable = true

	purged.Begun = true // its stream was created before its record
	purged.Purged = true
	purged.Returns = true                              // it is being restored
	purged.Holds = 1 << 20                             // its stream was shrunk
	purged.Hidden = "7"                                // message 7 was deleted
	purged.Unerased = &bus.UnerasedMessages{"n9": "7"} // but may still be on the disk of node n9

	// Memberships.
	member := func(r bus.Room, u record.User, role bus.RoomRole) record.Membership {
		return record.Membership{
			V: record.MembershipVersion, Room: r.ID, User: u.Key, Role: role, Status: bus.Present,
			AddedAt: past, AddedBy: "direct",
		}
	}
	temporary := member(ops, paused, bus.Writer)
	autoApproved := member(ops, guest, bus.Writer)
	invitation := member(ops, invited,
		bus.Reader)

	// A temporary writer, who will be a reader afterwards.
	temporary.ExpiresAt = &future
	temporary.Afterwards = bus.Reader
	temporary.OwnerSince = &past
	temporary.Answers = &past // the time of their last approved access request
	temporary.Assigned = true // but the current role was given without a request

	// guest's access request, approved because guest is in oncall.
	autoApproved.ExpiresAt = &future
	autoApproved.Answers = &now
	autoApproved.Through = oncall.ID

	// A pending invitation.
	invitation.Status = bus.Invited
	invitation.AddedAt = now
	invitation.AddedBy = owner.Key.NKey()
	invitation.Adds = []record.MemberAdd{{By: owner.Key, At: now}} // the log of who added the user

	// A temporary member with no role afterwards.
	visitor := user("visitor")
	visit := member(ops, visitor, bus.Reader)
	visit.ExpiresAt = &future

	// A user with read-only access to an application account, and with only some topics of a room.
	agent := user("agent")
	agent.Grants = &[]record.AccountGrant{{
		Account: "shop", AccountRights: bus.ReadOnlyRights().For(agent.Handle), GrantedAt: past, GrantedBy: "direct",
	}}
	limited := member(ops, agent, bus.Writer)
	limited.Topics = &bus.TopicPermissions{Subscribe: []string{"cmd.{handle}.>", "cmd.all.>"}, Publish: []string{"status.{handle}.>"}}
	limited.TopicsChangedAt = &past

	// A machine user with detailed permissions in an account, a revoked login token and a revoked workload login.
	application := user("program")
	application.Machine = true
	application.KeyDisabled = true
	application.DefaultAccount = "shop"
	rights := bus.AccountRights{Mode: bus.AccountPatterns, Publish: bus.SubjectPatterns{Allow: []string{"orders.>"}, Deny: []string{"orders.old"}}}
	rights.Presets = []bus.Preset{"read-bucket:carts"}
	rights.Responses = bus.NewResponses(3, time.Minute)
	rights.Subscribe.Allow = []string{"prices.> workers"}
	rights.Inbox = "_INBOX." + string(application.Handle)
	application.Grants = &[]record.AccountGrant{{
		Account: "shop", AccountRights: rights, ExpiresAt: &future, GrantedAt: past, GrantedBy: "direct",
		MaxConnections: 7,
	}}
	_, token := record.GenerateLoginToken()
	token.Account = "shop"
	token.Leaf = true
	token.CreatedAt = past
	token.CreatedBy = "direct"
	token.Ended = bus.TokenRevoked
	application.Tokens = &[]record.LoginToken{token}
	application.Workloads = &[]bus.WorkloadLogin{{ // this login has ended, because a restore changes every login that still works
		ID: "9f86d081884c7d65", Name: "k8s", Audience: "unibus://5e884898da280471/program/k8s", NotBefore: past, CreatedAt: past,
		CreatedBy: "direct", Ended: bus.TokenRevoked, EndedAt: &past,
		Issuer: "prod", Account: "shop", Claims: []bus.Claim{{Name: "sub", Value: "program"}},
	}}

	// A membership that comes from a single sign-on group, and one that was removed from the encrypted room.
	byGroup := member(ops, staff, bus.Reader)
	removed := member(vault, guest, bus.Reader)
	byGroup.AddedBy = bus.SSOActor
	removed.Status = bus.Removed
	removed.RemovedAt = &past
	removed.RemovedBy = "direct"
	removed.Admission = []byte("admission") // an owner's signed permission to receive the room's key

	return Samples{
		Users: []record.User{owner, paused, guest, invited, staff, visitor, oldKey, newKey, nextKey, sender, reader, agent, application, service},
		Rooms: []bus.Room{ops, oncall, vault, purged, fleet, builds},
		Members: []record.Membership{
			member(ops, owner, bus.Owner), member(oncall, owner, bus.Owner), member(vault, owner, bus.Owner),
			member(oncall, guest, bus.Reader), temporary, visit, autoApproved, invitation, byGroup, removed,
			member(fleet, owner, bus.Owner), member(builds, owner, bus.Owner), limited,
		},
		SSO: bus.SSO{V: bus.SSOVersion, ChangedAt: past, ChangedBy: "direct", SSOSettings: bus.SSOSettings{
			Issuer: "https://id.example.org", Client: "unibus", Lasts: 10 * 86400, SignIn: 30 * 86400,
			Groups: []bus.SSOGroup{{Group: "oncall", Rooms: []bus.InvitedRoom{{Room: ops.ID, Role: bus.Reader}}}},
			Claim:  "roles", Scopes: "openid roles", Params: "prompt=consent", Redirect: "http://localhost/",
			ClientSecret: "public", CA: ca, NoReplace: true, Userinfo: new(true),
			Previous: []bus.SSOProvider{{Issuer: "https://id.example.org/auth", Client: "unibus", Same: true}}, // Same: its users keep their identities
		}},
	}
}
