package access_test

import (
	"encoding/json"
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

var noon = time.Date(2026, 11, 23, 12, 0, 0, 0, time.UTC)

// activeAccess returns the access of an active user.
func activeAccess(rooms ...access.Grant) *access.Access {
	return &access.Access{User: record.User{Key: bus.UserKey{1}, Status: bus.Active}, Newest: 7, Rooms: rooms}
}

// sessionWith returns a session that began a minute ago with this access, as a server shows it.
func sessionWith(t *testing.T, a *access.Access) access.Session {
	t.Helper()
	var tags []byte
	if a != nil {
		var err error
		if tags, err = json.Marshal(a.Tags()); err != nil {
			t.Fatal(err)
		}
	}
	return access.ReadSession(tags, noon.Add(-time.Minute), false)
}

// mustClose reports whether a session that began with the access old has to end when its user
// has the access new.
func mustClose(t *testing.T, old, new *access.Access) bool {
	t.Helper()
	return accesstest.New(t).At(noon, stream.NewestLevel).Exceeds(sessionWith(t, old), new)
}

func TestSessionEndsWhenRightIsLost(t *testing.T) {
	with := func(change func(*record.User), rooms ...access.Grant) *access.Access {
		a := activeAccess(rooms...)
		if change != nil {
			change(&a.User)
		}
		return a
	}
	status := func(s bus.Status) func(*record.User) { return func(u *record.User) { u.Status = s } }
	expires := func(d time.Duration) func(*record.User) {
		at := noon.Add(d)
		return func(u *record.User) { u.ExpiresAt = &at }
	}
	g := func(room bus.RoomID, role bus.RoomRole) access.Grant { return access.Grant{Room: room, Role: role} }
	durable := access.Grant{Room: "ops", Role: bus.Writer, Durable: true}
	dev, ops, zoo := g("dev", bus.Writer), g("ops", bus.Writer), g("zoo", bus.Writer)
	for _, tt := range []struct {
		name     string
		old, new *access.Access
		want     bool
	}{
		{"nothing", with(nil, ops), with(nil, ops), false},
		{"nobody any more", with(nil), nil, true},
		{"revoked", with(nil), with(status(bus.Revoked)), true},
		{"suspended", with(nil), with(status(bus.Suspended)), true},
		{"a status nobody knows", with(nil), with(status("friendly")), true},
		{"resumed", with(status(bus.Suspended), ops), with(nil, ops), false},
		{"expired", with(nil), with(expires(0)), true},
		{"expires later", with(nil), with(expires(time.Nanosecond)), false},
		{"expires no more", with(expires(time.Hour)), with(nil), false},
		{"admin", with(nil, ops), with(func(u *record.User) { u.Role = bus.Admin }, ops), false},
		{"admin no more", with(func(u *record.User) { u.Role = bus.Admin }, ops), with(nil, ops), false},
		{"another handle", with(nil, ops), with(func(u *record.User) { u.Handle = "eve" }, ops), false},
		{"the only room", with(nil, ops), with(nil), true},
		{"the first room", with(nil, dev, ops, zoo), with(nil, ops, zoo), true},
		{"a room in the middle", with(nil, dev, ops, zoo), with(nil, dev, zoo), true},
		{"the last room", with(nil, dev, ops, zoo), with(nil, dev, ops), true},
		{"one room for another", with(nil, dev), with(nil, ops), true},
		{"a room more", with(nil, ops), with(nil, dev, ops, zoo), false},
		{"the first room", with(nil), with(nil, ops), false},
		{"writer to reader", with(nil, dev, ops), with(nil, dev, g("ops", bus.Reader)), true},
		{"owner to reader", with(nil, g("ops", bus.Owner)), with(nil, g("ops", bus.Reader)), true},
		{"owner to writer sends as before", with(nil, g("ops", bus.Owner)), with(nil, ops), false},
		{"reader to writer", with(nil, g("ops", bus.Reader)), with(nil, ops), false},
		{"a role nobody knows", with(nil, g("ops", bus.Reader)), with(nil, g("ops", "guest")), true},
		{"another room, which is durable", with(nil, ops), with(nil, durable), true},
		{"becomes durable", with(nil, ops), with(nil, access.Grant{Room: "ops", Role: bus.Writer, Durable: true, Grown: true}), false},
		{"durable no more", with(nil, durable), with(nil, ops), true},
		{"a room gained, another lost", with(nil, dev), with(nil, ops, zoo), true},
		{"nothing known of before", nil, with(nil, ops), false},
		{"nothing at all", nil, nil, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if got := mustClose(t, tt.old, tt.new); got != tt.want {
				t.Errorf("the session must end: %v, want %v", got, tt.want)
			}
		})
	}
}

// The comparison must agree with the permissions of the JWTs for every pair of accesses: a
// session ends exactly if the new permissions lack one of the old ones, and gets a hint
// exactly if they have another one.
func TestSessionComparisonMatchesPermissions(t *testing.T) {
	var all []*access.Access
	roles := []bus.RoomRole{"", "guest", bus.Reader, bus.Writer, bus.Owner}
	for _, dev := range roles {
		for _, ops := range roles {
			for _, kind := range []access.Grant{{}, {Durable: true}, {Durable: true, Grown: true}} {
				a := activeAccess()
				if dev != "" {
					a.Rooms = append(a.Rooms, access.Grant{Room: "dev", Role: dev})
				}
				if ops != "" {
					a.Rooms = append(a.Rooms, access.Grant{Room: "ops", Role: ops, Durable: kind.Durable, Grown: kind.Grown})
				}
				all = append(all, a)
			}
		}
	}
	more := func(a, b *access.Access) bool {
		publish, subscribe := a.Permissions()
		publishNow, subscribeNow := b.Permissions()
		missing := func(rules, in []bus.SubjectRule) bool {
			return slices.ContainsFunc(rules, func(r bus.SubjectRule) bool {
				return !slices.ContainsFunc(in, func(o bus.SubjectRule) bool { return o.Subject == r.Subject })
			})
		}
		return missing(publish, publishNow) || missing(subscribe, subscribeNow)
	}
	for _, old := range all {
		for _, new := range all {
			if got, lost := mustClose(t, old, new), more(old, new); got != lost {
				t.Fatalf("from %+v to %+v the session must end: %v, and permissions are lost: %v", old.Rooms, new.Rooms,
					got, lost)
			}
			if got, won := sessionWith(t, old).Lacks(new, noon), more(new, old); got != won {
				t.Fatalf("from %+v to %+v the session lacks a right: %v, and permissions are new: %v", old.Rooms,
					new.Rooms, got, won)
			}
		}
	}
}

// A client of a plain room that becomes durable need not reconnect. A client that gains another room must.
func TestSessionSurvivesRoomBecomingDurable(t *testing.T) {
	dev := access.Grant{Room: "dev", Role: bus.Writer}
	plain := access.Grant{Room: "ops", Role: bus.Reader}
	grown := plain
	grown.Durable, grown.Grown = true, true
	writes := grown
	writes.Role = bus.Writer
	for name, c := range map[string]struct {
		has, gets []access.Grant
		want      bool
	}{
		"becomes durable":        {[]access.Grant{plain}, []access.Grant{grown}, true},
		"as it is":               {[]access.Grant{grown}, []access.Grant{grown}, true},
		"and another room":       {[]access.Grant{plain}, []access.Grant{dev, grown}, false},
		"a room that was plain":  {nil, []access.Grant{grown}, false},
		"and the right to write": {[]access.Grant{plain}, []access.Grant{writes}, false},
		"another, durable one":   {[]access.Grant{plain}, []access.Grant{{Room: "ops", Role: bus.Reader, Durable: true}}, false},
	} {
		if got := sessionWith(t, activeAccess(c.has...)).Suffices(activeAccess(c.gets...)); got != c.want {
			t.Errorf("%s: %v", name, got)
		}
	}
}

// A session that is based on a record that this View lacks stays open until the record arrives, but no longer than a
// View can lag.
func TestSessionMayBeNewerThanView(t *testing.T) {
	now, ops := activeAccess(), activeAccess(access.Grant{Room: "ops", Role: bus.Writer})
	ops.Newest = now.Newest + 1
	for age, want := range map[time.Duration]bool{0: false, 10 * time.Second: false, 12 * time.Second: true} {
		s := sessionWith(t, ops)
		s.Start = noon.Add(-age)
		if got := accesstest.New(t).At(noon, stream.NewestLevel).Exceeds(s, now); got != want {
			t.Errorf("%s after its beginning it must end: %v, want %v", age, got, want)
		}
	}
	if s := sessionWith(t, now); s.Lacks(ops, noon) != true || sessionWith(t, ops).Lacks(now, noon) {
		t.Error("only the older session lacks a right")
	}
}

// The rights of a session without readable tags are unknown. So it is closed if its user may have lost any right since
// it began. A session that was authorized on the old state can begin up to one lease after the loss.
func TestUnreadableTagsGrantNothing(t *testing.T) {
	v, alice := accesstest.New(t), newKey(t)
	put(t, v, 1, alice.Hex(), encode(t, goodUser(alice, "alice")))
	v.T = noon
	put(t, v, 2, access.MemberKey("ops", alice),
		encode(t, record.Membership{V: 1, Room: "ops", User: alice, Role: bus.Writer, Status: bus.Removed, RemovedAt: &noon}))
	v.T = noon.Add(time.Minute)
	a, err := v.State().Access(alice)
	if err != nil {
		t.Fatal(err)
	}
	for _, tags := range []string{
		"", "null", "[]", "{}", `["ops=w"]`, `["@0:0","ops=w"]`, `["@7"]`, `["@x:0"]`,
		`["@7:x"]`, `["@7:0","ops"]`, `["@7:0","ops=x"]`, `["@7:0","ops=d"]`, `["@7:0",1]`, `["@7:0"`,
	} {
		for start, want := range map[time.Duration]bool{-time.Hour: true, time.Second: true, 3 * time.Second: false} {
			s := access.ReadSession([]byte(tags), noon.Add(start), false)
			if got := v.State().Exceeds(s, a); got != want || s.Revision != 0 || s.Rooms != nil {
				t.Errorf("%s from the loss, with the tags %s, it must end: %v, want %v; %+v", start, tags, got, want, s)
			}
			if !v.State().Exceeds(s.StartedEarlier(10*time.Second), a) {
				t.Errorf("%s from the loss, a session that was admitted on the old state stays", start)
			}
		}
	}
}

// The tags of a user with the largest number of rooms stay small beside the 70 KB of their
// permissions, and are the only data about sessions that every auth service reads.
func TestTagsOfManyRooms(t *testing.T) {
	a := activeAccess()
	for i := range record.MaxRoomsPerUser {
		a.Rooms = append(a.Rooms, access.Grant{Room: bus.RoomID(fmt.Sprintf("%032d", i)), Role: bus.Writer, Durable: true})
	}
	if n := len(strings.Join(a.Tags(), `","`)); n > 20<<10 {
		t.Errorf("the tags have %d bytes", n)
	}
	if mustClose(t, a, a) || !mustClose(t, a, activeAccess(a.Rooms[1:]...)) {
		t.Error("a lost room is not seen")
	}
}
