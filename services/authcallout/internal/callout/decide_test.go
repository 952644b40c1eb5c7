package callout

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

func TestDecide(t *testing.T) {
	s := newKeyFixture(t)
	user := func(change func(*record.User)) *access.Access {
		a := s.access(t)
		change(&a.User)
		return a
	}
	until := func(d time.Duration) *access.Access {
		e := testTime.Add(d)
		return user(func(u *record.User) { u.ExpiresAt = &e })
	}
	rooms := func(n int) *access.Access {
		a := s.access(t)
		for i := range n {
			a.Rooms = append(a.Rooms, access.Grant{Room: bus.RoomID(fmt.Sprintf("r%d", i)), Role: bus.Reader})
		}
		return a
	}
	for _, tt := range []struct {
		name   string
		access *access.Access
		err    error
		want   outcome
	}{
		{"active", s.access(t), nil, outcome{allow: true, reason: "active"}},
		{
			"an admin has no other rights on the bus", user(func(u *record.User) { u.Role = bus.Admin }), nil,
			outcome{allow: true, reason: "active"},
		},
		{"not yet expired", until(time.Nanosecond), nil, outcome{allow: true, reason: "active"}},
		{"as many rooms as allowed", rooms(record.MaxRoomsPerUser), nil, outcome{allow: true, reason: "active"}},
		{"no record", nil, nil, outcome{reason: "unknown"}},
		{"revoked", user(func(u *record.User) { u.Status = bus.Revoked }), nil, outcome{reason: "revoked", permanent: true}},
		{"suspended", user(func(u *record.User) { u.Status = bus.Suspended }), nil, outcome{reason: "suspended", suspended: true}},
		{"suspended and expired", user(func(u *record.User) {
			u.Status, u.ExpiresAt = bus.Suspended, &testTime
		}), nil, outcome{reason: "suspended"}},
		{"the moment of expiry is past it", until(0), nil, outcome{reason: "expired"}},
		{"expired", until(-time.Hour), nil, outcome{reason: "expired"}},
		{
			"a status nobody knows", user(func(u *record.User) { u.Status = "friendly" }), nil,
			outcome{reason: "unknown_status", logAsError: true},
		},
		{"no status", user(func(u *record.User) { u.Status = "" }), nil, outcome{reason: "unknown_status", logAsError: true}},
		{"too many rooms", rooms(record.MaxRoomsPerUser + 1), nil, outcome{reason: "too_many_rooms", logAsError: true}},
		{"broken record", nil, errors.New("bad JSON"), outcome{reason: "broken_record", logAsError: true}},
		{"broken record beside a readable one", s.access(t), errors.New("bad JSON"), outcome{reason: "broken_record", logAsError: true}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			got := decide(tt.access, tt.err, testTime)
			tt.want.err = tt.err
			if got != tt.want {
				t.Errorf("decide = %+v, want %+v", got, tt.want)
			}
			if got.noResponse {
				t.Error("a decision is never silent")
			}
		})
	}
}

func TestResultNamesAMetricLabel(t *testing.T) {
	for want, o := range map[string]outcome{
		"allow": {allow: true}, "deny": denyOutcome("unknown"), "error": noResponseOutcome("no_lease", nil),
	} {
		if got := o.result(); got != want {
			t.Errorf("result of %+v = %q, want %q", o, got, want)
		}
	}
}
