package roomcmd

import (
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdtest"
)

// fixtureFleet returns the members of a room, twelve machines and then two people, and their presence.
func fixtureFleet() (members []bus.MemberInfo, p memberPresence) {
	p.byNKey = map[string]bus.MemberPresence{}
	add := func(name string, role bus.RoomRole, is bus.MemberPresence) {
		members = append(members, bus.MemberInfo{
			NKey: name, Handle: bus.Handle(name), Role: role, Status: bus.Present, UserStatus: bus.Active,
			Machine: role == bus.Writer, AddedAt: *cmdtest.Time(-72 * time.Hour),
		})
		p.byNKey[name] = is
	}
	connected, seen := bus.MemberPresence{State: bus.PresenceConnected}, cmdtest.Time(-3*time.Hour)
	add("db-1", bus.Writer, bus.MemberPresence{State: bus.PresenceOffline, LastSeen: seen})
	add("db-2", bus.Writer, bus.MemberPresence{State: bus.PresenceOffline})
	add("db-3", bus.Writer, bus.MemberPresence{State: bus.PresenceUnknown, LastSeen: seen})
	for i := range 9 {
		add(fmt.Sprint("web-", i), bus.Writer, connected)
	}
	add("xena", bus.Owner, connected)
	add("yuri", bus.Reader, bus.MemberPresence{State: bus.PresenceOffline, LastSeen: seen})
	return members, p
}
