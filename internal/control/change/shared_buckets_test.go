package change

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// New records of one kind are rejected before their bucket is full. Other kinds are still accepted.
func TestOneKindCannotFillASharedBucket(t *testing.T) {
	for _, c := range []struct {
		what   string
		record any
		exists bool
		filled float64
		want   bus.Code
	}{
		{"a new invite, with space", invite{Status: bus.InviteOpen}, false, 0.79, ""},
		{"a new invite", invite{Status: bus.InviteOpen}, false, 0.8, bus.Forbidden},
		{"an invite that is redeemed", invite{Status: bus.InviteUsed}, false, 0.99, ""},
		{"a forwarder", bus.Forward{}, false, 0.99, ""},
		{"the usage", Usage{}, false, 0.99, ""},
		{"a new user, with space", record.User{}, false, 0.94, ""},
		{"a new user", record.User{}, false, 0.95, bus.Forbidden},
		{"a new room", bus.Room{}, false, 0.95, bus.Forbidden},
		{"a new member", record.Membership{}, false, 0.95, bus.Forbidden},
		{"a change of a user", record.User{}, true, 0.99, ""},
	} {
		if err := mayUseSharedBucket(c.record, c.exists, stream.Invites, c.filled); bus.CodeOf(err) != c.want {
			t.Errorf("%s: %v, want %q", c.what, err, c.want)
		}
	}
	if !isQuotaExempt(nil, bus.Forward{}) {
		t.Error("a member's forwarder may not use the reserve")
	}
}

// No text that a forwarder may send makes its record larger than the limit, and one with the
// longest names still fits.
func TestForwardRecordsAreBounded(t *testing.T) {
	now := time.Now()
	f := bus.Forward{
		V: 1, Room: bus.RoomID(strings.Repeat("r", 64)), Name: bus.HookName(strings.Repeat("n",
			64)), Next: 1 << 62, At: now, Since: now, Stuck: &now,
		Holder: strings.Repeat("h", 100), Why: strings.Repeat("<", 300),
	}
	fitted, err := truncateForwarder(f)
	if raw, _ := json.Marshal(fitted); err != nil || len(raw) > maxForwardBytes || fitted.Why == "" ||
		fitted.Holder != f.Holder {
		t.Errorf("%d bytes, why %q: %v", len(raw), fitted.Why, err)
	}
	f.Holder = strings.Repeat("<", 100)
	if _, err := truncateForwarder(f); bus.CodeOf(err) != bus.Invalid {
		t.Errorf("a holder of 600 bytes as JSON: %v", err)
	}
}
