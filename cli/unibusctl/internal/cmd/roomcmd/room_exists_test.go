package roomcmd

import (
	"slices"
	"strings"
	"testing"

	"unibus.internal/bus"
)

// --if-not-exists always compares the kind of room, and other settings only if their flags are given.
func TestRoomDifferences(t *testing.T) {
	type room = bus.RoomSettings
	durable := room{Durable: true}
	tuned := room{Durable: true, Description: "logs", Retention: bus.Retention{MaxAgeSeconds: 3600, MaxMessages: 5}}
	for _, c := range []struct {
		existing, wanted room
		flags, want      string
	}{
		{room{}, durable, "", "it is a plain room instead of a durable room"},
		{durable, room{}, "", "it is a durable room instead of a plain room"},
		{room{Durable: true, Retention: bus.Retention{State: true}}, durable, "", "it is a state room instead of a durable room"},
		{durable, room{Durable: true, Retention: bus.Retention{Jobs: true}}, "", "it is a durable room instead of a job room"},
		{room{}, room{Encrypted: true}, "", "it is a plain room instead of a plain room with encryption"},
		{room{}, room{RestrictQueues: true}, "", ""},
		{room{}, room{RestrictQueues: true}, "restrict-queues", "its --restrict-queues is false instead of true"},
		{tuned, durable, "", ""},
		{tuned, tuned, "description max-age max-messages", ""},
		{tuned, durable, "max-age max-messages", "its --max-age is 1h instead of 0; its --max-messages is 5 instead of 0"},
	} {
		hasFlag := func(name string) bool { return slices.Contains(strings.Fields(c.flags), name) }
		if got := strings.Join(roomDifferences(c.existing, c.wanted, hasFlag), "; "); got != c.want {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
}
