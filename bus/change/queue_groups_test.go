package change

import (
	"testing"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
)

// Below level 8, services of an older release run. They would ignore the restriction, and their
// recorders know one queue group only.
func TestQueueSettingsBeginAtLevel8(t *testing.T) {
	for level, want := range map[stream.Level]struct {
		queue    string
		restrict bus.Code
	}{
		stream.Level7: {"recorder", bus.Conflict},
		stream.Level8: {"_unibus.recorder", ""},
	} {
		s, r, alice := newTestStore(t)
		r.beforeWrite = func(int, string) error { return nil }
		r.Level = level
		room := bus.Room{V: bus.RoomVersion, ID: "jobs", Status: bus.RoomActive, Creator: alice}
		r.put(access.RoomKey(room.ID), room)
		durable, err := applyRoomPatch(s.State(), room, bus.RoomPatch{Durable: true})
		if got := bus.RecorderQueue(durable); err != nil || got != want.queue {
			t.Errorf("level %d: recorders use %q, want %q: %v", level, got, want.queue, err)
		}
		restrict := bus.RoomOptions{RestrictQueues: true}
		_, set := applyRoomPatch(s.State(), room, bus.RoomPatch{RestrictQueues: new(true)})
		_, create := s.CreateRoom(t.Context(), "new", alice, restrict)
		_, imported := s.ImportRoom(t.Context(), ImportedRoom{ID: "old", Creator: alice, RoomOptions: restrict})
		for what, err := range map[string]error{"set": set, "create": create, "import": imported} {
			if bus.CodeOf(err) != want.restrict {
				t.Errorf("level %d, %s: %v, want %q", level, what, err, want.restrict)
			}
		}
	}
}

// A room that became durable before level 8 keeps its queue group through every later change.
func TestRecorderQueueNeverChanges(t *testing.T) {
	s, r, alice := newTestStore(t)
	r.Level = stream.Level8
	room := bus.Room{
		V: bus.RoomVersion, ID: "jobs", Status: bus.RoomActive, Creator: alice, Durable: true,
		DurableSince: new(s.State().Now),
	}
	room, err := applyRoomPatch(s.State(), room, bus.RoomPatch{Durable: true, RestrictQueues: new(true)})
	if got := bus.RecorderQueue(room); err != nil || got != "recorder" {
		t.Errorf("recorders use %q: %v", got, err)
	}
}
