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

// endDelays ends the delay of each named job, so that it runs now. It leaves a running job alone, which would
// otherwise run twice at once.
func (r *repair) endDelays(ctx context.Context, api serverAPI, info *jetstream.ConsumerInfo) error {
	wanted := slices.DeleteFunc(slices.Clone(r.selection.Jobs), func(job uint64) bool {
		return slices.Contains(r.result.Done, job) || slices.Contains(r.result.Undelayed, job)
	})
	states := r.classify(r.id, info).known
	for _, seq := range slices.Sorted(maps.Keys(states)) {
		if len(wanted) == 0 {
			break
		}
		if states[seq] != bus.JobDelayed || seq < slices.Min(wanted) { // a retry keeps its job's number, but is stored after the job
			continue
		}
		m, err := api.message(ctx, r.id.room, messageQuery{Seq: seq})
		if err != nil {
			return err
		}
		if m == nil {
			continue
		}
		job := originOf(r.id.room, m.decode()).seq
		if !slices.Contains(wanted, job) {
			continue
		}
		if err := r.guard.do(func() error { return api.handBack(ctx, r.id, info, seq) }); err != nil {
			return err
		}
		r.report(r.id, jobReport{Seq: seq, Kind: reportHandedBack})
		r.result.Undelayed = append(r.result.Undelayed, job)
		wanted = slices.DeleteFunc(wanted, func(other uint64) bool { return other == job })
	}
	return nil
}

// handBack sends a nak without a delay for an unfinished job. The subject must name a delivery, and the server accepts any
// above the consumer's ack floor, so it names the newest.
func (a serverAPI) handBack(ctx context.Context, id queueID, info *jetstream.ConsumerInfo, seq uint64) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	subject := fmt.Sprintf("acked.%s.%s.1.%d.%d.0.0", id.stream(), id.consumer(), seq, info.Delivered.Consumer)
	_, err := a.nc.RequestWithContext(ctx, subject, []byte("-NAK"))
	return err
}
