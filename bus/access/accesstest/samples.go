package accesstest

import (
	"testing"
	"time"

	"unibus.internal/bus"
)

// Samples is a consistent set of valid records for tests. Every field listed in Fields is set in at least one of them.
type Samples struct {
	Users   []bus.User
	Rooms   []bus.Room
	Members []bus.Membership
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

// NewSamples returns sample records with newly generated keys. Their handles and room IDs begin with prefix. A running cluster
// does not modify them for an hour after now. ca is a PEM-encoded certificate.
func NewSamples(t *testing.T, prefix string, now time.Time, ca string) Samples {
	t.Helper()
	now = now.UTC().Truncate(time.Second)
	past, future := now.Add(-time.Hour), now.Add(100*time.Hour)
	id := func(name string) bus.RoomID { return bus.RoomID(prefix + name) }
	user := func(name string) bus.User {
		u := User(Key(t), bus.Handle(prefix+name))
		u.CreatedAt, u.CreatedBy = past, "direct"
		return u
	}

	owner, paused, guest, invited, staff := user("owner"), user("paused"), user("guest"), user("invited"), user("staff")
	owner.Role, owner.AdminSince = bus.Admin, &past
	paused.Status, paused.InterruptedAt, paused.ExpiresAt, paused.Budget = bus.Suspended, &past, &future, 3
	paused.Machine = true
	paused.Enrollment = &bus.Enrollment{Invite: "9f86d081884c7d65", Handle: paused.Handle, ExpiredAt: &past, Until: &future}
	paused.Consent = &bus.Consent{Users: []bus.UserKey{owner.Key}, Rooms: []bus.RoomID{id("ops")}}
	paused.EncryptionKey = &bus.EncryptionKey{N: 1, Public: []byte("public"), CreatedAt: past, Signature: []byte("signature")}
	guest.Asks = &[]bus.AccessRequest{{Room: id("ops"), Role: bus.Writer, Seconds: 360000, At: now}}
	staff.ExpiresAt = &future
	staff.Account = &bus.Account{
		Issuer: "https://id.example.org", Client: "unibus", Subject: prefix + "subject", Groups: []string{"oncall"},
		SignedInAt: past, SeenAt: past, LacksAt: &now, Until: &future,
	}

	oldKey, newKey, nextKey := user("rotated"), user("rotated"), user("rotated")
	oldKey.Status, oldKey.RevokedAt, oldKey.RotatedTo, newKey.Rotates = bus.Revoked, &past, &newKey.Key, &oldKey.Key
	nextKey.Status, nextKey.Rotates, nextKey.Becomes = bus.Suspended, &newKey.Key, bus.Active

	hook := func(h bus.Hook) bus.User {
		u, secret := user(""), bus.NewHookSecret()
		h.Room, h.Secrets = id("ops"), []bus.HookSecret{{
			SHA256: bus.HashHookSecret(secret), MadeAt: now,
			SeenBy: owner.Key.NKey(),
		}}
		if h.Signed {
			h.Secrets[0].Signing = bus.HookSigningKey(secret)
		}
		u.Handle, u.Hook, u.ExpiresAt = bus.HookHandle(u.Key), &h, &future
		return u
	}
	sender := hook(bus.Hook{Name: "git", Topic: "git.push", Template: "{{.ref}}", Signed: true, ExpectSeconds: 26 * 3600})
	reader := hook(bus.Hook{Name: "tickets", Reads: true})

	room := func(name string) bus.Room {
		return bus.Room{V: bus.RoomVersion, ID: id(name), Status: bus.RoomActive, Creator: owner.Key, CreatedAt: past}
	}
	ops, oncall, vault, purged := room("ops"), room("oncall"), room("vault"), room("purged")
	ops.Durable, ops.Description, ops.GrantTo, ops.Payer, ops.DurableSince = true, "the machines", oncall.ID, owner.Key, &past
	ops.Retention = bus.Retention{
		MinAgeSeconds: 180, MaxAgeSeconds: 7 * 86400, MaxBytes: 3<<20 + 1, MaxMessages: 500,
		ArchivedSeconds: 86400,
	}
	ops.ReservedQueue, ops.RestrictQueues = true, true
	ops.GrantToBy, ops.GrantToAt = owner.Key.NKey(), &now
	vault.Encrypted = true
	fleet := room("fleet")
	fleet.Durable, fleet.Retention = true, bus.Retention{MinAgeSeconds: bus.DefaultMinAge, MaxBytes: 1 << 20, State: true}
	builds := room("builds")
	builds.Durable = true
	builds.Retention = bus.Retention{MinAgeSeconds: bus.DefaultMinAge, MaxBytes: 1 << 20, Jobs: true}
	purged.Status, purged.ArchivedAt, purged.Durable, purged.Begun = bus.RoomArchived, &past, true, true
	purged.Purged, purged.Returns, purged.Holds, purged.Hidden, purged.Unerased = true, true, 1<<20, "7", &bus.UnerasedMessages{"n9": "7"}

	member := func(r bus.Room, u bus.User, role bus.RoomRole) bus.Membership {
		return bus.Membership{
			V: bus.MembershipVersion, Room: r.ID, User: u.Key, Role: role, Status: bus.Present,
			AddedAt: past, AddedBy: "direct",
		}
	}
	temporary, through, open := member(ops, paused, bus.Writer), member(ops, guest, bus.Writer), member(ops, invited,
		bus.Reader)
	temporary.ExpiresAt, temporary.Afterwards, temporary.OwnerSince = &future, bus.Reader, &past
	temporary.Answers, temporary.Assigned = &past, true
	through.ExpiresAt, through.Answers, through.Through = &future, &now, oncall.ID
	open.Status, open.AddedAt, open.AddedBy, open.Adds = bus.Invited, now, owner.Key.NKey(), []bus.MemberAdd{{By: owner.Key, At: now}}
	visitor := user("visitor")
	visit := member(ops, visitor, bus.Reader)
	visit.ExpiresAt = &future
	agent := user("agent")
	limited := member(ops, agent, bus.Writer)
	limited.Topics = &bus.TopicPermissions{Subscribe: []string{"cmd.{handle}.>", "cmd.all.>"}, Publish: []string{"status.{handle}.>"}}
	limited.TopicsChangedAt = &past
	program := user("program")
	program.Machine, program.DefaultAccount = true, "shop"
	rights := bus.AccountRights{Mode: bus.AccountPatterns, Publish: bus.SubjectPatterns{Allow: []string{"orders.>"}, Deny: []string{"orders.old"}}}
	program.Grants = &[]bus.AccountGrant{{
		AccountAccess: bus.AccountAccess{Account: "shop", AccountRights: rights}, ExpiresAt: &future, GrantedAt: past, GrantedBy: "direct",
	}}
	_, token := bus.GenerateLoginToken()
	token.Account, token.CreatedAt, token.CreatedBy, token.Ended = "shop", past, "direct", bus.TokenRevoked
	program.Tokens = &[]bus.LoginToken{token}
	byGroup, removed := member(ops, staff, bus.Reader), member(vault, guest, bus.Reader)
	byGroup.AddedBy = bus.SSOActor
	removed.Status, removed.RemovedAt, removed.RemovedBy, removed.Admission = bus.Removed, &past, "direct", []byte("admission")

	return Samples{
		Users: []bus.User{owner, paused, guest, invited, staff, visitor, oldKey, newKey, nextKey, sender, reader, agent, program},
		Rooms: []bus.Room{ops, oncall, vault, purged, fleet, builds},
		Members: []bus.Membership{
			member(ops, owner, bus.Owner), member(oncall, owner, bus.Owner), member(vault, owner, bus.Owner),
			member(oncall, guest, bus.Reader), temporary, visit, through, open, byGroup, removed,
			member(fleet, owner, bus.Owner), member(builds, owner, bus.Owner), limited,
		},
		SSO: bus.SSO{V: bus.SSOVersion, ChangedAt: past, ChangedBy: "direct", SSOSettings: bus.SSOSettings{
			Issuer: "https://id.example.org", Client: "unibus", Lasts: 10 * 86400, SignIn: 30 * 86400,
			Groups: []bus.SSOGroup{{Group: "oncall", Rooms: []bus.InvitedRoom{{Room: ops.ID, Role: bus.Reader}}}},
			Claim:  "roles", Scopes: "openid roles", Params: "prompt=consent", Redirect: "http://localhost/",
			ClientSecret: "public", CA: ca, NoReplace: true, Userinfo: new(true),
			Previous: []bus.SSOProvider{{Issuer: "https://id.example.org/auth", Client: "unibus", Same: true}},
		}},
	}
}
