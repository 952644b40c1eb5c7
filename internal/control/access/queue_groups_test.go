package access_test

import (
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
)

// A session that may join any queue group ends when its user no longer may, and only then.
func TestRestrictingQueuesEndsWiderSessions(t *testing.T) {
	for kind, room := range map[string]access.Grant{
		"plain": {}, "durable": {Durable: true},
		"once plain": {Durable: true, Grown: true},
	} {
		with := func(role bus.RoomRole, ownOnly bool) *access.Access {
			room.Room, room.Role, room.OwnQueuesOnly = "jobs", role, ownOnly
			return activeAccess(room)
		}
		free := with(bus.Reader, false)
		restricted := with(bus.Reader, true)
		writer := with(bus.Writer, false)
		for _, tt := range []struct {
			name           string
			old, new       *access.Access
			exceeds, lacks bool
		}{
			{"switched on", free, restricted, true, false},
			{"stays on", restricted, restricted, false, false},
			{"switched off", restricted, free, false, true},
			{"promoted", restricted, writer, false, true},
			{"demoted", writer, restricted, true, false},
		} {
			if got, lacks := mustClose(t, tt.old, tt.new), sessionWith(t, tt.old).Lacks(tt.new,
				noon); got != tt.exceeds || lacks != tt.lacks {
				t.Errorf("%s room, %s: exceeds %t and lacks %t, want %t and %t", kind, tt.name, got, lacks, tt.exceeds,
					tt.lacks)
			}
		}
	}
}
