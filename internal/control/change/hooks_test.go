package change

import (
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
)

// recordsWithHook returns records with one hook in the durable room alerts. Its secret is "ubh_new". edit may change
// both records first.
func recordsWithHook(t *testing.T, edit func(u *record.User, r *bus.Room)) (*accesstest.Records, bus.UserKey) {
	t.Helper()
	v := accesstest.New(t)
	k := record.RandomPublicKey()
	u := goodUser(k, record.HookHandle(k))
	r := bus.Room{V: 1, ID: "alerts", Status: bus.RoomActive, Durable: true, Creator: k}
	h := record.Hook{Room: "alerts", Name: "cron", Topic: "cron"}.
		WithSecret(record.HookSecret{SHA256: record.HashHookSecret("ubh_old"), MadeAt: v.T.Add(-2 * record.HookOverlap)}, false).
		WithSecret(record.HookSecret{SHA256: record.HashHookSecret("ubh_new"), MadeAt: v.T.Add(-time.Minute)}, false)
	u.Hook = &h
	edit(&u, &r)
	put(t, v, 1, access.RoomKey("alerts"), encode(t, r))
	put(t, v, 2, k.Hex(), encode(t, u))
	return v, k
}

// The secret of a hook is valid while the hook and its room are active and the secret
// has not expired. Otherwise the lookup finds nothing, whatever the reason.
func TestHookSecretValidity(t *testing.T) {
	none := func(*record.User, *bus.Room) {}
	for name, c := range map[string]struct {
		edit   func(u *record.User, r *bus.Room)
		after  time.Duration
		secret string
		want   bool
	}{
		"good":                    {none, 0, "ubh_new", true},
		"the old secret":          {none, record.HookOverlap - time.Minute - time.Millisecond, "ubh_old", true},
		"the old secret, too old": {none, record.HookOverlap - time.Minute, "ubh_old", false},
		"another secret":          {none, 0, "ubh_other", false},
		"no secret":               {none, 0, "", false},
		"revoked":                 {func(u *record.User, _ *bus.Room) { u.Status = bus.Revoked }, 0, "ubh_new", false},
		"suspended":               {func(u *record.User, _ *bus.Room) { u.Status = bus.Suspended }, 0, "ubh_new", false},
		"expired": {func(u *record.User, _ *bus.Room) {
			at := time.Unix(1e9, 0)
			u.ExpiresAt = &at
		}, 0, "ubh_new", false},
		"archived":   {func(_ *record.User, r *bus.Room) { r.Status = bus.RoomArchived }, 0, "ubh_new", false},
		"encrypted":  {func(_ *record.User, r *bus.Room) { r.Encrypted = true }, 0, "ubh_new", false},
		"unreadable": {func(u *record.User, _ *bus.Room) { u.Hook.Name = "a b" }, 0, "ubh_new", false},
	} {
		v, _ := recordsWithHook(t, c.edit)
		v.T = v.T.Add(c.after)
		hash := record.HashHookSecret(c.secret)
		if got := v.State().HookBySecret(hash).MayPostWithSecret(hash, v.T); got != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}

// A hook may write in its room and has no other right, even if a record says that it
// is an owner, a member of another room or an admin.
func TestHookCanOnlyWriteToItsRoom(t *testing.T) {
	v, k := recordsWithHook(t, func(u *record.User, _ *bus.Room) { u.Role = bus.Admin })
	put(t, v, 3, access.RoomKey("ops"), encode(t,
		bus.Room{V: 1, ID: "ops", Status: bus.RoomActive, Durable: true, Creator: k}))
	for rev, room := range map[uint64]bus.RoomID{4: "ops", 5: "alerts"} {
		put(t, v, rev, access.MemberKey(room, k),
			encode(t, record.Membership{V: 1, Room: room, User: k, Role: bus.Owner, Status: bus.Present}))
	}
	a, err := v.State().Access(k)
	if err != nil {
		t.Fatal(err)
	}
	if in, reason := a.Admitted(v.T); in || reason != "hook" {
		t.Errorf("a hook may connect: %s", reason)
	}
	if !a.MayPublish("alerts", v.T) || a.MayPublish("ops", v.T) || len(a.Rooms) != 1 || a.Rooms[0].Role != bus.Writer {
		t.Errorf("a hook has %+v", a.Rooms)
	}
	for what, refusal := range map[string]error{
		"changed":  checkUserMutable(a.User),
		"a member": requireUserCanJoinRooms(v.State(), k),
	} {
		if bus.CodeOf(refusal) != bus.Conflict || !strings.Contains(refusal.Error(), "cron of room alerts") {
			t.Errorf("a hook is %s: %v", what, refusal)
		}
	}
	put(t, v, 6, access.RoomKey("alerts"), encode(t,
		bus.Room{V: 1, ID: "alerts", Status: bus.RoomArchived, Durable: true, Creator: k}))
	if a, _ := v.State().Access(k); a.MayPublish("alerts", v.T) {
		t.Error("a hook writes into a room that is archived")
	}
}

// A temporary owner cannot create a secret that is valid for longer than the role.
func TestTemporaryOwnerLimitsHookLifetime(t *testing.T) {
	v, _ := recordsWithHook(t, func(*record.User, *bus.Room) {})
	night, admin, owner := newKey(t), newKey(t), newKey(t)
	head, end := goodUser(admin, "head"), v.T.Add(time.Hour)
	head.Role = bus.Admin
	put(t, v, 3, admin.Hex(), encode(t, head))
	for i, m := range []record.Membership{
		{User: night, ExpiresAt: &end, Afterwards: bus.Writer},
		{User: admin, ExpiresAt: &end},
		{User: owner},
	} {
		m.V, m.Room, m.Role, m.Status = 1, "alerts", bus.Owner, bus.Present
		put(t, v, uint64(i+4), access.MemberKey("alerts", m.User), encode(t, m))
	}
	for name, w := range map[string]struct {
		caller string
		ttl    time.Duration
		want   bus.Code
	}{
		"for ever":          {night.NKey(), 0, bus.Forbidden},
		"beyond the shift":  {night.NKey(), time.Hour + time.Second, bus.Forbidden},
		"until it ends":     {night.NKey(), time.Hour, ""},
		"an admin":          {admin.NKey(), 0, ""},
		"an owner for good": {owner.NKey(), 0, ""},
		"an operator":       {"direct", 0, ""},
	} {
		if err := addHookSecret(v.State(), Caller{Name: w.caller}, &record.User{Hook: &record.Hook{Room: "alerts"}}, "ubh_x",
			w.ttl); bus.CodeOf(err) != w.want {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// HooksKept returns the hooks of a room whose secret a user has seen, because that user can still post through them
// after losing the right to write.
func TestHooksKept(t *testing.T) {
	carol := newKey(t)
	for name, w := range map[string]struct {
		edit func(u *record.User, m *record.Membership, hook *record.User)
		want int
	}{
		"a writer":  {func(_ *record.User, _ *record.Membership, _ *record.User) {}, 0},
		"a reader":  {func(_ *record.User, m *record.Membership, _ *record.User) { m.Role = bus.Reader }, 1},
		"removed":   {func(_ *record.User, m *record.Membership, _ *record.User) { m.Status = bus.Removed }, 1},
		"suspended": {func(u *record.User, _ *record.Membership, _ *record.User) { u.Status = bus.Suspended }, 1},
		"an admin":  {func(u *record.User, m *record.Membership, _ *record.User) { u.Role, m.Status = bus.Admin, bus.Removed }, 0},
		"a silent hook": {func(_ *record.User, m *record.Membership, hook *record.User) {
			m.Status, hook.Status = bus.Removed, bus.Revoked
		}, 0},
		"expired": {func(u *record.User, _ *record.Membership, _ *record.User) { u.ExpiresAt = &u.CreatedAt }, 1},
	} {
		u := goodUser(carol, "carol")
		m := record.Membership{
			V: 1, Room: "alerts", User: carol, Role: bus.Writer,
			Status: bus.Present,
		}
		v, _ := recordsWithHook(t, func(hook *record.User, _ *bus.Room) {
			hook.Hook.Secrets[0].SeenBy = carol.NKey()
			w.edit(&u, &m, hook)
		})
		put(t, v, 3, carol.Hex(), encode(t, u))
		put(t, v, 4, access.MemberKey("alerts", carol), encode(t, m))
		if here, all := v.State().HooksWithKnownSecret(carol, "alerts"), v.State().HooksWithKnownSecret(carol, ""); len(here) != w.want ||
			len(all) != w.want {
			t.Errorf("%s: %v, %v", name, here, all)
		}
	}
}

// A hook expires with the access of the user who gets its secret. If that user is given an expiry later, the hook is
// reported: by the command that sets the expiry, and for an hour after it has passed.
func TestHookExpiresWithItsCreator(t *testing.T) {
	carol := newKey(t)
	v, _ := recordsWithHook(t, func(hook *record.User, _ *bus.Room) { hook.Hook.Secrets[0].SeenBy = carol.NKey() })
	end := v.T.Add(24 * time.Hour)
	u := goodUser(carol, "carol")
	u.ExpiresAt = &end
	put(t, v, 3, carol.Hex(), encode(t, u))
	put(t, v, 4, access.MemberKey("alerts", carol),
		encode(t, record.Membership{V: 1, Room: "alerts", User: carol, Role: bus.Owner, Status: bus.Present}))
	for ttl, want := range map[time.Duration]time.Time{0: end, 48 * time.Hour: end, time.Hour: v.T.Add(time.Hour)} {
		hook := record.User{Hook: &record.Hook{Room: "alerts"}}
		if err := addHookSecret(v.State(), Caller{Name: carol.NKey()}, &hook, "ubh_x", ttl); err != nil ||
			hook.ExpiresAt == nil || !hook.ExpiresAt.Equal(want) {
			t.Errorf("a hook for %s ends at %v, want %s: %v", ttl, hook.ExpiresAt, want, err)
		}
	}
	until := end.Add(time.Hour)
	for _, until := range []*time.Time{nil, &until} { // SSO extends access, but not beyond an admin's expiry
		if got := capExpiry(record.User{ExpiresAt: &end, Account: &bus.Account{Until: until}}, nil); got != until {
			t.Errorf("with an account a hook ends at %v, want %v", got, until)
		}
	}
	if here, all := v.State().HooksWithKnownSecret(carol, "alerts"), v.State().HooksWithKnownSecret(carol, ""); len(here) != 0 || len(all) != 1 {
		t.Errorf("%v, %v", here, all)
	}
	for after, want := range map[time.Duration]int{-time.Second: 0, 0: 1, 59 * time.Minute: 1, time.Hour: 0} {
		v.T = end.Add(after)
		if got := access.Announcements(v.State(), v.T.Add(-time.Hour)); len(got) != want {
			t.Errorf("%s after the end: %+v", after, got)
		}
	}
}

// A hook names the user who has seen its secret, under each key of that user, while
// the secret is valid.
func TestHooksSeenBy(t *testing.T) {
	carol, after := newKey(t), newKey(t)
	v, _ := recordsWithHook(t, func(u *record.User, _ *bus.Room) {
		u.Hook.Secrets[0].SeenBy, u.Hook.Secrets[1].SeenBy = "direct", carol.NKey()
	})
	old, now := goodUser(carol, "carol"), goodUser(after, "carol")
	old.Status, old.RotatedTo, now.Rotates = bus.Revoked, &after, &carol
	put(t, v, 3, carol.Hex(), encode(t, old))
	put(t, v, 4, after.Hex(), encode(t, now))
	seen := func() int {
		hooks, err := v.State().Hooks(bus.HookQuery{SeenBy: "carol"})
		if err != nil {
			t.Fatal(err)
		}
		return len(hooks)
	}
	if seen() != 1 {
		t.Error("the hook whose secret carol has seen is not listed")
	}
	if v.T = v.T.Add(record.HookOverlap); seen() != 0 {
		t.Error("a secret that is over is listed")
	}
}

// A read token is valid only while its creator has been a member without interruption. It cannot post.
func TestReadTokenRequiresContinuousMembership(t *testing.T) {
	carol, next := newKey(t), newKey(t)
	type records struct {
		hook, carol *record.User
		in          *record.Membership
		room        *bus.Room
	}
	for name, c := range map[string]struct {
		edit func(r records)
		want bool
	}{
		"a member":           {func(records) {}, true},
		"a reader by now":    {func(r records) { r.in.Role = bus.Reader }, true},
		"removed":            {func(r records) { r.in.Status = bus.Removed }, false},
		"removed, and back":  {func(r records) { r.in.AddedAt = r.hook.Hook.Secrets[0].MadeAt.Add(time.Second) }, false},
		"only invited again": {func(r records) { r.in.Status = bus.Invited }, false},
		"after a shift":      {func(r records) { at := time.Unix(1e9, 0); r.in.ExpiresAt = &at }, false},
		"suspended":          {func(r records) { r.carol.Status = bus.Suspended }, false},
		"suspended for a time": {func(r records) {
			at := r.hook.Hook.Secrets[0].MadeAt.Add(time.Second)
			r.carol.InterruptedAt = &at
		}, false},
		"revoked":                 {func(r records) { r.carol.Status = bus.Revoked }, false},
		"expired":                 {func(r records) { at := time.Unix(1e9, 0); r.carol.ExpiresAt = &at }, false},
		"an admin who is outside": {func(r records) { r.carol.Role, r.in.Status = bus.Admin, bus.Removed }, false},
		"an operator":             {func(r records) { r.hook.Hook.Secrets[0].SeenBy = "direct" }, false},
		"a hook that sends":       {func(r records) { r.hook.Hook.Reads, r.hook.Hook.Topic = false, "x" }, false},
		"a hook that is revoked":  {func(r records) { r.hook.Status = bus.Revoked }, false},
		"an expired hook":         {func(r records) { at := time.Unix(1e9, 0); r.hook.ExpiresAt = &at }, false},
		"an encrypted room":       {func(r records) { r.room.Encrypted = true }, false},
		"an archived room":        {func(r records) { r.room.Status = bus.RoomArchived }, false},
		"a record with a topic":   {func(r records) { r.hook.Hook.Topic = "x" }, false},
		"another key": {func(r records) {
			r.carol.Status, r.carol.RotatedTo = bus.Revoked, &next
			r.in.User, r.in.AddedAt = next, r.hook.Hook.Secrets[0].MadeAt.Add(time.Second)
		}, true},
	} {
		u := goodUser(carol, "carol")
		in := record.Membership{
			V: 1, Room: "alerts", User: carol, Role: bus.Owner,
			Status: bus.Present,
		}
		v, key := recordsWithHook(t, func(hook *record.User, room *bus.Room) {
			hook.Hook.Reads, hook.Hook.Topic, hook.Hook.Secrets[0].SeenBy = true, "", carol.NKey()
			c.edit(records{hook, &u, &in, room})
		})
		put(t, v, 3, carol.Hex(), encode(t, u))
		put(t, v, 4, access.MemberKey("alerts", in.User), encode(t, in))
		after := goodUser(next, "carol")
		after.Rotates = &carol
		put(t, v, 5, next.Hex(), encode(t, after))
		state, hash := v.State(), record.HashHookSecret("ubh_new")
		if got := access.LookupReadToken(state, hash) != nil; got != c.want {
			t.Errorf("%s: reads %v", name, got)
		}
		if access.LookupReadToken(state, record.HashHookSecret("ubh_old")) != nil || access.LookupReadToken(state, "") != nil {
			t.Errorf("%s: a secret that nobody in the room has seen reads", name)
		}
		if state.HookBySecret(hash).MayPostWithSecret(hash, v.T) != (name == "a hook that sends") {
			t.Errorf("%s: it sends, or not", name)
		}
		if a, _ := state.Access(key); a != nil && a.User.Hook.Reads {
			h := access.HookInfo(state, access.UserRevision{User: a.User})
			if kept := state.HooksWithKnownSecret(carol, "alerts"); h.Stopped && h.Secrets[0].SeenBy == carol.NKey() && len(kept) != 1 {
				t.Errorf("%s: nobody is told that it has stopped", name)
			}
		}
	}
}

// Only an owner who is a member can create a read token. Admins and operators cannot.
func TestOnlyOwnersCreateReadTokens(t *testing.T) {
	v, _ := recordsWithHook(t, func(*record.User, *bus.Room) {})
	admin, owner, writer := newKey(t), newKey(t), newKey(t)
	head := goodUser(admin, "head")
	head.Role = bus.Admin
	put(t, v, 3, admin.Hex(), encode(t, head))
	late := v.T.Add(time.Second)
	for i, m := range []record.Membership{{User: owner, Role: bus.Owner, AddedAt: late}, {User: writer, Role: bus.Writer}} {
		m.V, m.Room, m.Status = 1, "alerts", bus.Present
		put(t, v, uint64(i+4), access.MemberKey("alerts", m.User), encode(t, m))
	}
	for caller, want := range map[string]bus.Code{
		admin.NKey(): bus.Forbidden, writer.NKey(): bus.Forbidden,
		"direct": bus.Forbidden, owner.NKey(): "",
	} {
		u := record.User{Hook: &record.Hook{Room: "alerts", Reads: true}}
		err := addHookSecret(v.State(), Caller{Name: caller}, &u, "ubh_x", 0)
		if bus.CodeOf(err) != want {
			t.Errorf("%s: %v", caller, err)
		}
		if want == "" && !u.Hook.Secrets[0].MadeAt.Equal(late) {
			t.Error("the secret is older than the membership, by the clock of another node, and would never read")
		}
	}
}
