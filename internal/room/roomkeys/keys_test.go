package roomkeys

import (
	"fmt"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/seal"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
)

// A room needs a new key if the access records contradict an entry of its newest roster, or did so for a time. A member
// who is not in the roster is listed as waiting, but needs no new key.
func TestRekeyReasons(t *testing.T) {
	v := accesstest.New(t)
	made := v.T.Add(-time.Hour)
	public := func(n uint64) *bus.EncryptionKey { return &bus.EncryptionKey{N: n, Public: []byte{byte(n)}} }
	rev := uint64(100)
	user := func(k bus.UserKey, edit func(*record.User)) {
		u := accesstest.User(k, "u")
		u.EncryptionKey = public(1)
		if edit != nil {
			edit(&u)
		}
		rev++
		v.Put(rev, k.Hex(), accesstest.Encode(t, u))
	}
	member := func(k bus.UserKey, edit func(*record.Membership)) {
		m := record.Membership{V: 1, Room: "vault", User: k, Role: bus.Writer, Status: bus.Present, AddedAt: made.Add(-time.Hour)}
		if edit != nil {
			edit(&m)
		}
		rev++
		v.Put(rev, access.MemberKey("vault", k), accesstest.Encode(t, m))
	}
	k := accesstest.Key(t)
	stored := func(edit func(*epochRecord)) *epochRecord {
		e := &epochRecord{Epoch: 1, CreatedAt: made, Members: 150, Complete: true, roster: &seal.Roster{
			Members: []seal.Member{{User: k, Role: bus.Writer, N: 1, Key: seal.HashOf(public(1).Public)}},
		}}
		if edit != nil {
			edit(e)
		}
		return e
	}
	reset := func() { rev = 100; user(k, nil); member(k, nil) }
	later := func() *time.Time { at := made.Add(time.Minute); return &at }
	for _, x := range []struct {
		name   string
		epoch  *epochRecord
		change func()
		want   bus.RekeyCause
	}{
		{"all as it was", stored(nil), nil, ""},
		{"no key yet", nil, nil, bus.RekeyFirst},
		{"not finished", stored(func(e *epochRecord) { e.Complete = false }), nil, bus.RekeyIncomplete},
		{"being made", stored(func(e *epochRecord) { e.Complete, e.CreatedAt = false, v.T.Add(-time.Second) }), nil, ""},
		{"old", stored(func(e *epochRecord) { e.CreatedAt = v.T.Add(-31 * 24 * time.Hour) }), nil, bus.RekeyOld},
		{"removed", stored(nil), func() {
			member(k, func(m *record.Membership) { m.Status, m.RemovedAt = bus.Removed, later() })
		}, bus.RekeyDeparted},
		{"revoked", stored(nil), func() { user(k, func(u *record.User) { u.Status = bus.Revoked }) }, bus.RekeyDeparted},
		{"suspended", stored(nil), func() { user(k, func(u *record.User) { u.Status = bus.Suspended }) }, bus.RekeyDeparted},
		{"expired", stored(nil), func() { user(k, func(u *record.User) { u.ExpiresAt = later() }) }, bus.RekeyDeparted},
		{"resumed", stored(nil), func() { user(k, func(u *record.User) { u.InterruptedAt = later() }) }, bus.RekeyReturned},
		{"resumed before", stored(nil), func() {
			user(k, func(u *record.User) { at := made.Add(-time.Minute); u.InterruptedAt = &at })
		}, ""},
		{"added again", stored(nil), func() { rev = 160; member(k, func(m *record.Membership) { m.AddedAt = *later() }) }, bus.RekeyReturned},
		{"written again", stored(nil), func() { rev = 160; member(k, nil) }, ""},
		{"demoted", stored(nil), func() { member(k, func(m *record.Membership) { m.Role = bus.Reader }) }, bus.RekeyDemoted},
		{"promoted", stored(nil), func() { member(k, func(m *record.Membership) { m.Role = bus.Owner }) }, ""},
		{"another key", stored(nil), func() { user(k, func(u *record.User) { u.EncryptionKey = public(2) }) }, bus.RekeyNewKey},
		{"no key any more", stored(nil), func() { user(k, func(u *record.User) { u.EncryptionKey = nil }) }, bus.RekeyNewKey},
	} {
		reset()
		if x.change != nil {
			x.change()
		}
		why, waiting := compareRoster(v.State(), "vault", x.epoch)
		got := bus.RekeyCause("")
		if len(why) > 0 {
			got = why[0].Why
		}
		if got != x.want || len(why) > 1 {
			t.Errorf("%s: %+v, want %q", x.name, why, x.want)
		}
		if waits := x.name == "promoted" || x.name == "no key yet"; (len(waiting) > 0) != waits {
			t.Errorf("%s: waiting %+v", x.name, waiting)
		}
	}
}

// Owners get a notice when somebody may have left an encrypted room, and for no other
// change.
func TestDeparture(t *testing.T) {
	v := accesstest.New(t)
	owner, other, gone := accesstest.Key(t), accesstest.Key(t), accesstest.Key(t)
	rev := uint64(100)
	for id, encrypted := range map[bus.RoomID]bool{"vault": true, "glass": false} {
		rev++
		v.Put(rev, access.RoomKey(id), accesstest.Encode(t,
			bus.Room{V: 1, ID: id, Status: bus.RoomActive, Encrypted: encrypted, Creator: owner}))
		for k, role := range map[bus.UserKey]bus.RoomRole{owner: bus.Owner, other: bus.Writer, gone: bus.Owner} {
			rev++
			v.Put(rev, access.MemberKey(id, k),
				accesstest.Encode(t, record.Membership{V: 1, Room: id, User: k, Role: role, Status: bus.Present}))
		}
	}
	state := func(s bus.Status) {
		u := accesstest.User(gone, "gone")
		u.Status = s
		rev++
		v.Put(rev, gone.Hex(), accesstest.Encode(t, u))
	}
	want := fmt.Sprint(map[bus.RoomID][]bus.UserKey{"vault": {owner}})
	state(bus.Active)
	if got := v.State().OwnersToNotify(access.Change{User: gone}); len(got) != 0 {
		t.Errorf("of somebody who is there: %v", got)
	}
	state(bus.Revoked)
	if got := fmt.Sprint(v.State().OwnersToNotify(access.Change{User: gone})); got != want {
		t.Errorf("of a revoke: %v, want %v", got, want)
	}
	if got := fmt.Sprint(v.State().OwnersToNotify(access.Change{User: gone, Room: "vault"})); got != want {
		t.Errorf("of a membership: %v, want %v", got, want)
	}
	if got := v.State().OwnersToNotify(access.Change{User: gone, Room: "glass"}); len(got) != 0 {
		t.Errorf("of a plain room: %v", got)
	}
	if got := v.State().OwnersToNotify(access.Change{Room: "vault"}); len(got) != 0 {
		t.Errorf("of the room itself: %v", got)
	}
}
