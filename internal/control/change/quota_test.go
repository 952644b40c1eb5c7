package change

import (
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// Members can fill a bucket up to its reserve. Admins, services, and changes that end
// access are never refused for space.
func TestBucketQuotaReservesSpaceForAdmins(t *testing.T) {
	for _, c := range []struct {
		what   string
		role   bus.Role
		ends   bool
		filled float64
		known  bool
		want   bus.Code
	}{
		{"a member, with space", bus.Member, false, 0.79, true, ""},
		{"a member, at the reserve", bus.Member, false, 0.8, true, bus.Forbidden},
		{"a member, beyond it", bus.Member, false, 1.1, true, bus.Forbidden},
		{"a member who leaves", bus.Member, true, 1, true, ""},
		{"a member, and nothing is known", bus.Member, false, 0, false, bus.Unavailable},
		{"a member who leaves, and nothing is known", bus.Member, true, 0, false, ""},
		{"somebody who is no user yet", "", false, 0.9, true, bus.Forbidden},
		{"an admin", bus.Admin, false, 0.99, true, ""},
		{"an admin, and nothing is known", bus.Admin, false, 0, false, ""},
	} {
		if err := checkBucketQuota(c.role, c.ends, stream.Rooms, c.filled, c.known); bus.CodeOf(err) != c.want {
			t.Errorf("%s: %v, want %q", c.what, err, c.want)
		}
	}
}

// Only a record that takes access away, or that completes something, may use the
// reserve. The same record a second time may not.
func TestQuotaExemptRecords(t *testing.T) {
	user := func(s, becomes bus.Status) record.User { return record.User{Status: s, Becomes: becomes} }
	room := func(s bus.RoomStatus, purged bool) bus.Room { return bus.Room{Status: s, Purged: purged} }
	member := func(s bus.MembershipStatus, r bus.RoomRole) record.Membership {
		return record.Membership{Status: s, Role: r}
	}
	for _, c := range []struct {
		what    string
		was, is any
		want    bool
	}{
		{"a new user", nil, user(bus.Active, ""), false},
		{"a successor", nil, user(bus.Suspended, bus.Active), false},
		{"another encryption key", user(bus.Active, ""), user(bus.Active, ""), false},
		{"a revoke", user(bus.Active, ""), user(bus.Revoked, ""), true},
		{"a revoke again", user(bus.Revoked, ""), user(bus.Revoked, ""), false},
		{"the end of a rotation", user(bus.Suspended, bus.Active), user(bus.Active, ""), true},
		{"a new room", nil, room(bus.RoomActive, false), false},
		{"a description", room(bus.RoomActive, false), room(bus.RoomActive, false), false},
		{"the end of a room", room(bus.RoomActive, false), room(bus.RoomArchived, false), true},
		{"its end again", room(bus.RoomArchived, false), room(bus.RoomArchived, false), false},
		{"its contents", room(bus.RoomArchived, false), room(bus.RoomArchived, true), true},
		{"a new member", nil, member(bus.Present, bus.Reader), false},
		{"more rights", member(bus.Present, bus.Reader), member(bus.Present, bus.Writer), false},
		{"less rights", member(bus.Present, bus.Writer), member(bus.Present, bus.Reader), true},
		{"a removal", member(bus.Present, bus.Writer), member(bus.Removed, bus.Writer), true},
		{"a removal again", member(bus.Removed, bus.Writer), member(bus.Removed, bus.Writer), false},
		{"a return", member(bus.Removed, bus.Writer), member(bus.Present, bus.Writer), false},
		{"a new invite", nil, invite{Status: bus.InviteOpen}, false},
		{"an invite that is used", nil, invite{Status: bus.InviteUsed}, true},
		{"a handle", nil, Reservation{User: "x"}, false},
		{"a handle that is free again", nil, Reservation{}, true},
		{"something else", nil, struct{}{}, false},
	} {
		if got := isQuotaExempt(c.was, c.is); got != c.want {
			t.Errorf("%s: %v", c.what, got)
		}
	}
}

// The writes of members count before the next measurement, so that one node alone
// never fills the reserve. An old measurement does not count.
func TestQuotaCountsWritesBetweenMeasurements(t *testing.T) {
	s, r, _ := newTestStore(t)
	k := newKey(t)
	r.put(k.Hex(), goodUser(k, "alice"))
	fill := func() error { return s.core.chargeQuota(k, stream.Rooms, false, 1, 1000-recordOverhead) }
	if err := fill(); bus.CodeOf(err) != bus.Unavailable {
		t.Errorf("before a measurement: %v", err)
	}
	s.SetStreamHealth(r.T, []stream.Health{{Stream: stream.Name(stream.Rooms), Replicas: 3, Bytes: 75_000, LimitBytes: 100_000}})
	written := 0
	for fill() == nil {
		written++
	}
	if written != 5 {
		t.Errorf("%d records of 1,000 bytes fit into 5,000", written)
	}
	if err := s.core.chargeQuota(bus.UserKey{}, stream.Rooms, false, 1, 1000); err != nil {
		t.Errorf("a service: %v", err)
	}
	s.SetStreamHealth(r.T, []stream.Health{{Stream: stream.Name(stream.Rooms)}}) // no answer
	r.T = r.T.Add(maxMeasurementAge + time.Second)
	if err := fill(); bus.CodeOf(err) != bus.Unavailable {
		t.Errorf("by an old measurement: %v", err)
	}
}
