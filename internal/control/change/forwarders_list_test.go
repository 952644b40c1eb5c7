package change

import (
	"slices"
	"testing"

	"unibus.internal/bus"
)

// The forwarder of a user who has lost the room stays listed until another user runs one of that name there.
func TestOrphanedForwarderIsListedUntilReplaced(t *testing.T) {
	forwarder := func(room bus.RoomID, name bus.HookName, handle bus.Handle) bus.ForwardInfo {
		return bus.ForwardInfo{Room: room, Name: name, Handle: handle}
	}
	all := []bus.ForwardInfo{
		forwarder("ops", "call", "gone"), forwarder("ops", "call", "new"), forwarder("ops", "call", "other"),
		forwarder("ops", "mail", "gone"), forwarder("dev", "call", "gone"),
	}
	got := withoutReplaced(all, func(f bus.ForwardInfo) bool { return f.Handle == "gone" })
	if !slices.Equal(got, all[1:]) {
		t.Errorf("listed: %v", got)
	}
}
