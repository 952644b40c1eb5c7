package rooms

import (
	"errors"
	"fmt"
	"strconv"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// TestRecordersOfTwoReleasesShareOneQueue upgrades a cluster of level 7 node by node. At each step,
// a room that was once plain stores every message once, also without a message id, which is all
// that would hide a second queue group.
func TestRecordersOfTwoReleasesShareOneQueue(t *testing.T) {
	tier.Long(t)
	const room, perStep = "grown", 30
	current := cluster.Binaries(t)
	w := newWorld(t, cluster.Options{Bin: cluster.Released(t, cluster.Release7)})
	w.WriteAdminSeed(w.Admin)
	w.mustRun(t, "room", "create", room)
	w.mustRun(t, "room", "set", room, "--durable")
	sent := 0
	storesOnce := func(step string) {
		t.Helper()
		w.WaitHealthy(time.Minute)
		nc := w.stockClient(t, 1, w.Admin)
		for range perStep {
			cluster.WaitFor(t, time.Minute, step, func() error {
				ack, err := team.PublishDurable(nc, room, w.Admin, "text", "", strconv.Itoa(sent), nil)
				noError(t, err) // without an answer, nobody could say how often it is stored
				if ack.Seq == 0 {
					return errors.New(ack.Detail)
				}
				return nil
			})
			sent++
		}
		cluster.WaitFor(t, 30*time.Second, step, func() error {
			stored, err := w.history(t, room)
			if err == nil && len(stored) != sent {
				err = fmt.Errorf("%d messages are stored, and %d were sent", len(stored), sent)
			}
			return err
		})
	}
	storesOnce("before the upgrade")
	for _, i := range w.Nodes() {
		w.Term(i, cluster.Authcallout, cluster.Membership)
		w.Bin = current
		w.StartNode(i, cluster.Authcallout, cluster.Membership)
		storesOnce(w.Node(i) + " is upgraded")
	}
	if joinsQueue(t, w.stockClient(t, 2, w.Admin), bus.RoomSubscribe(room), "recorder") {
		t.Fatal("a member has joined the recorders")
	}
	if r := w.CLI("room", "set", room, "--restrict-queues"); r.Code != 1 {
		t.Errorf("queue groups are restricted at level 7: %+v", r)
	}
	w.RestartWithCurrentConfig()
	w.mustRun(t, "cluster", "rollout", "finish", "--yes")
	storesOnce("after rollout finish")
}
