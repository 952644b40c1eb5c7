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

// checkResultNeedsQuorum checks that finish fails while the job's queue has no quorum, and succeeds once it has one again.
func checkResultNeedsQuorum(t *testing.T, finish func(*sdk.Job, context.Context) error) {
	w := newWorld(t, cluster.Options{Long: true})
	room := w.addRoom("jobs", bus.Retention{})
	queue := must(room.CreateQueue(timeout(t), sdk.QueueConfig{Name: "work", AckWait: time.Minute}))(t)
	consumer := must(w.roomsAccount().Consumer(timeout(t), "ROOM_jobs", "jobs~shared-work"))(t)

	publish(t, room, "work", "one")
	job := holdJob(t, queue)

	// Cut one of the queue's followers off, and stop the other. The cluster itself keeps its quorum.
	group := consumer.CachedInfo().Cluster
	followers := slices.DeleteFunc(w.Nodes(), func(i int) bool { return w.Node(i) == group.Leader })
	heal := fault.CutOffGroup(t, w.World, group.RaftGroup, followers[0])
	follower := followers[1]
	w.Term(follower)
	attempt, cancel := context.WithTimeout(t.Context(), 12*time.Second)
	defer cancel()
	if err := finish(job, attempt); err == nil {
		t.Error("a result that only the leader has was confirmed")
	}

	w.StartNode(follower)
	cluster.WaitFor(t, 2*time.Minute, "a confirmed result", func() error { return finish(job, t.Context()) })
	heal()
	waitForQueue(t, queue, "no jobs", isDrained)
}

// A worker sends its Term until the servers respond, so they must respond even if the job is gone.
func TestTermOfARemovedJobIsConfirmed(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{})
	room := w.addRoom("jobs", bus.Retention{MaxMessages: 1})

	// With a short ack wait, the progress reports are so frequent that the worker doesn't ask whether it still owns the job.
	queue := must(room.CreateQueue(timeout(t), sdk.QueueConfig{Name: "work", Topics: []string{"work"}, AckWait: 2 * time.Second}))(t)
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
