package queues

import (
	"context"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/tick"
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
	searchedThrough, next, roundStart uint64
	searchedThroughNext               uint64 // becomes the floor when a second sample has no redelivered job either
	isSuspected                       bool   // the previous sweep has seen unexplained jobs too
}

// searchMissed looks for jobs that ran out of delivery attempts without this node getting the server's advisory, and
// stores their dead letters. The only trace of such a job is that the consumer's count of redelivered messages stays
// above 0 while no job is in progress. The search pauses the queue, and tests the jobs one by one.
//
// A search can take several calls. It runs backwards from q.search.roundStart, is now at q.search.next, and ends at
// q.search.searchedThrough.
func (s *Service) searchMissed(ctx context.Context, api serverAPI, q *queue) {
	if q.sample.redelivered == 0 { // no job was missed
		// So the jobs that are finished now never need searching. But a new leader reports 0 until it has loaded the
		// consumer's state. So only note the position for now, and accept the one that the previous sample noted.
		q.search = missedJobSearch{searchedThrough: q.search.searchedThroughNext, searchedThroughNext: q.sample.finishedSeq}
		return
	}

	if q.sample.inProgress > 0 || len(q.outOfAttempts) > 0 { // a worker has a job, or a dead letter is still to be stored
		return
	}

	// The last search has ended, and no job has finished since it began, so there is nothing new to test.
	if q.search.next <= q.search.searchedThrough && q.search.roundStart == q.sample.finishedSeq {
		return
	}
	if !q.search.isSuspected { // wait one sweep, because the advisory may still be on its way
		q.search.isSuspected = true
		return
	}

	// Check again with fresh info.
	info, err := api.consumerInfo(ctx, q.queueID)
	if err != nil || info.NumAckPending > 0 || info.NumRedelivered == 0 {
		return
	}

	err = s.probeWhilePaused(ctx, api, q, info)
	if err != nil && ctx.Err() == nil {
		s.cfg.Log.Warn("the search for failed jobs is interrupted", "room", q.room, "queue", q.name, "err", err)
	}
}

// probeWhilePaused pauses the queue while it tests the jobs. If info shows a pause already, it leaves that in place.
func (s *Service) probeWhilePaused(ctx context.Context, api serverAPI, q *queue, info *jetstream.ConsumerInfo) error {
	if !info.Paused {
		if err := api.pause(ctx, q.queueID, s.cfg.Now().Add(searchPause)); err != nil {
			return err
		}
		defer endSearchPause(ctx, api, q.queueID)
	}
	return s.probeJobs(ctx, api, q)
}

// endSearchPause resumes a queue, unless an owner has paused it meanwhile. After an error the pause expires by itself.
func endSearchPause(ctx context.Context, api serverAPI, id queueID) {
	if info, err := api.consumerInfo(ctx, id); err == nil && !isPausedByOwner(info) {
		_ = api.pause(ctx, id, time.Time{})
	}
}

// probeJobs tests the jobs of a paused queue one by one, newest first, to find those that ran out of delivery attempts
// unnoticed. The consumer's count of redelivered messages says how many are still to be found.
//
// A round of the search can take several calls, and q.search keeps its place. For example, with searchedThrough 100,
// next 150 and roundStart 200, the jobs up to 100 and from 151 to 200 are done. The next to test is 150.
func (s *Service) probeJobs(ctx context.Context, api serverAPI, q *queue) error {
	deadline := s.cfg.Now().Add(searchPause - time.Second)
	info, err := awaitInfo(ctx, api, q.queueID, func(info *jetstream.ConsumerInfo) bool { return info.Paused })
	if err != nil {
		return err
	}

	// canProbe always sees the latest info, which the loop below replaces after each test.
	canProbe := func() bool {
		return info.Paused &&
			info.NumAckPending == 0 && // no worker has a job
			info.NumRedelivered > 0 && // there is still one to find
			len(q.outOfAttempts) == 0 && // the dead letter of the last one found has been stored
			s.cfg.Now().Before(deadline) // the pause isn't about to end
	}

	search := &q.search

	// If the round has reached the bottom, then everything up to its start is done, as is everything that has left the
	// stream. Begin a new round at the newest delivered job.
	if search.next <= max(search.searchedThrough, subtract(q.sample.firstSeq, 1)) {
		search.searchedThrough = max(search.searchedThrough, search.roundStart, subtract(q.sample.firstSeq, 1))
		search.next = info.Delivered.Stream
		search.roundStart = info.Delivered.Stream
	}

	streamInfo, err := api.streamInfo(ctx, q.room)
	if err != nil {
		return err
	}
	skipped := stream.Skipped(streamInfo.Config)

	// Work backwards, one window of sequence numbers at a time.
	for search.next > search.searchedThrough && canProbe() {
		low := max(search.searchedThrough, skipped.StepBack(search.next, searchWindow))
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

// probeJob tests whether the job at seq ran out of delivery attempts unnoticed, and stores its dead letter if so.
//
// The test is to acknowledge the job. The server has forgotten a finished job, so nothing changes. But it still counts
// a failed job as redelivered, and the acknowledgement lowers that count. before and after are the consumer's info from
// before and after the acknowledgement.
func (s *Service) probeJob(
	ctx context.Context, api serverAPI, q *queue, seq uint64, before *jetstream.ConsumerInfo,
) (after *jetstream.ConsumerInfo, err error) {
	// The acknowledgement may take effect although its response is lost, so only the count decides.
	ackErr := api.ackJob(ctx, q.queueID, seq)

	after, err = rereadInfo(ctx, api, q.queueID, before.Cluster.Leader)
	if err != nil {
		return nil, err
	}

	if after.NumRedelivered >= before.NumRedelivered {
		return after, ackErr // the count hasn't fallen, so this is not a failed job
	}

	s.cfg.Log.Info("found a failed job whose advisory was missed", "room", q.room, "queue", q.name, "seq", seq)

	// Add the job to those that need a dead letter, and store that now.
	q.outOfAttempts[seq] = s.cfg.Now()
	s.finishExhausted(ctx, api, q)
	return after, nil
}

// rereadInfo returns a queue's consumer info, with enough attempts to outlast a leader election. formerLeader is the
// leader that gave the previous info.
func rereadInfo(ctx context.Context, api serverAPI, id queueID, formerLeader string) (info *jetstream.ConsumerInfo, err error) {
	for range maxInfoAttempts {
		info, err = api.consumerInfo(ctx, id)

		// A new leader's first count may be a false 0, so wait a moment and ask again.
		if err == nil && info.Cluster.Leader != formerLeader {
			if canceled := tick.Pause(ctx, retryInterval); canceled != nil {
				break
			}
			info, err = api.consumerInfo(ctx, id)
		}
		if err == nil || isGone(err) {
			return info, err
		}

		if canceled := tick.Pause(ctx, requestTimeout); canceled != nil {
			break
		}
	}
	return info, err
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
