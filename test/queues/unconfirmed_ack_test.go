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

	// Take a job, and keep its handler running.
	publish(t, room, "work", "one")
	jobs := make(chan *sdk.Job, 1)
	ctx, stopWorker := context.WithCancel(t.Context())
	var worker sync.WaitGroup
	defer worker.Wait()
	defer stopWorker()
	worker.Go(func() {
		if err := queue.Consume(ctx, sdk.ConsumeOptions{}, func(job *sdk.Job) { jobs <- job; <-ctx.Done() }); err != nil {
			t.Errorf("the worker has ended: %v", err)
		}
	})
	var job *sdk.Job
	select {
	case job = <-jobs:
	case <-time.After(cluster.Patience):
		t.Fatal("the job has not arrived")
	}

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
