package change

import (
	"testing"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/access"
)

func TestRoomMadeDurableUsesReservedQueue(t *testing.T) {
	s, r, alice := newTestStore(t)
	room := bus.Room{V: bus.RoomVersion, ID: "jobs", Status: bus.RoomActive, Creator: alice}
	r.put(access.RoomKey(room.ID), room)
	durable, err := applyRoomPatch(s.State(), room, bus.RoomPatch{Durable: true})
	if got := protocol.RecorderQueue(durable); err != nil || got != "_unibus.recorder" {
		t.Errorf("recorders use %q: %v", got, err)
	}
}

func TestNewRoomRestrictsQueues(t *testing.T) {
	s, r, alice := newTestStore(t)
	r.beforeWrite = func(int, string) error { return nil }
	var defaults bus.RoomOptions
	_, create := s.CreateRoom(t.Context(), "new", alice, defaults)
	_, imported := s.ImportRoom(t.Context(), ImportedRoom{ID: "old", Creator: alice, RoomOptions: defaults})
	for id, err := range map[bus.RoomID]error{"new": create, "old": imported} {
		if room, _, _ := s.State().Room(id); err != nil || !room.RestrictQueues {
			t.Errorf("room %s: %+v, %v", id, room, err)
		}
	}
}

// A room that became durable before level 8 keeps its queue group through every later change.
func TestRecorderQueueNeverChanges(t *testing.T) {
	s, _, alice := newTestStore(t)
	room := bus.Room{
		V: bus.RoomVersion, ID: "jobs", Status: bus.RoomActive, Creator: alice, Durable: true,
		DurableSince: new(s.State().Now),
	}
	room, err := applyRoomPatch(s.State(), room, bus.RoomPatch{Durable: true, RestrictQueues: new(true)})
	if got := protocol.RecorderQueue(room); err != nil || got != "recorder" || !room.RestrictQueues {
		t.Errorf("recorders use %q: %v", got, err)
	}
}
