package queues

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
)

// This file makes delayed jobs due before their time.

// cancelDelays makes the selected jobs run now if they are waiting because a worker has sent a nak with a delay. It
// adds them to r.result.Undelayed. It leaves a running job alone, which would otherwise run twice at once.
//
// A job is identified by the sequence number of its original message. A retry is a new message, so job 7 may now be
// waiting as message 52.
func (r *deadLetterRequest) cancelDelays(ctx context.Context, api serverAPI, info *jetstream.ConsumerInfo) error {
	// Leave out the jobs that this request has already retried or released from their delay.
	jobsLeft := slices.DeleteFunc(slices.Clone(r.selection.Jobs), func(job uint64) bool {
		return slices.Contains(r.result.Done, job) || slices.Contains(r.result.Undelayed, job)
	})

	// Go through the messages that workers have reported as delayed, and read each to see which job it is.
	states := r.classify(r.id, info).reported
	for _, seq := range slices.Sorted(maps.Keys(states)) {
		if len(jobsLeft) == 0 {
			break
		}

		// A job's messages never have a lower sequence than the job's number, so those below all selected jobs needn't
		// be read.
		if states[seq] != bus.JobDelayed || seq < slices.Min(jobsLeft) {
			continue
		}

		m, err := api.getMessage(ctx, r.id.room, messageQuery{Seq: seq})
		if err != nil {
			return err
		}
		if m == nil {
			continue // the message is gone
		}
		job := originOf(r.id.room, m.decode()).jobSeq // the job's number, whether m is the original or a retry
		if !slices.Contains(jobsLeft, job) {
			continue
		}

		// A nak without a delay has the job redelivered at once. r.guard.run checks the caller's permission again just
		// before.
		if err := r.guard.run(func() error { return api.nakWithoutDelay(ctx, r.id, info, seq) }); err != nil {
			return err
		}
		r.report(r.id, jobReport{Seq: seq, Kind: reportHandedBack})
		r.result.Undelayed = append(r.result.Undelayed, job)
		jobsLeft = slices.DeleteFunc(jobsLeft, func(other uint64) bool { return other == job })
	}
	return nil
}

// nakWithoutDelay sends a nak without a delay for an unfinished job, so that it is redelivered at once.
func (a serverAPI) nakWithoutDelay(ctx context.Context, id queueID, info *jetstream.ConsumerInfo, seq uint64) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	// The server maps "acked." to "$JS.ACK.". The remaining tokens are those of any ack subject: stream, consumer,
	// delivery count, stream sequence, consumer sequence, timestamp and pending count. The server accepts any consumer
	// sequence above the consumer's ack floor, so use the newest.
	subject := fmt.Sprintf("acked.%s.%s.1.%d.%d.0.0", id.stream(), id.consumer(), seq, info.Delivered.Consumer)
	_, err := a.nc.RequestWithContext(ctx, subject, []byte("-NAK"))
	return err
}
