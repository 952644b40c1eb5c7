package expiry

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

var now = time.Date(2030, 6, 1, 0, 0, 0, 0, time.UTC)

func in(d time.Duration) *time.Time { return new(now.Add(d)) }

// seenAgo is the time since every user and token had a connection.
type seenAgo time.Duration

func (s seenAgo) LastSeen(bus.UserKey) time.Time { return now.Add(-time.Duration(s)) }
func (s seenAgo) TokenLastSeen(string) time.Time { return now.Add(-time.Duration(s)) }

type records struct {
	*accesstest.Records
	t *testing.T
}

func newRecords(t *testing.T) records {
	r := records{accesstest.New(t), t}
	r.T = now
	r.Level = stream.NewestLevel
	r.put(access.RoomKey("ops"), bus.Room{V: bus.RoomVersion, ID: "ops", Status: bus.RoomActive, Creator: accesstest.Key(t)})
	return r
}

func (r records) put(key string, record any) {
	r.t.Helper()
	_, revision, _ := r.Newest()
	r.Put(revision+1, key, accesstest.Encode(r.t, record))
	if err := r.State().Unreadable(key); err != nil {
		r.t.Fatal(err, r.State().UnreadableRecords())
	}
}

func (r records) addUser(handle bus.Handle, edit func(*record.User)) bus.UserKey {
	r.t.Helper()
	u := accesstest.User(accesstest.Key(r.t), handle)
	u.CreatedAt = *in(-400 * day)
	edit(&u)
	r.put(u.Key.Hex(), u)
	return u.Key
}

// listUser returns the items of u, which need not be a valid record.
func listUser(t *testing.T, u record.User, seen time.Duration) []Item {
	r := newRecords(t)
	u.Key = r.addUser("billing", func(stored *record.User) { stored.CreatedAt = u.CreatedAt })
	l := lister{state: r.State(), presence: seenAgo(seen)}
	l.addUser(u)
	return l.items
}

func giveToken(u *record.User, id string, age time.Duration, end *time.Time) {
	token := record.LoginToken{ID: strings.Repeat(id, 16), CreatedAt: *in(-age), CreatedBy: u.Key.NKey(), ExpiresAt: end}
	*u = u.WithLoginTokens(append(u.LoginTokens(), token))
}

func TestNotice(t *testing.T) {
	for _, c := range []struct {
		lifetime, left   time.Duration
		use              usage
		isListed, isSoon bool
	}{
		{90 * day, 54 * time.Second, inUse, true, true},
		{90 * day, 15 * day, inUse, true, true},
		{90 * day, 16 * day, inUse, true, false},
		{365 * day, 30 * day, inUse, true, true},
		{365 * day, 31 * day, inUse, true, false},
		{14 * day, 7 * day, inUse, true, true},
		{14 * day, 8 * day, inUse, true, false},
		{13 * day, time.Minute, inUse, true, false},
		{90 * day, 0, inUse, false, false},
		{90 * day, 7 * day, unseen, true, true},
		{90 * day, 8 * day, unseen, false, false},
		{2 * day, day, unseen, false, false},
		{90 * day, day, unused, false, false},
	} {
		isListed, isSoon := validity{*in(c.left - c.lifetime), *in(c.left), c.use}.evaluate(now)
		if isListed != c.isListed || isSoon != c.isSoon {
			t.Errorf("%+v: listed %t, soon %t", c, isListed, isSoon)
		}
	}
}

// Each kind is listed, and warns only those who must act. What renews itself, has no end or is not used is left out.
func TestList(t *testing.T) {
	r := newRecords(t)
	join := func(k bus.UserKey, left time.Duration, afterwards bus.RoomRole) {
		r.put(access.MemberKey("ops", k), record.Membership{
			V: record.MembershipVersion, Room: "ops", User: k, Role: bus.Writer, Status: bus.Present,
			AddedAt: *in(-100 * day), ExpiresAt: in(left), Afterwards: afterwards,
		})
	}
	billing := r.addUser("billing", func(u *record.User) {
		u.Machine = true
		giveToken(u, "a", 90*day, in(54*time.Second))
		giveToken(u, "b", day, in(day))
		giveToken(u, "c", 100*day, nil)
	})
	join(billing, 2*day, "")
	ann := r.addUser("ann", func(u *record.User) {
		u.ExpiresAt = in(4 * day)
		giveToken(u, "d", 87*day, in(3*day))
	})
	join(ann, 8*time.Hour, bus.Reader)
	r.addUser("doctor-0123abcd-in", func(u *record.User) { u.ExpiresAt = in(time.Minute) })
	r.addUser("hook-ci", func(u *record.User) {
		u.ExpiresAt = in(5 * day)
		secret := record.HookSecret{SHA256: record.HashHookSecret("x"), MadeAt: u.CreatedAt, SeenBy: "direct"}
		u.Hook = &record.Hook{Room: "ops", Name: "ci", Topic: "ci", Secrets: []record.HookSecret{secret}}
	})
	for digit, c := range map[string]struct {
		uses   int
		status bus.InviteStatus
	}{"1": {1, bus.InviteOpen}, "2": {0, bus.InviteOpen}, "3": {2, bus.InviteOpen}, "4": {1, bus.InviteWithdrawn}} {
		id := strings.Repeat(digit, 16)
		r.put(access.InviteKey(id), access.ReusableInvite{
			V: 1, ID: id, Secret: "x", Status: c.status, Reuse: bus.InviteReuse{MaxUses: 2, Handles: "web-*"},
			CreatedBy: "direct", HeldSince: *in(-84 * day), ExpiresAt: *in(6 * day),
		})
		for n := range c.uses {
			r.addUser(bus.Handle(fmt.Sprint("web-", digit, n)), func(u *record.User) {
				u.CreatedBy = record.InviteActor
				u.Enrollment = &record.Enrollment{Invite: id, Handle: u.Handle}
			})
		}
	}
	n1 := bus.ClusterNode{Node: "n1"}
	n1.Certificates = []bus.NodeCertificate{{Role: "api", NotAfter: *in(29 * day)}, {Role: "route", NotAfter: *in(397 * day)}}

	check := func(items []Item, viewer bus.UserKey, want ...string) {
		t.Helper()
		var got []string
		for _, i := range items {
			line, _, _ := strings.Cut(i.What, ", on ")
			switch {
			case i.NeedsAttentionOf(viewer):
				line += ": warns"
			case i.Soon:
				line += ": soon"
			}
			got = append(got, line)
			if !slices.Contains(holdersByKind[i.Kind], i.holder) {
				t.Errorf("no series counts %q", line)
			}
		}
		if !slices.Equal(got, want) {
			t.Errorf("got:\n%s\nwant:\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
		}
	}
	check(All(r.State(), seenAgo(31*day), []bus.ClusterNode{n1}), accesstest.Key(t),
		"Token aaaaaaaaaaaaaaaa of billing for the rooms expires in 54 s: warns",
		"The role writer of billing in room ops expires in 2 days: warns",
		"Token dddddddddddddddd of ann for the rooms expires in 3 days: warns",
		"All access of ann expires in 4 days: soon",
		"Hook ci of room ops expires in 5 days: warns",
		"Invite 1111111111111111 for the hosts web-* expires in 6 days: warns",
		"The api certificate of n1 expires in 29 days: soon",
		"The role writer of ann in room ops expires in 8 hours",
		"Token bbbbbbbbbbbbbbbb of billing for the rooms expires in 24 hours",
		"The route certificate of n1 expires in 397 days",
	)
	check(OfUser(r.State(), seenAgo(0), ann), ann,
		"Token dddddddddddddddd of ann for the rooms expires in 3 days: warns",
		"All access of ann expires in 4 days: warns",
		"The role writer of ann in room ops expires in 8 hours",
	)
	check(OfUser(r.State(), seenAgo(36*day), ann), ann)
}
