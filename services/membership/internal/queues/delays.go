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

// cancelDelays makes each selected job that is waiting out a nak delay run now, and adds its number to
// r.result.Undelayed. It leaves a running job alone, which would otherwise run twice at once.
func (r *deadLetterRequest) cancelDelays(ctx context.Context, api serverAPI, info *jetstream.ConsumerInfo) error {
	// Leave out the jobs that this request has already retried or released from their delay.
	remaining := slices.DeleteFunc(slices.Clone(r.selection.Jobs), func(job uint64) bool {
		return slices.Contains(r.result.Done, job) || slices.Contains(r.result.Undelayed, job)
	})

	// Go through the messages that workers have reported as delayed. A job's number is the sequence number of its
	// original message. A retry is stored later, so a message below the lowest remaining number can't belong to a
	// selected job.
	states := r.classify(r.id, info).reported
	for _, seq := range slices.Sorted(maps.Keys(states)) {
		if len(remaining) == 0 {
			break
		}
		if states[seq] != bus.JobDelayed || seq < slices.Min(remaining) {
			continue
		}

		m, err := api.getMessage(ctx, r.id.room, messageQuery{Seq: seq})
		if err != nil {
			return err
		}
		if m == nil {
			continue // the message is gone
		}
		job := originOf(r.id.room, m.decode()).seq // the job's number, whether m is the original or a retry
		if !slices.Contains(remaining, job) {
			continue
		}

		// The guard checks the caller's permission again just before the nak.
		if err := r.guard.run(func() error { return api.handBack(ctx, r.id, info, seq) }); err != nil {
			return err
		}
		r.report(r.id, jobReport{Seq: seq, Kind: reportHandedBack})
		r.result.Undelayed = append(r.result.Undelayed, job)
		remaining = slices.DeleteFunc(remaining, func(other uint64) bool { return other == job })
	}
	return nil
}

// handBack sends a nak without a delay for an unfinished job, so that it is redelivered at once.
func (a serverAPI) handBack(ctx context.Context, id queueID, info *jetstream.ConsumerInfo, seq uint64) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	// The server maps "acked." to "$JS.ACK.". The remaining tokens are those of any ack subject: stream, consumer,
	// delivery count, stream sequence, consumer sequence, timestamp and pending count. The server accepts any consumer
	// sequence above the consumer's ack floor, so use the newest.
	subject := fmt.Sprintf("acked.%s.%s.1.%d.%d.0.0", id.stream(), id.consumer(), seq, info.Delivered.Consumer)
	_, err := a.nc.RequestWithContext(ctx, subject, []byte("-NAK"))
	return err
}
