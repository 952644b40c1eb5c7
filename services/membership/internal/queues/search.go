package queues

import (
	"context"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus/stream"
)

// This file finds jobs that have reached the delivery limit while no node received the advisory. The server reports
// only how many there are, in its count of redelivered messages. So the search acknowledges past jobs again, newest
// first. That changes nothing for a finished job, but lowers the count for a missed one. The count is exact only while
// no worker has a job, so the search runs only in an idle queue, and pauses it.

const (
	// searchPause is the longest that a queue is paused at a time while searching for failed jobs whose advisory was
	// missed.
	searchPause = 5 * time.Second
	// pausePollInterval is how often awaitInfo requests the info of a queue.
	pausePollInterval = 20 * time.Millisecond
	// searchWindow is the number of stream sequences that the search for failed jobs examines per batch.
	searchWindow = 32
	// maxInfoAttempts lets probeJob outlast an election, which takes up to 9 s.
	maxInfoAttempts = 5
)

// missedJobSearch tracks one queue's search for jobs that reached the delivery limit without any node receiving the
// advisory. Sequences up to floor, and those in (next, top], have been searched.
type missedJobSearch struct {
	floor, next, top uint64
	nextFloor        uint64 // becomes the floor when a second sample has no redelivered job either
	isSuspected      bool   // the previous sweep has seen unexplained jobs too
}

// searchMissed looks for jobs in q that reached the delivery limit without this node receiving the advisory, and stores
// their dead letters. Such jobs show only in the consumer's count of redelivered messages. It runs only while no worker
// has a job, pauses the queue meanwhile, and resumes where the previous call stopped.
func (s *Service) searchMissed(ctx context.Context, api serverAPI, q *queue) {
	if q.sample.redelivered == 0 { // no job was missed
		// The finished jobs needn't ever be searched, so raise the floor, below which the search doesn't look. Do that
		// one sample late, through nextFloor, because a new leader reports zero until it has loaded the consumer's
		// state.
		q.search = missedJobSearch{floor: q.search.nextFloor, nextFloor: q.sample.finishedSeq}
		return
	}

	if q.sample.inProgress > 0 || len(q.exhausted) > 0 { // a worker has a job, or a dead letter is still to be stored
		return
	}
	if q.search.next <= q.search.floor && q.search.top == q.sample.finishedSeq { // nothing is left to search
		return
	}
	if !q.search.isSuspected { // wait one sweep, because the advisory may still be on its way
		q.search.isSuspected = true
		return
	}

	info, err := api.consumerInfo(ctx, q.queueID)
	if err != nil || info.NumAckPending > 0 || info.NumRedelivered == 0 {
		return
	}
	if !info.Paused {
		if err = api.pause(ctx, q.queueID, s.cfg.Now().Add(searchPause)); err == nil {
			defer endSearchPause(ctx, api, q.queueID)
		}
	}

	if err == nil {
		err = s.probeJobs(ctx, api, q)
	}
	if err != nil && ctx.Err() == nil {
		s.cfg.Log.Warn("the search for failed jobs is interrupted", "room", q.room, "queue", q.name, "err", err)
	}
}

// endSearchPause resumes a queue, unless an owner has paused it meanwhile. After an error the pause expires by itself.
func endSearchPause(ctx context.Context, api serverAPI, id queueID) {
	if info, err := api.consumerInfo(ctx, id); err == nil && !isPausedByOwner(info) {
		_ = api.pause(ctx, id, time.Time{})
	}
}

// probeJobs tests the jobs of a paused queue, newest first, to find those that have reached the delivery limit
// unnoticed. The consumer's count of redelivered messages says how many are left. It stops when it has found them all,
// when the pause is about to end, when a worker has a job, or when a dead letter is still to be stored (q.exhausted).
func (s *Service) probeJobs(ctx context.Context, api serverAPI, q *queue) error {
	deadline := s.cfg.Now().Add(searchPause - time.Second)
	info, err := awaitInfo(ctx, api, q.queueID, func(info *jetstream.ConsumerInfo) bool { return info.Paused })
	if err != nil {
		return err
	}

	canProbe := func() bool {
		return info.Paused && info.NumAckPending == 0 && info.NumRedelivered > 0 && len(q.exhausted) == 0 && s.cfg.Now().Before(deadline)
	}

	// The search resumes across calls. Sequences up to floor, and those above next up to top, have been searched.
	search := &q.search

	// If the last round has reached the floor or the stream's first message, start a new one for the jobs delivered
	// since.
	if search.next <= max(search.floor, subtract(q.sample.firstSeq, 1)) {
		search.floor = max(search.floor, search.top, subtract(q.sample.firstSeq, 1))
		search.next = info.Delivered.Stream
		search.top = info.Delivered.Stream
	}

	// Work backwards, one window of sequence numbers at a time.
	for search.next > search.floor && canProbe() {
		low := max(search.floor, subtract(search.next, searchWindow))
		jobs, err := listJobs(ctx, api, q.queueID, info, low+1, search.next)
		if err != nil {
			return err
		}
		for _, seq := range slices.Backward(jobs) {
			if !canProbe() {
				return nil
			}
			if info, err = s.probeJob(ctx, api, q, seq, info); err != nil {
				return err
			}
			search.next = seq - 1
		}
		search.next = low
	}
	return nil
}

// probeJob tests whether the job at seq has reached the delivery limit unnoticed, and stores its dead letter if so. It
// acknowledges the job, which changes nothing for a finished job, but lowers the consumer's count of redelivered
// messages for a failed one. before and after are the consumer's info around that acknowledgement.
func (s *Service) probeJob(
	ctx context.Context, api serverAPI, q *queue, seq uint64, before *jetstream.ConsumerInfo,
) (after *jetstream.ConsumerInfo, err error) {
	// The acknowledgement may take effect although its response is lost, so only the count decides.
	ackErr := api.ackJob(ctx, q.queueID, seq)

	// Retry for long enough to outlast a leader election.
	for range maxInfoAttempts {
		after, err = api.consumerInfo(ctx, q.queueID)
		if err == nil && after.Cluster.Leader != before.Cluster.Leader && stream.Pause(ctx, retryInterval) == nil {
			after, err = api.consumerInfo(ctx, q.queueID) // the first count of a new leader may be zero
		}
		if err == nil || isGone(err) || stream.Pause(ctx, requestTimeout) != nil {
			break
		}
	}
	if err != nil {
		return nil, err
	}

	if after.NumRedelivered >= before.NumRedelivered {
		return after, ackErr
	}

	s.cfg.Log.Info("found a failed job whose advisory was missed", "room", q.room, "queue", q.name, "seq", seq)
	q.exhausted[seq] = s.cfg.Now() // the jobs at the delivery limit that still need a dead letter
	s.finishExhausted(ctx, api, q)
	return after, nil
}

// listJobs returns the sorted sequences of a queue's stored jobs from firstSeq to lastSeq, inclusive. info is the
// queue's consumer, whose subject filters select the jobs.
func listJobs(ctx context.Context, api serverAPI, id queueID, info *jetstream.ConsumerInfo, firstSeq, lastSeq uint64) (seqs []uint64, err error) {
	for _, filter := range filtersOf(info.Config) {
		for next := firstSeq; next <= lastSeq; {
			job, err := api.getMessageWithRecheck(ctx, id.room, messageQuery{Seq: next, Next: filter})
			if err != nil {
				return nil, err
			}
			if job == nil || job.Seq > lastSeq {
				break
			}
			seqs = append(seqs, job.Seq)
			next = job.Seq + 1
		}
	}
	slices.Sort(seqs)
	return seqs, nil
}
