package queues

import (
	"context"
	"slices"
	"sync"
	"testing"
	"time"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
	"unibus.internal/test/fault"
	"unibus.internal/test/tier"
)

// A queue's leader shows a job as finished before it has replicated the acknowledgement. Ack must not take that for a
// confirmation, because the next leader would deliver the job again.
func TestAckWithoutQuorumIsNotConfirmed(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	checkResultNeedsQuorum(t, (*sdk.Job).Ack)
}

func TestTermWithoutQuorumIsNotConfirmed(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	checkResultNeedsQuorum(t, func(job *sdk.Job, ctx context.Context) error { return job.Term(ctx, "not an image") })
}

// nats-server responds to a Nak without asking the other nodes.
func TestNakWithoutQuorumIsNotConfirmed(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{Long: true})
	room := w.addRoom("jobs", jobRoom)
	queue := w.addQueue(room, "work")
	publish(t, room, "work", "one", "two")
	delayed, handedBack := must(queue.Next(timeout(t)))(t), holdJob(t, queue)

	restoreQuorum := w.takeQuorumFromQueue(t)
	attempt, cancel := context.WithTimeout(t.Context(), 12*time.Second)
	defer cancel()
	var naks sync.WaitGroup // together, because the leader steps down after a few seconds
	for _, nak := range []func() error{
		func() error { return handedBack.Nak(attempt) }, func() error { return delayed.NakWithDelay(attempt, time.Hour) },
	} {
		naks.Go(func() {
			if nak() == nil {
				t.Error("a Nak that only the leader has was confirmed")
			}
		})
	}
	naks.Wait()

	restoreQuorum()
	cluster.WaitFor(t, 2*time.Minute, "a confirmed Nak", func() error { return delayed.NakWithDelay(t.Context(), time.Hour) })
}

// takeQuorumFromQueue cuts one follower of the queue work in the room jobs off, and stops the other. The cluster itself
// keeps its quorum. restore starts the stopped node.
func (w *world) takeQuorumFromQueue(t *testing.T) (restore func()) {
	group := must(w.roomsAccount().Consumer(timeout(t), "ROOM_jobs", "jobs~shared-work"))(t).CachedInfo().Cluster
	followers := slices.DeleteFunc(w.Nodes(), func(i int) bool { return w.Node(i) == group.Leader })
	fault.CutOffGroup(t, w.World, group.RaftGroup, followers[0])
	w.Term(followers[1])
	return func() { w.StartNode(followers[1]) }
}

// checkResultNeedsQuorum checks that finish fails while the job's queue has no quorum, and succeeds once it has one again.
func checkResultNeedsQuorum(t *testing.T, finish func(*sdk.Job, context.Context) error) {
	w := newWorld(t, cluster.Options{Long: true})
	room := w.addRoom("jobs", jobRoom)
	queue := must(room.CreateQueue(timeout(t), sdk.QueueConfig{Name: "work", AckWait: time.Minute}))(t)
	publish(t, room, "work", "one")
	job := holdJob(t, queue)

	restoreQuorum := w.takeQuorumFromQueue(t)
	attempt, cancel := context.WithTimeout(t.Context(), 12*time.Second)
	defer cancel()
	if err := finish(job, attempt); err == nil {
		t.Error("a result that only the leader has was confirmed")
	}

	restoreQuorum()
	cluster.WaitFor(t, 2*time.Minute, "a confirmed result", func() error { return finish(job, t.Context()) })
	waitForQueue(t, queue, "no jobs", isDrained)
}

// A worker sends its Term until the servers respond, so they must respond even if the job is gone.
func TestTermOfARemovedJobIsConfirmed(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{})
	room := w.addRoom("jobs", bus.Retention{MaxMessages: 1})

	// With a short ack wait, the progress reports are so frequent that the worker doesn't ask whether it still owns the job.
	queue := w.addConfiguredQueue(room, sdk.QueueConfig{Name: "work", Topics: []string{"work"}, AckWait: 2 * time.Second})
	publish(t, room, "work", "one")
	job := holdJob(t, queue)

	publish(t, room, "other", "this displaces the job")
	waitForQueue(t, queue, "no jobs", isDrained)

	// If a progress report was late, the worker asks after all, finds the job gone, and reports a conflict.
	if err := job.Term(t.Context(), "not an image"); err != nil && bus.CodeOf(err) != bus.Conflict {
		t.Error(err)
	}
}

// holdJob takes the queue's next job, and keeps its handler running until the test ends.
func holdJob(t *testing.T, queue *sdk.Queue) *sdk.Job {
	t.Helper()
	ctx := t.Context()
	jobs := make(chan *sdk.Job, 1)
	var worker sync.WaitGroup
	t.Cleanup(worker.Wait)
	worker.Go(func() {
		if err := queue.Consume(ctx, sdk.ConsumeOptions{}, func(job *sdk.Job) { jobs <- job; <-ctx.Done() }); err != nil {
			t.Errorf("the worker has ended: %v", err)
		}
	})

	select {
	case job := <-jobs:
		return job
	case <-time.After(cluster.Patience):
		t.Fatal("the job has not arrived")
		return nil
	}
}
