package power

import (
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// freezeTime is longer than an election, a lease and the ack wait of the queues.
const freezeTime = 12 * time.Second

// Queues and durable consumers skip no job, and each bad job gets one dead letter, while nodes freeze as virtual machines do,
// and through rolling restarts. Each node has its turn, so the leaders of the queues are hit too.
func TestQueuesThroughFreezes(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	w := newWorld(t, cluster.Options{Long: true}, 1, bus.DuplicateWindow)
	during := func(fault func()) {
		_, finish := w.startLoad(usualPause)
		w.runFor(3 * time.Second)
		fault()
		finish()
		w.verify()
	}
	for _, nodes := range [][]int{{1}, {2}, {3}, {1, 2}, {1, 2, 3}} {
		t.Logf("%v freeze", nodes)
		during(func() {
			for _, i := range nodes {
				w.freeze(i)
			}
			w.runFor(freezeTime)
			for _, i := range nodes {
				w.thaw(i)
			}
			w.waitServing(time.Now())
		})
	}
	for _, services := range [][]cluster.Service{{cluster.Membership}, {cluster.Membership, cluster.Authcallout, cluster.NATS}} {
		t.Logf("%v restart", services)
		during(func() {
			for _, i := range w.Nodes() {
				for _, s := range services {
					w.Term(i, s)
				}
				w.bootAndServe(i)
			}
		})
	}
	w.finish(10)
}
