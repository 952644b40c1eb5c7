package queues

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// repairScene is a room whose queue is paused. Of its jobs, 1 is discarded, 2 is retried and waits, 3 and 4 have dead letters,
// and 5 waits. In a job room, many finished jobs were removed after them.
type repairScene struct {
	*world
	id    string
	room  *sdk.Room
	queue *sdk.Queue
}

func (w *world) newRepairScene(t *testing.T, id string, keep bus.Retention) *repairScene {
	room := w.addRoom(bus.RoomID(id), keep)
	s := &repairScene{w, id, room, w.addQueue(room, "work")}
	publish(t, room, "work", numbered("job", 5)...)
	for range 4 {
		fail(t, s.queue, "broken")
	}
	busy := w.addQueue(room, "busy")
	for _, name := range numbered("other", 40) {
		publish(t, room, "busy", bigJob(name))
		take(t, busy, name)
	}
	s.owns("Discarded 1", "discard", "1")
	s.owns("Retried 1", "retry", "2")
	s.owns("Paused", "pause")
	if keep.Jobs {
		s.waitForCleanup(t, keep)
	}
	return s
}

// waitForCleanup waits until the finished jobs are removed. A node that restarts earlier would not know that they are finished,
// and would keep them for the ten minutes that the manual states.
func (s *repairScene) waitForCleanup(t *testing.T, keep bus.Retention) {
	js := s.roomsAccount()
	cluster.WaitFor(t, time.Minute, "the removal of finished jobs", func() error {
		stream, err := js.Stream(timeout(t), protocol.RoomStream(bus.RoomID(s.id)))
		if err == nil && stream.CachedInfo().State.Bytes > uint64(keep.MaxBytes/2) {
			err = fmt.Errorf("the room has %d bytes", stream.CachedInfo().State.Bytes)
		}
		return err
	})
}

// owns runs a command of the owner on the queue, and repeats it during an outage, as its users would.
func (s *repairScene) owns(words, verb string, args ...string) {
	s.T.Helper()
	args = slices.Concat([]string{"queue", verb, s.id, "work", "--yes"}, args)
	var r cluster.Result
	cluster.WaitReady(s.T, time.Minute, "a node that can decide", func() error {
		r = team.RetryCommand(func() cluster.Result { return s.CLIEnvironment(s.environment(s.owner), nil, args...) })
		if r.Code == 3 && strings.Contains(r.Stderr, "no answer from the stream: no leader") { // the lost node has led the users' bucket
			return errors.New(r.Stderr)
		}
		return nil
	})
	if r.Code != 0 || !strings.Contains(r.Stdout+r.Stderr, words) {
		s.T.Fatalf("unibusctl %s: want %q, got %+v", strings.Join(args, " "), words, r)
	}
}

// finish checks the scene, and uses every operation on it.
func (s *repairScene) finish(t *testing.T) {
	room := s.room
	queue := must(room.Queue(timeout(t), "work"))(t)
	waitForQueue(t, queue, "the scene", func(q sdk.QueueInfo) bool { return q.Paused && q.Waiting == 2 && q.DeadLetters == 2 })
	s.owns("Retried 0", "retry", "1", "2")
	s.owns("", "retry", "3")
	s.owns("", "discard", "--all")
	s.owns("3 waiting", "jobs")
	s.owns("no dead letters", "dead")
	s.owns("", "resume")
	take(t, queue, "job5", "job2", "job3")
	publish(t, room, "work", "purged")
	s.owns("Purged", "purge")
	busy := must(room.Queue(timeout(t), "busy"))(t)
	for _, name := range numbered("later", 40) {
		waitForSpace(t, room, "busy", name)
		take(t, busy, name)
	}
	waitForQueue(t, queue, "an empty queue", func(q sdk.QueueInfo) bool { return isDrained(q) && q.DeadLetters == 0 && q.LostJobs == 0 })
	s.run(s.owner, 0, "shared-busy", "consumer", "list", s.id)
	s.run(s.owner, 0, "Deleted", "consumer", "delete", s.id, "shared-busy", "--yes")
}

func (w *world) newRepairScenes(t *testing.T, suffix string) []*repairScene {
	return []*repairScene{w.newRepairScene(t, "durable"+suffix, bus.Retention{}), w.newRepairScene(t, "jobs"+suffix, smallJobRoom)}
}

// A pause, retries and discards outlast the loss of all nodes and a restore, and every operation works afterwards.
func TestQueueRepairAfterRestore(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	dir := t.TempDir()
	b := &backupWorld{
		world: newWorld(t, cluster.Options{Long: true, Lease: cluster.ShortLease}),
		file:  filepath.Join(dir, "nightly.backup"), key: filepath.Join(dir, "backup.key"),
	}
	scenes := b.newRepairScenes(t, "")
	b.run(b.Admin, 0, "", "backup", "key", "--out", b.key)
	b.run(b.Admin, 0, "", "backup", "create", "--membership-seed", b.Seed("membership-ctrl"), "--out", b.file, "--recipients-file", b.key+".pub")
	room := b.OpenRoom(t, b.owner, "jobs")
	for _, name := range numbered("since", 20) {
		waitForSpace(t, room, "busy", name)
		take(t, must(room.Queue(timeout(t), "busy"))(t), name)
	}
	if r := b.restore("", "--merge"); strings.Contains(r.Stdout, "other messages") {
		t.Errorf("a merge takes removed jobs for a difference:\n%s", r.Stdout)
	}
	for _, node := range b.Nodes() {
		b.Kill(node)
	}
	for _, node := range b.Nodes() {
		check(t, os.RemoveAll(filepath.Dir(b.StoreDir(node))))
		b.StartNode(node)
	}
	b.WaitHealthy(90 * time.Second)
	b.restore("room jobs: 2 consumers written")
	b.WaitForLogin(b.owner, b.Nodes()...)
	for _, s := range scenes {
		s.room = b.OpenRoom(t, b.owner, bus.RoomID(s.id))
		s.finish(t)
	}
}

// Every operation works, and a job room is cleaned, while any one node is dead or frozen. Each node has its turn, so the primary
// and the leaders are hit too.
func TestQueueRepairInFailover(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{Long: true, Lease: cluster.ShortLease})
	scenes := map[int][]*repairScene{}
	for _, node := range w.Nodes() { // first, because a new room needs all three nodes
		scenes[node] = w.newRepairScenes(t, strconv.Itoa(node))
	}
	for _, node := range w.Nodes() {
		end := func() { w.StartNode(node) }
		if node == 2 {
			w.Pause(node)
			end = func() { w.Resume(node) }
		} else {
			w.Kill(node)
		}
		for _, s := range scenes[node] {
			s.finish(t)
		}
		end()
		w.WaitHealthy(90 * time.Second)
	}
}

// Retention removes jobs that wait for a retry, with a whole block and so without an advisory, and jobs of a queue whose topics
// overlap. Each is counted once.
func TestEveryLostJobIsCounted(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{Long: true})
	bulk := w.addRoom("bulk", bus.Retention{MaxBytes: 64 << 20})
	overlap := w.addRoom("overlap", bus.Retention{MaxMessages: 100})
	delayed := w.addQueue(bulk, "delayed", "work")
	silent := w.addQueue(bulk, "silent", "work")
	both := w.addQueue(overlap, "both", "mail.*", "*.eu")
	finished := w.addQueue(bulk, "finished", "work")
	publish(t, bulk, "work", numbered("job", 5)...)
	for _, name := range numbered("job", 5) {
		check(t, must(delayed.Next(timeout(t)))(t).NakWithDelay(timeout(t), time.Hour))
		must(silent.Next(timeout(t)))(t)
		take(t, finished, name)
	}
	publish(t, bulk, "other", slices.Repeat([]string{strings.Repeat("x", 500_000)}, 22)...)
	publish(t, overlap, "mail.eu", numbered("job", 100)...)
	cluster.WaitFor(t, time.Minute, "every node to take a sample", func() error {
		if waiting := w.Metric(cluster.Membership, "unibus_queue_waiting_jobs"); waiting != 300 {
			return fmt.Errorf("they count %v waiting jobs", waiting)
		}
		return nil
	})
	w.run(w.owner, 0, "", "room", "set", "bulk", "--max-messages", "2", "--yes")
	publish(t, overlap, "mail.eu", numbered("more", 40)...)
	want := map[*sdk.Queue]uint64{delayed: 5, silent: 5, both: 40, finished: 0}
	checkCounts := func() error {
		for queue, lost := range want {
			if info, err := queue.Info(timeout(t)); err != nil || info.LostJobs != lost {
				return fmt.Errorf("queue %s counts %d lost jobs, want %d: %w", queue.Name(), info.LostJobs, lost, err)
			}
		}
		return nil
	}
	cluster.WaitFor(t, time.Minute, "the lost jobs", checkCounts)
	cluster.Hold(t, 25*time.Second, "the counts of lost jobs", checkCounts)
}
