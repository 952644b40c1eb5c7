package team

import (
	"path/filepath"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/room/history"
	"unibus.internal/test/cluster"
)

// BackUpRoom makes a backup of the cluster. The returned function deletes the room's stream, and restores it from that backup.
func (w *World) BackUpRoom(t testing.TB, id bus.RoomID) (loseAndRestore func()) {
	t.Helper()
	run := func(args ...string) {
		t.Helper()
		if r := RetryCommand(func() cluster.Result { return w.CLI(args...) }); r.Code != 0 {
			t.Fatalf("unibusctl %q: %+v", args, r)
		}
	}

	dir := t.TempDir()
	key, backup := filepath.Join(dir, "key"), filepath.Join(dir, "backup")
	run("backup", "key", "--out", key)
	run("--direct", "backup", "create", "--out", backup, "--recipients-file", key+".pub")
	return func() {
		t.Helper()
		NoError(t, history.Drop(t.Context(), ConnectRoomsAccount(t, w.Cluster), id))
		run("--direct", "restore", backup, "--age-identity", key, "--room", string(id), "--yes")
	}
}
