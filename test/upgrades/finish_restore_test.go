package upgrades

import (
	"path/filepath"
	"time"

	"unibus.internal/bus/history"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// tryRoomRestore checks that a room which is restored at level 12 skips no sequence numbers, because an older node would report
// them as lost. The returned function checks that restoring the same backup skips them once the upgrade is finished.
func tryRoomRestore(w *team.World) (checkFinished func()) {
	const id = "restored"
	t, dir := w.T, w.T.TempDir()
	key, backup := filepath.Join(dir, "key"), filepath.Join(dir, "backup")
	mustRun(w, "room", "create", id, "--durable")
	room := w.OpenRoom(t, w.Admin, id)
	publish := func() (seq uint64) {
		cluster.WaitFor(t, time.Minute, "the room to store a message", func() (err error) {
			seq, err = room.Publish(t.Context(), "text", []byte("hello"))
			return err
		})
		return seq
	}
	restoreAndPublish := func() uint64 {
		team.NoError(t, history.Drop(t.Context(), team.ConnectRoomsAccount(t, w.Cluster), id))
		mustRun(w, "--direct", "restore", backup, "--age-identity", key, "--room", id, "--yes")
		return publish()
	}

	saved := publish()
	mustRun(w, "backup", "key", "--out", key)
	mustRun(w, "--direct", "backup", "create", "--out", backup, "--recipients-file", key+".pub")
	if seq := restoreAndPublish(); seq != saved+1 {
		t.Errorf("at level 12, a room that was saved at message %d continues with %d", saved, seq)
	}
	return func() {
		if seq := restoreAndPublish(); seq <= saved+1 {
			t.Errorf("at level 13, a restored room uses number %d again", seq)
		}
	}
}
