package access_test

import (
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/access/accesstest"
)

// The rooms that a person has created count for that person after any number of
// rotations.
func TestPersonSpansKeyRotations(t *testing.T) {
	v := accesstest.New(t)
	keys := []bus.UserKey{newKey(t), newKey(t), newKey(t)}
	for i, k := range keys {
		u := goodUser(k, "alice")
		u.Budget = i
		if i > 0 {
			u.Rotates = &keys[i-1]
		}
		if i < len(keys)-1 {
			u.Status, u.RotatedTo = bus.Revoked, &keys[i+1]
		}
		put(t, v, uint64(i+1), k.Hex(), encode(t, u))
		id := []bus.RoomID{"one", "two", "three"}[i]
		put(t, v, uint64(i+1), access.RoomKey(id), encode(t, bus.Room{V: 1, ID: id, Status: bus.RoomActive, Creator: k}))
	}
	now := v.State().Now
	for i, r := range []bus.Room{ // archived and purged rooms do not count
		{ID: "archived", Status: bus.RoomArchived, ArchivedAt: &now},
		{ID: "purged", Status: bus.RoomArchived, ArchivedAt: &now, Durable: true, Purged: true},
	} {
		r.V, r.Creator = 1, keys[0]
		put(t, v, uint64(i+5), access.RoomKey(r.ID), encode(t, r))
	}
	put(t, v, 9, access.RoomKey("other"), encode(t, bus.Room{V: 1, ID: "other", Status: bus.RoomActive, Creator: newKey(t)}))
	for _, k := range keys {
		p := v.State().Person(k)
		if p.First != keys[0] || p.Key != keys[2] || p.Budget != 2 {
			t.Errorf("%s is %+v", k, p)
		}
		if rooms := v.State().RoomsOf(p); len(rooms) != 3 {
			t.Errorf("%s has made %d rooms", k, len(rooms))
		}
		if n := v.State().CountRetiredBy(p); n != 2 {
			t.Errorf("%s has left %d rooms", k, n)
		}
	}
	if p := v.State().Person(newKey(t)); p.Key != (bus.UserKey{}) || len(v.State().RoomsOf(p)) != 0 {
		t.Errorf("nobody is %+v", p)
	}
}

// Members can see who else has replaced a member's key, even after the key's holder has rotated it again.
func TestKeyReplacedByOthersStaysVisible(t *testing.T) {
	v := accesstest.New(t)
	admin, first, second, third := newKey(t), newKey(t), newKey(t), newKey(t)
	put(t, v, 1, admin.Hex(), encode(t, goodUser(admin, "root")))
	for i, k := range []bus.UserKey{first, second, third} {
		u := goodUser(k, "bob")
		switch i {
		case 1:
			u.Rotates, u.CreatedBy = &first, admin.NKey()
		case 2:
			u.Rotates, u.CreatedBy = &second, second.NKey()
		}
		put(t, v, uint64(i+2), k.Hex(), encode(t, u))
	}
	if g := v.State().LastRotationByOther(first); g != nil {
		t.Errorf("the first key: %+v", g)
	}
	for _, k := range []bus.UserKey{second, third} {
		if g := v.State().LastRotationByOther(k); g == nil || g.By != admin.NKey() || g.Handle != "root" {
			t.Errorf("%s: %+v", k, g)
		}
	}
	p := v.State().Person(second)
	if c := (&bus.Consent{Users: []bus.UserKey{first}}); !p.CoveredBy(c, "ops") ||
		(access.Person{}).CoveredBy(c, "ops") || p.CoveredBy(nil, "ops") {
		t.Error("a consent covers the person whom it names, and nobody else")
	}
}
