package power

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// nats-server syncs each message of a stream with one replica, but not the directory of a new block. ext4 stores the directory entry
// with the file, so a power cut loses nothing there.
func TestOneReplicaKeepsNewBlock(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	w := newAccountWorld(t, cluster.Options{}, 1)
	w.beginNewBlocks()
	w.cutPower(w.Nodes()...)
	w.bootAndServe(w.Nodes()...)
	w.verify()
	w.verifyAccounts()
}

// POSIX does not promise that, so this test removes the new block after the power cut, as another file system might. The confirmed
// messages of that block are lost, and no others. The stream takes writes, and gives their sequence numbers to new messages. Its
// consumers skip none of those, but a mirror does. A work queue whose only block it was begins again at 1, and its node warns of that.
func TestOneReplicaLosesNewBlock(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	w := newAccountWorld(t, cluster.Options{}, 1)
	remaining := w.beginNewBlocks()
	orders := w.activities["shop/ORDERS"].(*appQueue)
	mirror := w.newMirror(orders.appStream, jetstream.StreamConfig{Name: "COPY", Replicas: 3})
	w.mustConfirm(mirror.verify)
	mirrored := maps.Clone(orders.stored)
	w.waitChecked() // meanwhile the consumers store their positions, which will be beyond the ends of the streams
	for _, i := range w.Nodes() {
		check(t, run("sync", "--file-system", w.StoreDir(i))) // a node warns only if its notes on the new stream have reached the disk
	}
	w.cutPower(w.Nodes()...)
	for q := range remaining {
		check(t, os.Remove(w.newestBlock(q.appStream)))
	}
	w.boot(w.Nodes()...)
	w.waitNodesServe()

	for q, want := range remaining {
		var info *jetstream.StreamInfo
		w.mustCall(func(ctx context.Context) (err error) {
			info, err = q.handle.Info(ctx)
			return err
		})
		if info.State.LastSeq != want {
			t.Fatalf("%s had reached %d, and is back at %d, want %d", q.name(), q.last, info.State.LastSeq, want)
		}
		q.goBackTo(want)
		check(t, q.addJobs(w.timeout(), w.random, 10))
		if q.last != want+10 {
			t.Errorf("ten new messages of %s end at %d, want %d", q.name(), q.last, want+10)
		}
		check(t, q.verify(w.timeout()))
	}
	maps.Copy(orders.stored, mirrored) // the lost messages in place of the new ones with their numbers
	w.mustConfirm(mirror.verify)
	w.waitFor(time.Minute, "a warning", func() error {
		if err := w.findWarning(); !strings.Contains(fmt.Sprint(err), "shop/JOBS had its only replica here, and has come back empty") {
			return errors.Join(errors.New("there is none of shop/JOBS"), err)
		}
		return nil
	})
	if w.halts+w.endsMarked > 0 {
		t.Error("a node has halted its server")
	}
}

// beginNewBlocks creates streams with one replica, each of which has just begun a block and stored some messages there. It returns
// each with the last sequence number in its other blocks.
func (w *world) beginNewBlocks() map[*appQueue]uint64 {
	t, ctx := w.t, w.timeout()
	t.Helper()
	orders := w.newQueue(shop, jetstream.StreamConfig{Name: "ORDERS", MaxBytes: smallStream}, "prompt")
	waiting := w.newQueue(shop, jetstream.StreamConfig{Name: "WAITING", MaxBytes: smallStream}, "late")
	jobs := w.newQueue(shop, jetstream.StreamConfig{Name: "JOBS", Retention: jetstream.WorkQueuePolicy}, "worker")
	w.addPrograms(orders, waiting, jobs)
	check(t, errors.Join(jobs.addJobs(ctx, w.random, 2), jobs.drain(ctx))) // the server then deletes its block, and begins another
	remaining := map[*appQueue]uint64{jobs: 0}
	for _, q := range []*appQueue{orders, waiting} {
		for first := w.newestBlock(q.appStream); w.newestBlock(q.appStream) == first; {
			remaining[q] = q.last
			check(t, q.addJobs(ctx, w.random, 1))
		}
	}
	check(t, errors.Join(orders.addJobs(ctx, w.random, 4), waiting.addJobs(ctx, w.random, 4), jobs.addJobs(ctx, w.random, 4)))
	check(t, errors.Join(orders.drain(ctx), jobs.take(ctx, jobs.workers[0])))
	return remaining
}

// newestBlock returns the path of the last block of a stream with one replica.
func (w *world) newestBlock(s *appStream) string {
	w.t.Helper()
	paths := slices.Concat(w.blockFiles(1, s), w.blockFiles(2, s), w.blockFiles(3, s))
	if len(paths) == 0 {
		w.t.Fatalf("%s has no block", s.name())
	}
	return paths[len(paths)-1]
}

// goBackTo forgets all that was confirmed after a message.
func (q *appQueue) goBackTo(last uint64) {
	for seq := q.last; seq > last; seq-- {
		delete(q.stored, seq)
		delete(q.removed, seq)
		for _, worker := range q.workers {
			delete(worker.waiting, seq)
			delete(worker.acked, seq)
		}
	}
	q.last = last
}

// A consumer with one replica confirms an acknowledgement first, and stores it up to a tenth of a second later. So after a power cut
// it delivers the last acknowledged messages again. In a stream with three replicas it goes back further, as far as the stream's last
// Raft snapshot: the starting server moves it to the end of the stream before it replays the log. It never skips a message. A
// consumer with three replicas repeats nothing.
func TestOneReplicaRepeatsAcknowledged(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	w := newAccountWorld(t, cluster.Options{}, 1)
	single := w.newQueue(shop, jetstream.StreamConfig{Name: "SINGLE"}, "reader")
	mixed := w.newQueue(shop, jetstream.StreamConfig{Name: "MIXED", Replicas: 3})
	w.addWorker(mixed, jetstream.ConsumerConfig{Durable: "reader", Replicas: 1})
	triple := w.newQueue(shop, jetstream.StreamConfig{Name: "TRIPLE", Replicas: 3}, "reader")
	all := []*appQueue{single, mixed, triple}
	w.addPrograms(single, mixed, triple)
	finishJobs := func(ctx context.Context, q *appQueue, random *rand.Rand) error {
		return errors.Join(q.addJobs(ctx, random, 5), q.drain(ctx))
	}

	for range 6 { // the server may be quicker than the power cut
		forEach(w, all, finishJobs)
		w.causeSnapshots(byRestart)
		inSnapshot := mixed.last
		forEach(w, all, finishJobs)
		settled := map[*appQueue]uint64{single: single.last, mixed: mixed.last}
		forEach(w, all, func(ctx context.Context, q *appQueue, random *rand.Rand) error { return q.addJobs(ctx, random, 3) })
		w.runFor(time.Second)
		forEach(w, all, func(ctx context.Context, q *appQueue, _ *rand.Rand) error {
			return errors.Join(q.take(ctx, q.workers[0]), q.take(ctx, q.workers[0]))
		})
		w.cutPower(w.Nodes()...)
		single.repeats, mixed.repeats = nil, nil
		w.bootAndServe(w.Nodes()...)
		w.verify()
		t.Logf("again came %v of %s, and %v of %s", single.repeats, single.name(), mixed.repeats, mixed.name())
		if hasUpTo(single.repeats, settled[single]) || hasUpTo(mixed.repeats, inSnapshot) {
			t.Fatalf("a consumer has gone back too far: want nothing up to %d and %d", settled[single], inSnapshot)
		}
		if len(single.repeats) > 0 && hasUpTo(mixed.repeats, settled[mixed]) {
			return
		}
	}
	t.Error("the consumers no longer repeat these messages: correct the manual")
}

func hasUpTo(seqs []uint64, limit uint64) bool { return len(seqs) > 0 && slices.Min(seqs) <= limit }
