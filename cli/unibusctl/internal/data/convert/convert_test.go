package convert

import (
	"testing"

	"unibus.internal/bus"
)

// The temporary room ID depends only on the room, so that the next run finds the messages, and is unique for each room.
func TestTempRoomID(t *testing.T) {
	places := map[bus.RoomID]bus.RoomID{}
	for _, room := range []bus.RoomID{"ops", "op", "a", "0123456789abcdef0123456789abcdef"} {
		second := tempRoomID(room)
		if _, err := bus.ParseRoomID(string(second)); err != nil {
			t.Errorf("%s: the stream of %q cannot be read as a room's: %v", room, second, err)
		}
		if other, ok := places[second]; ok || second == room || second != tempRoomID(room) {
			t.Errorf("%s has the place %s of %s", room, second, other)
		}
		places[second] = room
	}
}

// Only the room token of a stored subject is rewritten, not a topic that equals the room's name.
func TestRewriteSubject(t *testing.T) {
	for current, want := range map[string]string{
		"store.ops.UABC.deploy.ops.done": "store.b.UABC.deploy.ops.done",
		"store.ops.UABC.text":            "store.b.UABC.text",
	} {
		if got := rewriteSubject(current, "ops", "b"); got != want {
			t.Errorf("%s becomes %s, want %s", current, got, want)
		}
	}
}
