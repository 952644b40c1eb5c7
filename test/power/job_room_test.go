package power

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"unibus.internal/bus"
	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
)

// jobRoom publishes so much in a small job room that its cleanup never rests. Its first job is never finished. A bad job is
// terminated, and its dead letter stays until verify retries it.
type jobRoom struct {
	*messages
	queue *sdk.Queue
	done  sync.Map // the jobs that have succeeded
}

func (w *world) newJobRoom() *jobRoom {
	t := w.t
	t.Helper()
	j := &jobRoom{messages: w.newMessages("job-room", durable(bus.Retention{Jobs: true, MaxBytes: 2 << 20}))}
	j.queue = w.addQueue(j.room, "work")
	w.mustConfirm(func(ctx context.Context) error { return errorOf(j.room.Publish(ctx, "job", []byte("stuck"))) })
	var worker sync.WaitGroup
	t.Cleanup(worker.Wait)
	worker.Go(func() {
		err := j.queue.Consume(t.Context(), sdk.ConsumeOptions{Concurrency: 2}, func(job *sdk.Job) {
			switch {
			case string(job.Data) == "stuck":
				_ = job.NakWithDelay(t.Context(), time.Hour) // after an error it is redelivered
			case isBad(job.Data) && !job.IsRetry:
				_ = job.Term(t.Context(), "bad")
			default:
				j.done.Store(job.Seq, true)
				_ = job.Ack(t.Context())
			}
		})
		if err != nil {
			t.Errorf("the worker of the job room has ended: %v", err)
		}
	})
	return j
}

func (j *jobRoom) step(ctx context.Context, random *rand.Rand) error {
	err := j.publish(ctx, "job", randomBytes(random, 8000))
	if bus.CodeOf(err) == bus.Conflict { // full of dead letters
		return nil
	}
	return err
}

// verify wants every confirmed job done, at once or by a retry, and the stuck one stored.
func (j *jobRoom) verify(ctx context.Context) error {
	return cluster.Poll(ctx, func(ctx context.Context) error {
		if _, err := j.api.RetryDeadLetters(ctx, j.room.ID(), "work", bus.DeadLetterSelection{All: true}); err != nil {
			return err
		}
		for seq := range j.stored {
			if _, isDone := j.done.Load(seq); !isDone {
				return fmt.Errorf("job %d of the job room is not done", seq)
			}
		}
		first, err := j.room.History(ctx, sdk.MessageQuery{Limit: 1})
		if err == nil && (len(first) == 0 || string(first[0].Data) != "stuck") {
			return errors.New("the job room has dropped its unfinished job")
		}
		return err
	})
}
