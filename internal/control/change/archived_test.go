package change

import (
	"context"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
)

// An archived room is purged only after the retention period that its owners set. Its other settings cannot change.
func TestArchivedRoomIsPurgedAfterRetention(t *testing.T) {
	s, r, alice := newTestStore(t)
	r.beforeWrite = func(int, string) error { return nil }
	archived := s.State().Now.Add(-48 * time.Hour)
	room := bus.Room{
		V: bus.RoomVersion, ID: "log", Status: bus.RoomArchived, ArchivedAt: &archived, Creator: alice,
		Durable: true,
	}
	r.put(access.RoomKey("log"), room)
	if err := SetReservedBytes(t.Context(), s, "log", 64<<10); err != nil {
		t.Fatal(err)
	}
	if is, _, _ := s.State().Room("log"); is.ReservedBytes() != 64<<10 || !is.Exists() {
		t.Errorf("it reserves %d bytes", is.ReservedBytes())
	}
	if _, err := PurgeDue(t.Context(), s, "log"); bus.CodeOf(err) != bus.Conflict {
		t.Errorf("purged without a word of its owners: %v", err)
	}
	words := "new"
	for name, c := range map[string]struct {
		patch bus.RoomPatch
		want  bus.Code
	}{
		"a description": {bus.RoomPatch{Description: &words}, bus.Conflict},
		"less space":    {bus.RoomPatch{Retention: &bus.Retention{MaxBytes: 1 << 20, ArchivedSeconds: 72 * 3600}}, bus.Conflict},
		"at once":       {bus.RoomPatch{Retention: &bus.Retention{ArchivedSeconds: 24 * 3600}}, bus.Conflict},
		"in a day":      {bus.RoomPatch{Retention: &bus.Retention{MaxBytes: bus.DefaultRoomBytes, ArchivedSeconds: 72 * 3600}}, ""},
	} {
		if _, err := s.PatchRoom(t.Context(), "log", c.patch); bus.CodeOf(err) != c.want {
			t.Errorf("%s: %v, want %q", name, err, c.want)
		}
	}
	if _, err := PurgeDue(t.Context(), s, "log"); bus.CodeOf(err) != bus.Conflict {
		t.Errorf("purged a day too early: %v", err)
	}
	is, _, _ := s.State().Room("log")
	early := archived.Add(-48 * time.Hour)
	is.ArchivedAt = &early
	r.put(access.RoomKey("log"), is)
	if _, err := PurgeDue(t.Context(), s, "log"); err != nil {
		t.Error(err)
	}
	if is, _, _ := s.State().Room("log"); !is.Purged || is.ReservedBytes() != 0 || is.Exists() {
		t.Errorf("%+v is not purged", is)
	}
	for _, back := range []func(context.Context, *Store, bus.RoomID) (Result, error){BeginUnpurge, FinishUnpurge} {
		if _, err := back(t.Context(), s, "log"); err != nil {
			t.Fatal(err)
		}
	}
	if is, _, _ := s.State().Room("log"); is.ReservedBytes() != bus.DefaultRoomBytes {
		t.Errorf("what a restore has made reserves %d bytes, as before the purge", is.ReservedBytes())
	}
}

// A plain room can be made durable, permanently, once every service supports that. An encrypted room cannot.
func TestPlainRoomBecomesDurable(t *testing.T) {
	s, r, alice := newTestStore(t)
	r.beforeWrite = func(int, string) error { return nil }
	r.put(access.RoomKey("ops"), bus.Room{V: bus.RoomVersion, ID: "ops", Status: bus.RoomActive, Creator: alice})
	r.put(access.RoomKey("sealed"), bus.Room{
		V: bus.RoomVersion, ID: "sealed", Status: bus.RoomActive, Creator: alice,
		Encrypted: true,
	})
	grow := func(id bus.RoomID) error {
		_, err := s.PatchRoom(t.Context(), id, bus.RoomPatch{Durable: true, Retention: &bus.Retention{MaxBytes: 2 << 20}})
		return err
	}
	if err := grow("sealed"); bus.CodeOf(err) != bus.Conflict {
		t.Errorf("an encrypted one: %v", err)
	}
	for range 2 {
		if err := grow("ops"); err != nil {
			t.Fatal(err)
		}
		is, _, _ := s.State().Room("ops")
		if !is.Durable || is.DurableSince == nil || is.ReservedBytes() != 2<<20 {
			t.Errorf("%+v", is)
		}
	}
}
