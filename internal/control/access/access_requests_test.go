package access_test

import (
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
)

// requestFixture has bob's request to be a writer of the room ops for two hours. Ann owns ops. Bob has been a member of
// the room oncall for a day, which may be the grant_to of ops.
type requestFixture struct {
	t        *testing.T
	records  *accesstest.Records
	rev      uint64
	ann, bob bus.UserKey
	request  bus.AccessRequest
	ops      bus.Room
	oncall   bus.Room
	user     record.User
	inOps    *record.Membership // of bob in ops
	inOncall record.Membership  // of bob in oncall
}

func newRequestFixture(t *testing.T) *requestFixture {
	a := &requestFixture{t: t, records: accesstest.New(t), ann: newKey(t), bob: newKey(t)}
	before := a.records.T.Add(-24 * time.Hour)
	room := func(id bus.RoomID) bus.Room {
		return bus.Room{V: 1, ID: id, Status: bus.RoomActive, Creator: a.ann, CreatedAt: before}
	}
	a.ops, a.oncall, a.user = room("ops"), room("oncall"), goodUser(a.bob, "bob")
	a.request = bus.AccessRequest{Room: "ops", Role: bus.Writer, Seconds: 7200, At: a.records.T}
	a.inOncall = record.Membership{V: 1, Room: "oncall", User: a.bob, Role: bus.Reader, Status: bus.Present, AddedAt: before}
	return a
}

func (f *requestFixture) put(key string, record any) {
	f.rev++
	put(f.t, f.records, f.rev, key, encode(f.t, record))
}

func (f *requestFixture) store() {
	f.user.Asks = &[]bus.AccessRequest{f.request}
	f.put(f.bob.Hex(), f.user)
	f.put(f.ann.Hex(), goodUser(f.ann, "ann"))
	f.put(access.RoomKey("ops"), f.ops)
	f.put(access.RoomKey("oncall"), f.oncall)
	f.put(access.MemberKey("oncall", f.bob), f.inOncall)
	if f.inOps != nil {
		f.put(access.MemberKey("ops", f.bob), *f.inOps)
	}
}

func (f *requestFixture) after(d time.Duration) *time.Time { return new(f.records.T.Add(d)) }

// Each case gives the granted duration, or the error, for approval by an owner and for self-approval.
func TestAccessRequestGrant(t *testing.T) {
	const no, own, most = "has not asked", "cannot approve your own request", "can only grant the reader or writer role"
	trusted := func(a *requestFixture) { a.ops.GrantTo = "oncall" }
	for _, tt := range []struct {
		what        string
		given       func(*requestFixture)
		owner, self string
	}{
		{"asked", nil, "2h0m0s", own},
		{"asked to be an owner", func(a *requestFixture) { a.request.Role = bus.Owner }, most, most},
		{"refused", func(a *requestFixture) { trusted(a); a.request.Refused = true }, no, no},
		{"asked yesterday", func(a *requestFixture) { trusted(a); a.request.At = *a.after(-12 * time.Hour) }, no, no},
		{"answered", func(a *requestFixture) {
			trusted(a)
			a.inOps = &record.Membership{
				V: 1, Room: "ops", User: a.bob, Role: bus.Writer, Status: bus.Removed,
				Answers: a.after(0),
			}
		}, no, no},
		{"an earlier request was answered", func(a *requestFixture) {
			a.inOps = &record.Membership{
				V: 1, Room: "ops", User: a.bob, Role: bus.Writer, Status: bus.Removed,
				Answers: a.after(-time.Second),
			}
		}, "2h0m0s", own},
		{"archived", func(a *requestFixture) { trusted(a); a.ops.Status = bus.RoomArchived }, no, no},
		{"the room is younger than the request", func(a *requestFixture) {
			trusted(a)
			a.ops.CreatedAt = *a.after(time.Second)
		}, no, no},
		{"another room", func(a *requestFixture) { trusted(a); a.request.Room = "dev" }, no, no},
		{"trusted", trusted, "2h0m0s", "2h0m0s"},
		{"trusted, and encrypted", func(a *requestFixture) { trusted(a); a.ops.Encrypted = true }, "2h0m0s", own},
		{"trusted, for a shift", func(a *requestFixture) {
			trusted(a)
			a.inOncall.ExpiresAt = a.after(time.Hour)
		}, "2h0m0s", "1h0m0s"},
		{"trusted, after a shift", func(a *requestFixture) { trusted(a); a.inOncall.ExpiresAt = a.after(0) }, "2h0m0s", own},
		{"trusted, only invited", func(a *requestFixture) { trusted(a); a.inOncall.Status = bus.Invited }, "2h0m0s", own},
		{"trusted, removed", func(a *requestFixture) { trusted(a); a.inOncall.Status = bus.Removed }, "2h0m0s", own},
		{"trusted, and that room is archived", func(a *requestFixture) {
			trusted(a)
			a.oncall.Status = bus.RoomArchived
		}, "2h0m0s", own},
		{"trusted, through a third room", func(a *requestFixture) {
			trusted(a)
			a.inOncall.Through, a.inOncall.Answers, a.inOncall.ExpiresAt = "dev", a.after(-time.Hour), a.after(time.Hour)
		}, "2h0m0s", own},
	} {
		a := newRequestFixture(t)
		if tt.given != nil {
			tt.given(a)
		}
		a.store()
		for by, want := range map[bus.UserKey]string{a.ann: tt.owner, {}: tt.owner, a.bob: tt.self} {
			g, through, _, err := access.GrantForRequest(a.records.State(), "ops", a.bob, by)
			got := ""
			if err != nil {
				got = err.Error()
			} else if got = g.ExpiresAt.Sub(a.records.T).String(); g.Role != bus.Writer ||
				(through == "oncall") != (by == a.bob) {
				t.Errorf("%s: %+v through %q", tt.what, g, through)
			}
			if !strings.Contains(got, want) {
				t.Errorf("%s: %q, want %q", tt.what, got, want)
			}
		}
		if listed := len(access.AccessRequests(a.records.State())); (listed == 1) != (tt.owner == "2h0m0s") &&
			tt.what != "another room" {
			t.Errorf("%s: %d requests are listed", tt.what, listed)
		}
	}
}

// A membership that was granted through another room ends with the membership there, permanently.
func TestGrantToAccessEndsWithSourceMembership(t *testing.T) {
	for _, tt := range []struct {
		what string
		ends func(*requestFixture)
		role bus.RoomRole
	}{
		{"nothing", func(*requestFixture) {}, bus.Writer},
		{"removed there", func(a *requestFixture) { a.inOncall.Status = bus.Removed }, ""},
		{"removed and added again", func(a *requestFixture) { a.inOncall.AddedAt = *a.after(time.Minute) }, ""},
		{"the shift ends there", func(a *requestFixture) { a.inOncall.ExpiresAt = a.after(time.Minute) }, ""},
		{"that room is archived", func(a *requestFixture) { a.oncall.Status = bus.RoomArchived }, ""},
		{"a reader before", func(a *requestFixture) {
			a.inOncall.Status, a.inOps.Afterwards = bus.Removed, bus.Reader
		}, bus.Reader},
		{"the time is over", func(a *requestFixture) { a.inOps.ExpiresAt = a.after(time.Minute) }, ""},
	} {
		a := newRequestFixture(t)
		a.inOps = &record.Membership{
			V: 1, Room: "ops", User: a.bob, Role: bus.Writer, Status: bus.Present,
			AddedAt: a.records.T, ExpiresAt: a.after(2 * time.Hour), Answers: a.after(0), Through: "oncall",
		}
		tt.ends(a)
		a.store()
		a.records.T = *a.after(time.Minute)
		got, err := a.records.State().Access(a.bob)
		if err != nil {
			t.Fatal(err)
		}
		role := bus.RoomRole("")
		for _, g := range got.Rooms {
			if g.Room == "ops" {
				role = g.Role
			}
		}
		if role != tt.role {
			t.Errorf("%s: %q, want %q", tt.what, role, tt.role)
		}
	}
}
