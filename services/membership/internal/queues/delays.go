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

// cancelDelays makes each selected job that is waiting out a nak delay run now, and adds it to r.result.Undelayed. It
// leaves a running job alone, which would otherwise run twice at once.
func (r *deadLetterRequest) cancelDelays(ctx context.Context, api serverAPI, info *jetstream.ConsumerInfo) error {
	remaining := slices.DeleteFunc(slices.Clone(r.selection.Jobs), func(job uint64) bool {
		return slices.Contains(r.result.Done, job) || slices.Contains(r.result.Undelayed, job)
	})

	states := r.classify(r.id, info).reported
	for _, seq := range slices.Sorted(maps.Keys(states)) {
		if len(remaining) == 0 {
			break
		}
		if states[seq] != bus.JobDelayed || seq < slices.Min(remaining) { // a retry keeps its job's number, but is stored after the job
			continue
		}

		m, err := api.getMessage(ctx, r.id.room, messageQuery{Seq: seq})
		if err != nil {
			return err
		}
		if m == nil {
			continue
		}
		job := originOf(r.id.room, m.decode()).seq
		if !slices.Contains(remaining, job) {
			continue
		}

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

	// The ack subject must name a delivery. The server accepts any above the consumer's ack floor, so use the newest.
	subject := fmt.Sprintf("acked.%s.%s.1.%d.%d.0.0", id.stream(), id.consumer(), seq, info.Delivered.Consumer)
	_, err := a.nc.RequestWithContext(ctx, subject, []byte("-NAK"))
	return err
}
