package power

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// snapshotDisks takes snapshots of running nodes, all of the same instant.
func (m *machines) snapshotDisks(nodes ...int) map[int]cluster.DiskSnapshot {
	m.t.Helper()
	snapshots := map[int]cluster.DiskSnapshot{}
	for _, i := range nodes {
		m.freeze(i)
	}
	for _, i := range nodes {
		snapshots[i] = m.disks[i].Snapshot(m.t)
	}
	for _, i := range nodes {
		m.thaw(i)
	}
	return snapshots
}

// revertDisks turns nodes off, and returns their disks to snapshots.
func (m *machines) revertDisks(snapshots map[int]cluster.DiskSnapshot) {
	m.t.Helper()
	m.kill(slices.Collect(maps.Keys(snapshots))...)
	for i, s := range snapshots {
		m.disks[i].Revert(m.t, s)
	}
}

// One node returns to an old snapshot of its disk. Nothing is lost, no revoked user returns, and no job is skipped. Each node
// has its turn, so that in the end only reverted nodes lead. What a node lacks is sometimes still in the logs of the other
// nodes, and sometimes not.
func TestOldSnapshotOfOneNode(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	w := newWorld(t, cluster.Options{Long: true}, 1, bus.DuplicateWindow)
	for n, cause := range []snapshotCause{noSnapshot, byRestart, bySize} {
		node := n + 1
		_, finish := w.startLoad(usualPause)
		w.runFor(3 * time.Second)
		old := w.snapshotDisks(node)
		wasRevoked := w.access.lastRevoked.Load()
		w.runFor(5 * time.Second)
		w.waitFor(time.Minute, "a revoke that the snapshot lacks", func() error {
			if w.access.lastRevoked.Load() == wasRevoked {
				return errors.New("there is none")
			}
			return nil
		})
		finish()
		w.causeSnapshots(cause)
		w.revertDisks(old)
		w.bootAndServe(node)
		w.verify()
	}
	w.work(3 * time.Second)
	w.verify()
	w.finish(10)
}

// All machines return to old snapshots. The cluster serves without an operator, with all that it had then. Programs that kept
// running go on, and so do cursors. The rest is lost as docs/operate/backup-errors.md says: revoked users are back, deleted messages
// too, and finished jobs run again.
func TestOldSnapshotsOfAllNodes(t *testing.T) {
	tier.Long(t, tier.Disk)
	t.Parallel()
	w := newQuietWorld(t, cluster.Options{Long: true}, 1)
	mallory, room := w.AddUser("mallory"), w.addRoom("ops", durable(bus.Retention{Jobs: true}))
	queue := w.addQueue(room, "work")
	publish := func(texts ...string) {
		for _, text := range texts {
			must(room.Publish(w.timeout(), "job", []byte(text)))(t)
		}
	}
	var subscriber, consumer, worker inbox
	t.Cleanup(must(room.Subscribe(w.timeout(), sdk.SubscribeOptions{From: sdk.FromStart()}, subscriber.add))(t).Unsubscribe)
	w.consume("ops", func(_ uint64, m jetstream.Msg) {
		consumer.add(sdk.Message{Data: m.Data()})
		_ = m.Ack()
	})

	publish("kept")
	old := w.snapshotDisks(w.Nodes()...)
	var working sync.WaitGroup
	t.Cleanup(working.Wait)
	working.Go(func() {
		err := queue.Consume(t.Context(), sdk.ConsumeOptions{}, func(job *sdk.Job) {
			worker.add(job.Message)
			_ = job.Ack(t.Context())
		})
		if err != nil {
			t.Errorf("the worker has ended: %v", err)
		}
	})
	publish("lost1", "lost2", "lost3")
	for _, in := range []*inbox{&subscriber, &consumer, &worker} {
		w.waitReceived(in, "kept", "lost1", "lost2", "lost3")
	}
	cursor := subscriber.newest()
	revoke := func(ctx context.Context) error { return errorOf(w.api.RevokeUser(ctx, "mallory", false)) }
	w.mustConfirm(revoke)
	w.mustConfirm(func(ctx context.Context) error { return errorOf(w.api.DeleteMessage(ctx, "ops", 1)) })
	w.mustConfirm(func(ctx context.Context) error { return requireDrained(ctx, queue) })
	worker.clear()

	w.revertDisks(old)
	w.bootAndServe(w.Nodes()...)
	publish("new1", "new2") // with sequences that the readers have passed
	var resumed inbox
	from := sdk.SubscribeOptions{From: sdk.FromCursor(cursor.Next, cursor.Time)}
	t.Cleanup(must(w.OpenRoom(t, w.Admin, "ops").Subscribe(w.timeout(), from, resumed.add))(t).Unsubscribe)
	for _, in := range []*inbox{&subscriber, &consumer, &resumed} {
		w.waitReceived(in, "new1", "new2")
	}
	w.waitReceived(&worker, "kept", "new1", "new2")
	history := must(readHistory(w.timeout(), room))(t)
	if got := fmt.Sprintf("%s %s %s, %d", history[1].Data, history[2].Data, history[3].Data, len(history)); got != "kept new1 new2, 3" {
		t.Errorf("the room has %s", got)
	}
	w.WantLoginResult(team.LoginAccepted, mallory)
	w.mustConfirm(revoke)
	w.WantLoginResult(team.LoginDenied, mallory)
	w.verify()
	w.finish(0)
}

// inbox collects what a reader receives.
type inbox struct {
	mu       sync.Mutex
	messages []sdk.Message
}

func (in *inbox) add(m sdk.Message) {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.messages = append(in.messages, m)
}

func (in *inbox) clear() {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.messages = nil
}

func (in *inbox) newest() sdk.Message {
	in.mu.Lock()
	defer in.mu.Unlock()
	return in.messages[len(in.messages)-1]
}

func (w *world) waitReceived(in *inbox, texts ...string) {
	w.t.Helper()
	w.waitFor(time.Minute, fmt.Sprint("a reader to receive ", texts), func() error {
		in.mu.Lock()
		defer in.mu.Unlock()
		for _, text := range texts {
			if !slices.ContainsFunc(in.messages, func(m sdk.Message) bool { return string(m.Data) == text }) {
				return fmt.Errorf("%s is not among its %d messages", text, len(in.messages))
			}
		}
		return nil
	})
}
