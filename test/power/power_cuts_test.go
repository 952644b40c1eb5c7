package power

import (
	"context"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/controls"
	"unibus.internal/test/tier"
)

// shortExpiry replaces the minutes that nonces and the messages of a room are kept at least.
const shortExpiry = 5 * time.Second

var shortExpiries = []controls.Edit{
	{File: "internal/natsd/stream/definitions.go", Old: "= 5 * time.Minute", New: "= 5 * time.Second"},
	{File: "internal/natsd/stream/definitions.go", Old: "invites := bucketConfig(Invites", New: "nonces.Duplicates = nonceTTL\ninvites := bucketConfig(Invites"},
	{File: "bus/durable.go", Old: "= int64(DuplicateWindow / time.Second)", New: "= 5"},
	{File: "internal/room/history/history.go", Old: "if retention.State {", New: "if config.MaxAge > 0 {\nconfig.Duplicates = config.MaxAge\n}\nif retention.State {"},
}

// snapshotCause is what makes the servers replace their Raft logs by snapshots before a power cut.
type snapshotCause string

const (
	noSnapshot snapshotCause = "no new snapshot"
	byRestart  snapshotCause = "snapshots by a restart"
	bySize     snapshotCause = "snapshots by size"
	byTimer    snapshotCause = "snapshots by the timer"
)

// round is one power cut.
type round struct {
	nodes    int
	isIdle   bool // the users have stopped, and streams have just become empty
	snapshot snapshotCause
	isTwice  bool // the power fails again while the nodes start
}

var tenRounds = []round{
	{nodes: 1, snapshot: noSnapshot},
	{nodes: 1, snapshot: byRestart, isIdle: true},
	{nodes: 2, snapshot: noSnapshot, isIdle: true},
	{nodes: 2, snapshot: byRestart, isTwice: true},
	{nodes: 3, snapshot: noSnapshot, isTwice: true},
	{nodes: 3, snapshot: noSnapshot, isIdle: true},
	{nodes: 3, snapshot: byRestart, isIdle: true},
	{nodes: 3, snapshot: bySize},
	{nodes: 3, snapshot: bySize, isIdle: true},
	{nodes: 3, snapshot: byTimer, isTwice: true},
}

// All nodes lose power some seconds after a room has become empty. No node sees damage, nothing is lost, and the cluster
// serves again.
func TestPowerCut(t *testing.T) {
	tier.Slow(t, tier.Disk)
	t.Parallel()
	w := newWorld(t, cluster.Options{Long: true}, 1, bus.DuplicateWindow)
	w.play(round{nodes: 3, snapshot: bySize, isIdle: true}, "ROOM_emptied")
	w.finish(1)
}

// What TestPowerCut checks also holds in ten rounds of all kinds, in which nonces and messages expire within seconds.
// make soak runs twenty more. UNIBUS_POWER_SEED chooses other orders, nodes, times and data.
func TestPowerCutsA(t *testing.T) {
	tier.Long(t, tier.Disk)
	playTenRounds(t, 1)
}

func TestPowerCutsB(t *testing.T) {
	tier.Long(t, tier.Disk, tier.Rotation)
	playTenRounds(t, 2)
}

func TestPowerCutsC(t *testing.T) {
	tier.Long(t, tier.Disk, tier.Rotation)
	playTenRounds(t, 3)
}

// The edits must fit the source in every commit, not only when the long tests run.
func TestShortExpiriesApply(t *testing.T) {
	must(controls.Apply(cluster.RepositoryFile("."), shortExpiries))(t)
}

func playTenRounds(t *testing.T, seed uint64) {
	t.Parallel()
	cluster.RequireDisks(t)
	if base := os.Getenv("UNIBUS_POWER_SEED"); base != "" {
		seed += must(strconv.ParseUint(base, 10, 64))(t)
	}
	t.Logf("seed %d", seed)
	w := newWorld(t, cluster.Options{Long: true, Bin: cluster.Binaries(t, shortExpiries...)}, seed, shortExpiry)
	for n, at := range w.random.Perm(len(tenRounds)) {
		t.Logf("round %d, at %s: %+v", n+1, time.Now().Format(time.TimeOnly), tenRounds[at])
		w.play(tenRounds[at], "ROOM_emptied", "ROOM_age", "KV_UNIBUS_nonces")
	}
	w.finish(30)
}

// play runs a round. If it is idle, the streams must become empty first.
func (w *world) play(r round, streams ...string) {
	w.t.Helper()
	nodes := w.chooseNodes(r.nodes)
	emptied := w.activities["emptied"].(emptiedRoom)
	if r.isIdle || r.snapshot != noSnapshot {
		w.work(3 * time.Second)
		check(w.t, emptied.fill(w.timeout(), w.random))
		w.causeSnapshots(r.snapshot)
	}
	if r.isIdle && r.snapshot == bySize { // the snapshots then have messages, and the disks will have none
		for _, name := range streams {
			if room, ok := strings.CutPrefix(name, "ROOM_"); ok {
				w.outgrowLog(w.activities[room].(publisher), name)
			}
		}
	}
	if r.isIdle {
		w.waitChecked() // so that the checks have seen the messages before they are removed
		check(w.t, emptied.empty(w.timeout()))
		w.waitEmpty(streams...)
	}
	w.cutAndVerify(r, nodes)
}

func (w *world) chooseNodes(count int) []int {
	nodes := w.random.Perm(3)[:count]
	for n := range nodes {
		nodes[n]++
	}
	return nodes
}

// cutAndVerify is the part of a round that follows its preparation.
func (w *world) cutAndVerify(r round, nodes []int) {
	w.t.Helper()
	stop, finish := func() {}, func() {}
	if r.isIdle {
		// Within 5 s the file system's journal records that a block was deleted. The block that
		// replaces it can take 30 s to reach the disk.
		w.runFor(between(w.random, 6*time.Second, 8*time.Second))
	} else {
		stop, finish = w.startLoad(usualPause)
		for range 3 {
			w.runFor(between(w.random, time.Second, 4*time.Second))
			w.writeBack(nodes[w.random.IntN(len(nodes))], w.random)
		}
		w.runFor(between(w.random, 0, time.Second))
	}
	if w.programs != nil {
		check(w.t, w.programs.lastMinute.step(w.timeout(), w.random))
	}

	w.t.Logf("the power of %v fails at %s", nodes, time.Now().Format(time.TimeOnly))
	w.cutPower(nodes...)
	if r.nodes == 1 { // the others go on, after their elections
		w.runFor(between(w.random, 0, 12*time.Second))
	}
	stop() // later changes could hide a loss
	if r.isTwice {
		w.boot(nodes...)
		w.runFor(between(w.random, 0, 10*time.Second))
		w.cutPower(nodes...)
	}
	w.bootAndServe(nodes...)
	finish()
	w.verify()
	if w.halts > 0 {
		w.t.Fatal("a healthy node has halted its server")
	}
}

func (w *world) causeSnapshots(cause snapshotCause) {
	w.t.Helper()
	began := time.Now()
	switch cause {
	case noSnapshot:
	case byRestart:
		w.shutDown(w.Nodes()...)
		w.bootAndServe(w.Nodes()...)
	case bySize:
		w.outgrowLog(w.activities["count"].(publisher), "ROOM_count")
		check(w.t, w.activities["files"].(*files).put(w.timeout(), randomBytes(w.random, 9<<20)))
	case byTimer:
		_, finish := w.startLoad(10 * usualPause)
		w.waitRaftSnapshot("ROOM_log", began)
		w.waitRaftSnapshot("KV_UNIBUS_nonces", began)
		finish()
	}
}

type publisher interface {
	publish(ctx context.Context, topic string, data []byte) error
}

// outgrowLog stores over 8 MiB, after which a server takes a snapshot of the stream, and begins a new block.
func (w *world) outgrowLog(room publisher, stream string) {
	w.t.Helper()
	began := time.Now()
	for range 10 {
		check(w.t, room.publish(w.timeout(), "text", randomBytes(w.random, 900_000)))
	}
	w.waitRaftSnapshot(stream, began)
}
