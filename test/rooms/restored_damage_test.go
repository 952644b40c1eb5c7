package rooms

import (
	"testing"
	"time"

	"unibus.internal/test/cluster"
	"unibus.internal/test/fault"
	"unibus.internal/test/tier"
)

// A corrupt first record with a restored room's high number would make nats-server run out of memory at every start. The
// store check must keep that file from the server, which then copies the room again.
func TestCorruptFirstRecordOfARestoredRoomIsRepaired(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{Long: true})
	w.WriteAdminSeed(w.Admin)
	r := &restoredWorld{cursorWorld: &cursorWorld{w}, dir: t.TempDir()}

	const id = "checked"
	room := r.durableRoom(t, id)
	publish(t, room, "kept", 3)
	r.BackUpRoom(t, id)()
	publishAbove(t, room, "first;", 3)
	publishAbove(t, room, "second;", 3)
	r.WaitForReplicas(t, id, 5)

	for _, stop := range []func(int, ...cluster.Service){r.Term, r.Kill} {
		stop(3, cluster.NATS)
		fault.Overwrite(t, fault.ReplicaFile(r.Cluster, 3, "ROOM_"+id, fault.NewestBlock), 0, make([]byte, 8))
		r.StartNode(3)
		r.WaitHealthy(3 * time.Minute)
		r.WaitForReplicas(t, id, 5)
	}
}
