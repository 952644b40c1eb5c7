package record

import (
	"testing"
	"time"

	"unibus.internal/bus"
)

func TestActiveAt(t *testing.T) {
	now := time.Now()
	for _, c := range []struct {
		status  bus.Status
		expires time.Duration
		want    bool
	}{
		{bus.Active, 0, true},
		{bus.Active, time.Hour, true},
		{bus.Active, -time.Nanosecond, false},
		{bus.Suspended, time.Hour, false},
		{bus.Revoked, time.Hour, false},
		{"", 0, false},
	} {
		u := User{Status: c.status}
		if c.expires != 0 {
			at := now.Add(c.expires)
			u.ExpiresAt = &at
		}
		if got := u.ActiveAt(now); got != c.want {
			t.Errorf("%+v: active = %v", c, got)
		}
	}
	at := now
	if (User{Status: bus.Active, ExpiresAt: &at}).ActiveAt(now) {
		t.Error("active at the moment of expiry")
	}
}
