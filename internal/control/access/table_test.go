package access_test

import (
	"bytes"
	"reflect"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
)

// An unreadable record denies access to its own key and to no other.
func TestBrokenRecordDeniesItsOwnKeyOnly(t *testing.T) {
	alice, bob := newKey(t), newKey(t)
	for name, value := range map[string]string{
		"not JSON":         `{`,
		"unknown version":  strings.Replace(string(encode(t, goodUser(alice, "alice"))), `"v":1`, `"v":2`, 1),
		"unknown role":     strings.Replace(string(encode(t, goodUser(alice, "alice"))), `"member"`, `"root"`, 1),
		"unknown status":   strings.Replace(string(encode(t, goodUser(alice, "alice"))), `"active"`, `"Active"`, 1),
		"another's record": string(encode(t, goodUser(bob, "alice"))),
		"a low-order key":  strings.Replace(string(encode(t, goodUser(alice, "alice"))), alice.Hex(), "01"+strings.Repeat("00", 31), 1),
		"bad handle":       strings.Replace(string(encode(t, goodUser(alice, "alice"))), `"alice"`, `"al.ice"`, 1),
		"not an object":    `[]`,
	} {
		t.Run(name, func(t *testing.T) {
			v := accesstest.New(t)
			put(t, v, 1, alice.Hex(), encode(t, goodUser(alice, "alice")))
			put(t, v, 2, bob.Hex(), encode(t, goodUser(bob, "bob")))
			put(t, v, 3, alice.Hex(), []byte(value))
			if a, err := v.State().Access(alice); err == nil {
				t.Errorf("access of alice = %+v, want an error", a)
			}
			if a, err := v.State().Access(bob); err != nil || a == nil {
				t.Errorf("access of bob = %v, %v; want his own", a, err)
			}
			if b := v.State().UnreadableRecords(); len(b) != 1 || b[0].Key != alice.Hex() || b[0].Revision != 3 {
				t.Errorf("broken = %+v", b)
			}
			put(t, v, 4, alice.Hex(), encode(t, goodUser(alice, "alice")))
			if a, err := v.State().Access(alice); err != nil || a == nil || len(v.State().UnreadableRecords()) != 0 {
				t.Errorf("a repaired record stays denied: %v, %v", a, err)
			}
		})
	}
}

// A membership grants nothing if its key spells the user in another way, whether or
// not the View knows the user already.
func TestMisfiledMembershipGrantsNothing(t *testing.T) {
	alice, bob := newKey(t), newKey(t)
	of := func(k bus.UserKey) []byte {
		return encode(t, record.Membership{V: 1, Room: "ops", User: k, Role: bus.Owner, Status: bus.Present})
	}
	lowOrder := "01" + strings.Repeat("00", 31)
	for name, c := range map[string]struct{ key, value string }{
		"too long":           {"member.ops." + alice.Hex() + "00", string(of(alice))},
		"much too long":      {"member.ops." + strings.Repeat(alice.Hex(), 3), string(of(alice))},
		"too short":          {"member.ops." + alice.Hex()[:62], string(of(alice))},
		"upper case":         {"member.ops." + strings.ToUpper(alice.Hex()), string(of(alice))},
		"an nkey":            {"member.ops." + alice.NKey(), string(of(alice))},
		"no hex":             {"member.ops." + strings.Repeat("z", 64), string(of(alice))},
		"another's record":   {"member.ops." + alice.Hex(), string(of(bob))},
		"another room's":     {"member.dev." + alice.Hex(), string(of(alice))},
		"no user":            {"member.ops." + alice.Hex(), `{"v":1,"room":"ops","role":"owner","status":"present"}`},
		"a low-order key":    {"member.ops." + lowOrder, strings.Replace(string(of(alice)), alice.Hex(), lowOrder, 1)},
		"a wildcard of keys": {"member.ops.*", string(of(alice))},
	} {
		t.Run(name, func(t *testing.T) {
			v := accesstest.New(t)
			put(t, v, 1, alice.Hex(), encode(t, goodUser(alice, "alice")))
			for i, id := range []bus.RoomID{"ops", "dev", "own"} {
				put(t, v, uint64(i+1), access.RoomKey(id),
					encode(t, bus.Room{V: 1, ID: id, Status: bus.RoomActive, Creator: bob}))
			}
			for rev, member := range []bool{false, true} { // unknown, then known
				if member {
					put(t, v, 10, "member.own."+alice.Hex(), bytes.ReplaceAll(of(alice), []byte("ops"), []byte("own")))
				}
				put(t, v, uint64(11+rev), c.key, []byte(c.value))
				a, err := v.State().Access(alice)
				if err != nil || a == nil || len(a.Rooms) != rev {
					t.Errorf("access of alice = %+v, %v; want %d rooms", a, err, rev)
				}
				if b := v.State().UnreadableRecords(); len(b) != 1 || b[0].Key != c.key {
					t.Errorf("broken = %+v, want %s", b, c.key)
				}
			}
		})
	}
}

// An Access contains only active rooms, present memberships and known roles.
func TestAccessListsOnlyActiveMemberships(t *testing.T) {
	alice := newKey(t)
	member := func(room bus.RoomID, role bus.RoomRole, s bus.MembershipStatus) []byte {
		return encode(t, record.Membership{V: 1, Room: room, User: alice, Role: role, Status: s})
	}
	room := func(id bus.RoomID, s bus.RoomStatus) []byte {
		return encode(t, bus.Room{V: 1, ID: id, Status: s, Creator: alice})
	}
	v := accesstest.New(t)
	put(t, v, 1, alice.Hex(), encode(t, goodUser(alice, "alice")))
	put(t, v, 1, access.RoomKey("ops"), room("ops", bus.RoomActive))
	put(t, v, 2, access.RoomKey("old"), room("old", bus.RoomArchived))
	for i, s := range []bus.MembershipStatus{bus.Invited, bus.Declined} {
		put(t, v, 3, access.RoomKey(bus.RoomID(s)), room(bus.RoomID(s), bus.RoomActive))
		put(t, v, uint64(i+1), access.MemberKey(bus.RoomID(s), alice), member(bus.RoomID(s), bus.Owner, s))
	}
	put(t, v, 3, access.RoomKey("left"), room("left", bus.RoomActive))
	put(t, v, 1, access.MemberKey("ops", alice), member("ops", bus.Writer, bus.Present))
	put(t, v, 2, access.MemberKey("old", alice), member("old", bus.Owner, bus.Present))
	put(t, v, 3, access.MemberKey("left", alice), member("left", bus.Owner, bus.Removed))
	put(t, v, 4, access.MemberKey("norecord", alice), member("norecord", bus.Owner, bus.Present))
	a, err := v.State().Access(alice)
	if err != nil || len(a.Rooms) != 1 || a.Rooms[0] != (access.Grant{Room: "ops", Role: bus.Writer}) {
		t.Fatalf("access = %+v, %v; want ops only", a, err)
	}
	put(t, v, 4, access.RoomKey("ops"), room("ops", bus.RoomArchived))
	if a, _ := v.State().Access(alice); len(a.Rooms) != 0 {
		t.Errorf("an archived room still grants: %+v", a.Rooms)
	}
	put(t, v, 5, access.RoomKey("ops"), room("ops", bus.RoomActive))
	put(t, v, 5, access.MemberKey("ops", alice), []byte(`{"v":1,"room":"ops"}`))
	if a, _ := v.State().Access(alice); len(a.Rooms) != 0 {
		t.Errorf("an unreadable membership still grants: %+v", a.Rooms)
	}
}

// A temporary membership expires without a new record, and the user keeps their permanent role. A user who was removed
// before gets no access back.
func TestTemporaryMembershipExpiresWithoutWrite(t *testing.T) {
	v := accesstest.New(t)
	end := v.T.Add(8 * time.Hour)
	before := v.T.Add(-time.Hour)
	for name, m := range map[string]struct {
		record.Membership
		want record.Membership
	}{
		"new":    {record.Membership{Role: bus.Writer, Status: bus.Present}, record.Membership{Role: bus.Writer, Status: bus.Removed, RemovedAt: &end}},
		"reader": {record.Membership{Role: bus.Owner, Status: bus.Present, Afterwards: bus.Reader}, record.Membership{Role: bus.Reader, Status: bus.Present}},
		"removed": {
			record.Membership{Role: bus.Writer, Status: bus.Removed, RemovedAt: &before},
			record.Membership{Role: bus.Writer, Status: bus.Removed, RemovedAt: &before},
		},
		"invited": {record.Membership{Role: bus.Writer, Status: bus.Invited}, record.Membership{Role: bus.Writer, Status: bus.Declined}},
	} {
		k := newKey(t)
		put(t, v, 1, k.Hex(), encode(t, goodUser(k, bus.Handle(name))))
		put(t, v, 1, access.RoomKey(bus.RoomID(name)),
			encode(t, bus.Room{V: 1, ID: bus.RoomID(name), Status: bus.RoomActive, Creator: k}))
		updated := m.Membership
		updated.V, updated.Room, updated.User, updated.ExpiresAt = 1, bus.RoomID(name), k, &end
		put(t, v, 2, access.MemberKey(updated.Room, k), encode(t, updated))
		v.T = end.Add(-time.Nanosecond)
		a, _ := v.State().Access(k)
		if (len(a.Rooms) == 1) != (m.Status == bus.Present) {
			t.Errorf("%s, on shift: %+v", name, a)
		}
		v.T = end
		after, _ := v.State().Access(k)
		got, _, _ := v.State().Membership(updated.Room, k)
		if got.Status != m.want.Status || got.Role != m.want.Role ||
			!reflect.DeepEqual(got.RemovedAt, m.want.RemovedAt) || got.ExpiresAt != nil {
			t.Errorf("%s, afterwards: %+v, want %+v", name, got, m.want)
		}
		if (len(after.Rooms) == 1) != (m.want.Status == bus.Present) ||
			(len(after.Rooms) == 1 && after.Rooms[0].Role != m.want.Role) {
			t.Errorf("%s, afterwards: %+v", name, after.Rooms)
		}
		if lost := m.Status == bus.Present; v.State().MayHaveLostRightSince(k, end.Add(-time.Second)) != lost ||
			v.State().MayHaveLostRightSince(k, end.Add(time.Second)) {
			t.Errorf("%s: a session that began before the end, or after it, is judged wrongly", name)
		}
		v.T = end.Add(-8 * time.Hour)
	}
	v.T = end
	if n := len(v.State().ExpiredMemberships()); n != 4 {
		t.Errorf("%d shifts have ended", n)
	}
}

// MayHaveLostRightSince lists everything that a session may have lost since it began: each
// newer change, except new rights to publish.
func TestNarrowedSince(t *testing.T) {
	alice, began := newKey(t), time.Date(2026, 11, 23, 12, 0, 0, 0, time.UTC)
	before, after := began.Add(-time.Minute), began.Add(time.Minute)
	const archivedBefore bus.RoomStatus = "archived with the record of when"
	m := func(role bus.RoomRole, removed *time.Time) record.Membership {
		m := record.Membership{V: 1, Room: "ops", User: alice, Role: role, Status: bus.Present, RemovedAt: removed}
		if removed != nil {
			m.Status = bus.Removed
		}
		return m
	}
	invited := func(removed *time.Time) record.Membership {
		m := m(bus.Writer, removed)
		m.Status = bus.Invited
		return m
	}
	for name, tt := range map[string]struct {
		member  any
		at      time.Time
		room    bus.RoomStatus
		roomAt  time.Time
		narrows bool
	}{
		"nothing new":                     {m(bus.Reader, nil), before, bus.RoomActive, before, false},
		"a writer since":                  {m(bus.Writer, nil), after, bus.RoomActive, after, false},
		"a reader since":                  {m(bus.Reader, nil), after, bus.RoomActive, before, true},
		"removed before":                  {m(bus.Writer, &before), before, bus.RoomActive, before, false},
		"removed before and proven again": {m(bus.Writer, &before), after, bus.RoomActive, before, false},
		"removed since":                   {m(bus.Writer, &after), after, bus.RoomActive, before, true},
		"invited since":                   {invited(nil), after, bus.RoomActive, before, false},
		"invited since, and archived":     {invited(nil), after, bus.RoomArchived, after, false},
		"removed since, and invited":      {invited(&after), after, bus.RoomActive, before, true},
		"removed before, and invited":     {invited(&before), after, bus.RoomActive, before, false},
		"archived before":                 {m(bus.Writer, nil), before, bus.RoomArchived, before, false},
		"archived since":                  {m(bus.Writer, nil), before, bus.RoomArchived, after, true},
		"archived before, proven again":   {m(bus.Writer, nil), before, archivedBefore, after, false},
		"unreadable":                      {"?", before, bus.RoomActive, before, true},
	} {
		t.Run(name, func(t *testing.T) {
			v := accesstest.New(t)
			v.T = tt.at
			put(t, v, 1, access.MemberKey("ops", alice), encode(t, tt.member))
			v.T = tt.roomAt
			room := bus.Room{V: 1, ID: "ops", Status: tt.room, Creator: alice}
			if tt.room == archivedBefore {
				room.Status, room.ArchivedAt = bus.RoomArchived, &before
			}
			put(t, v, 1, access.RoomKey("ops"), encode(t, room))
			if got := v.State().MayHaveLostRightSince(alice, began); got != tt.narrows {
				t.Errorf("NarrowedSince = %v, want %v", got, tt.narrows)
			}
			if v.State().MayHaveLostRightSince(newKey(t), began) {
				t.Error("it narrows a stranger")
			}
		})
	}
}

// A changed record of a room does not hide since when the room is known.
func TestKnownSince(t *testing.T) {
	r := accesstest.New(t)
	owner, began := newKey(t), r.T
	room := bus.Room{V: 1, ID: "ops", Status: bus.RoomActive, Durable: true}
	r.Put(1, access.RoomKey("ops"), encode(t, room))
	r.T = began.Add(time.Second)
	r.Put(2, access.MemberKey("ops", owner), encode(t,
		record.Membership{V: 1, Room: "ops", User: owner, Role: bus.Owner, Status: bus.Present}))
	if got := access.OldestRecordTime(r.State(), "ops"); !got.Equal(began) {
		t.Errorf("new: since %s", got)
	}
	r.T = began.Add(time.Hour)
	r.Put(3, access.RoomKey("ops"), encode(t, room))
	r.Put(4, access.MemberKey("ops2", owner), encode(t,
		record.Membership{V: 1, Room: "ops2", User: owner, Role: bus.Owner, Status: bus.Present}))
	if got := access.OldestRecordTime(r.State(), "ops"); !got.Equal(began.Add(time.Second)) {
		t.Errorf("changed: since %s", got)
	}
}
