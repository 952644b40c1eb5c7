package upgrades

import (
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// tryRoomRestore checks that a room which is restored at level 12 skips no sequence numbers, because an older node would report
// them as lost. The returned function checks that restoring the same backup skips them once the upgrade is finished.
func tryRoomRestore(w *team.World) (checkFinished func()) {
	const id = "restored"
	t := w.T
	mustRun(w, "room", "create", id, "--durable")
	room := w.OpenRoom(t, w.Admin, id)
	publish := func() (seq uint64) {
		cluster.WaitFor(t, time.Minute, "the room to store a message", func() (err error) {
			seq, err = room.Publish(t.Context(), "text", []byte("hello"))
			return err
		})
		return seq
	}

	saved := publish()
	restore := w.BackUpRoom(t, id)
	restore()
	if seq := publish(); seq != saved+1 {
		t.Errorf("at level 12, a room that was saved at message %d continues with %d", saved, seq)
	}
	return func() {
		restore()
		if seq := publish(); seq <= saved+1 {
			t.Errorf("at level 13, a restored room uses number %d again", seq)
		}
	}
}
