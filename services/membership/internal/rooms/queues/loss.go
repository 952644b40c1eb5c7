package queues

import (
	"context"
	"math"
	"strconv"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

// This file finds jobs that the retention of a room has removed. The server skips them silently, so two samples of the queue
// are compared.

// queueSample is the state of a queue and its room at one time.
type queueSample struct {
	created time.Time // of the consumer; zero: there is no sample

	firstSeq, lastSeq, messages uint64 // of the room's stream

	deliveries   uint64 // all deliveries so far, including repeated ones
	deliveredSeq uint64 // the newest job that a worker has received
	finishedSeq  uint64 // all jobs up to this one are finished; see finishedThrough
	waiting      uint64 // jobs that no worker has received yet
	inProgress   int
	redelivered  int
	hasWorkers   bool // a worker waits for a job

	oldestWaitingSeq uint64 // of the oldest job that no worker has received; 0: there is none

	status     bus.QueueStatus
	isUnserved bool // jobs wait, and no worker asks for them
}

// retainedJobs counts the stored messages that match a queue's filters, finished or not.
type retainedJobs struct {
	all, new uint64 // new ones have arrived since the earlier sample
}

// subtract returns a-b, or 0 if b is larger.
func subtract(a, b uint64) uint64 { return a - min(a, b) }

// hasRetentionPassed reports whether retention may have removed undelivered jobs between the samples before and now.
// That is the case if the stream has dropped the oldest job that was waiting at the earlier sample, or any message that
// arrived after that sample.
func hasRetentionPassed(before, now queueSample) bool {
	droppedOldestJob := before.oldestWaitingSeq > 0 && now.firstSeq > before.oldestWaitingSeq
	droppedNewMessage := now.firstSeq > before.lastSeq+1
	return droppedOldestJob || droppedNewMessage
}

// countLost estimates how many jobs the room's retention limits removed, between two samples of a queue, before any
// worker had received them. retained counts the queue's jobs that are stored now: all of them, and those that are new
// since the first sample. subtract never goes below 0.
//
// The estimate is the jobs that were removed, minus those of them that were delivered first. For example:
//  1. 100 jobs were waiting. Now 90 are stored, of which 30 are new. So 60 old ones are left, and 40 were removed.
//  2. Of the 90 stored jobs, 85 are waiting, so 5 were delivered. There were 15 deliveries, so 10 were of removed jobs.
//  3. That leaves 30 lost.
func countLost(before, after queueSample, retained retainedJobs) uint64 {
	// Step 1.
	removed := subtract(before.waiting, subtract(retained.all, retained.new))

	// Messages can also arrive and be removed between the samples, and we can't tell whether those were jobs of this
	// queue. Assume so in two cases: the room contains nothing but its jobs, or jobs are piling up with no worker to
	// take them.
	hasOnlyJobs := retained.all > 0 && retained.all >= after.messages
	isAbandoned := after.waiting > 0 && after.deliveries == before.deliveries && !after.hasWorkers
	if hasOnlyJobs || isAbandoned {
		removed += subtract(after.firstSeq, before.lastSeq+1)
	}

	// Steps 2 and 3.
	deliveredAndRetained := subtract(retained.all, after.waiting)
	newDeliveries := subtract(after.deliveries, before.deliveries)
	deliveredAndRemoved := subtract(newDeliveries, deliveredAndRetained)
	return subtract(removed, deliveredAndRemoved)
}

// refresh takes a new sample of a queue's state, and stores it in q.sample. By comparing it with the previous sample,
// it counts the jobs that the room's retention limits removed before they were finished, and adds them to q.lost.
func (s *Service) refresh(ctx context.Context, api serverAPI, q *queue) error {
	sample, info, err := s.takeSample(ctx, api, q)
	if err != nil {
		return err
	}

	room, _, _ := s.cfg.View.State().Room(q.room)
	finished := s.progress.finishedJobs(q.queueID, info)
	previous := q.sample // set to zero below if the two samples can't be compared

	// If the delivery count has fallen, or a waiting job was finished without any delivery, the queue was rewound or
	// purged.
	wasRewound := sample.deliveries < previous.deliveries
	wasPurged := finished.has(previous.oldestWaitingSeq) && sample.deliveries == previous.deliveries

	// Count the jobs that were removed before any worker got them. Only the last case does that. The others rule it out.
	switch {
	case previous.created.IsZero(): // this is the first sample
	case !previous.created.Equal(sample.created): // the queue was recreated under the same name, so forget everything about the old one
		q.search = missedJobSearch{}
		q.lost = 0
		q.countedAsLost = nil
		clear(q.outOfAttempts)
		previous = queueSample{}
	case room.Retention.Jobs: // a room of this kind removes only finished jobs, so none is lost
	case wasRewound, wasPurged:
		previous = queueSample{}
	case hasRetentionPassed(previous, sample): // retention may have removed undelivered jobs
		retained, err := countRetained(ctx, api, q.room, filtersOf(info.Config), previous, sample)
		if err != nil {
			return err
		}

		// Messages that somebody deleted on purpose (Hidden) aren't lost.
		deleted := room.Hidden.Between(previous.finishedSeq+1, sample.firstSeq-1, math.MaxInt)
		q.lost += subtract(countLost(previous, sample, retained), uint64(len(deleted)))
	}

	// Count the jobs that were removed while a worker had them.
	if !room.Retention.Jobs {
		// q.maybeRemoved has the jobs that the server has announced as removed. Add all jobs that workers have reported
		// on. countLostInProgress checks which of them are really gone.
		for seq := range s.progress.attemptsOf(q.queueID, info) {
			q.maybeRemoved[seq] = true
		}
		q.lost += q.countLostInProgress(previous, sample, finished, room.Hidden)
	}

	clear(q.maybeRemoved)
	q.sample = sample
	return nil
}

// takeSample reads the state of a queue and its stream. It also returns the consumer info on which the sample is based.
// The JetStream requests are ordered so that, in a busy queue, the count of lost jobs errs on the low side.
func (s *Service) takeSample(ctx context.Context, api serverAPI, q *queue) (queueSample, *jetstream.ConsumerInfo, error) {
	state, err := api.streamState(ctx, q.room)
	if err != nil {
		return queueSample{}, nil, err
	}
	info, err := s.fetchInfoAndConfirmReports(ctx, api, q.queueID)
	if err != nil {
		return queueSample{}, nil, err
	}

	sample := queueSample{
		created:      info.Created,
		firstSeq:     state.FirstSeq,
		lastSeq:      max(state.LastSeq, info.Delivered.Stream),
		messages:     state.Msgs,
		deliveries:   info.Delivered.Consumer,
		deliveredSeq: info.Delivered.Stream,
		finishedSeq:  finishedThrough(info),
		waiting:      info.NumPending,
		inProgress:   info.NumAckPending,
		redelivered:  info.NumRedelivered,
		hasWorkers:   info.NumWaiting > 0,
	}

	// Find the oldest waiting job. Read the end of the stream again first, so that sample.lastSeq covers all the jobs
	// that info counts as waiting.
	if sample.waiting > 0 {
		state, err := api.streamState(ctx, q.room)
		if err != nil {
			return queueSample{}, nil, err
		}
		sample.lastSeq = state.LastSeq
		oldest, err := api.nextJob(ctx, q.room, filtersOf(info.Config), info.Delivered.Stream+1)
		if err != nil {
			return queueSample{}, nil, err
		}
		if oldest != nil {
			sample.oldestWaitingSeq = oldest.Seq
		}
	}

	sample.status, err = s.statusOf(ctx, api, q.queueID, info)
	if err != nil {
		return queueSample{}, nil, err
	}
	hasNewDeliveries := sample.deliveries != q.sample.deliveries
	sample.isUnserved = isUnserved(sample.status, hasNewDeliveries)
	return sample, info, nil
}

// countRetained counts a queue's stored jobs: those that have arrived since the previous sample, and all of them.
func countRetained(ctx context.Context, api serverAPI, room bus.RoomID, filters []string, previous, sample queueSample) (retainedJobs, error) {
	arrived, err := api.countJobs(ctx, room, filters, previous.lastSeq+1)
	if err != nil {
		return retainedJobs{}, err
	}
	all, err := api.countJobs(ctx, room, filters, sample.firstSeq)
	if err != nil {
		return retainedJobs{}, err
	}
	return retainedJobs{all: all, new: arrived}, nil
}

// fetchInfoAndConfirmReports returns a queue's consumer info. It also uses the info to verify the workers' reports of
// finished jobs. A worker can name any sequence number, even of a future job, which the cleanup would then remove
// unprocessed. So a report counts only once the info shows that the job was delivered.
func (s *Service) fetchInfoAndConfirmReports(ctx context.Context, api serverAPI, id queueID) (*jetstream.ConsumerInfo, error) {
	// Collect the unverified reports before fetching the info. A report that arrived afterwards could be about a
	// delivery that the info doesn't show yet.
	unconfirmedFinished := s.progress.claims(id)
	info, err := api.consumerInfo(ctx, id)
	if err == nil {
		s.progress.updateFromInfo(id, unconfirmedFinished, info, s.cfg.Now())
	}
	return info, err
}

// isUnserved reports whether jobs wait in a queue on which nobody works.
func isUnserved(q bus.QueueStatus, hasDelivered bool) bool {
	hasWorkers := hasDelivered || q.Running > 0 || q.IdleWorkers > 0
	return q.Waiting > 0 && !hasWorkers && !q.Paused
}

// countLostInProgress returns how many jobs the room's retention limits removed, between two samples, while a worker
// had them. Jobs in finished, or deleted on purpose, aren't lost. It adds the lost jobs to q.countedAsLost, so that
// each is counted once.
//
// It makes two estimates. The second covers the same jobs as the first, so the result is the larger one and not the
// sum.
func (q *queue) countLostInProgress(before, after queueSample, finished seqSet, deleted bus.Sequences) (lost uint64) {
	accountedFor := finished.union(q.countedAsLost)

	// First estimate: go through the individual jobs that the server's advisories or the workers' reports have
	// mentioned. Such a job is lost if it was delivered and is no longer stored.
	for seq := range q.maybeRemoved {
		isDeliveredAndGone := seq <= after.deliveredSeq && seq < after.firstSeq
		if isDeliveredAndGone && !deleted.Has(seq) && !accountedFor.has(seq) {
			q.countedAsLost.add(seq, seq)
			lost++
		}
	}

	// Second estimate, for when the server removes a whole block of messages and sends no advisories. It applies once
	// the stream starts beyond all the jobs that were in progress at the earlier sample. If there were 5, and 2 of them
	// were finished, deleted or already counted, then 3 are lost.
	if before.inProgress > 0 && after.firstSeq > before.deliveredSeq {
		notLost := accountedFor.within(before.finishedSeq+1, before.deliveredSeq).count()
		notLost += uint64(len(deleted.Between(before.finishedSeq+1, before.deliveredSeq, math.MaxInt)))
		// Cap the server's count at the number of delivered, unfinished sequences. The server counts a job as in
		// progress slightly before it includes the job in deliveredSeq.
		inProgress := min(uint64(before.inProgress), subtract(before.deliveredSeq, before.finishedSeq))
		lost = max(lost, subtract(inProgress, notLost))
		q.countedAsLost.add(1, before.deliveredSeq) // we don't know which jobs those were, so mark the whole range as counted
	}

	q.countedAsLost = q.countedAsLost.newest(maxBacklog) // limit the memory use
	return lost
}

// recordLoss adds q.lost, the number of jobs that retention removed unfinished, to the queue's metadata, where members
// see it. It also logs the loss and counts it in the metrics. After a failure it keeps q.lost for the next call.
func (s *Service) recordLoss(ctx context.Context, api serverAPI, q *queue) {
	if q.lost == 0 {
		return
	}

	if err := s.addLossToMetadata(ctx, api, q); err != nil {
		s.cfg.Log.Warn("lost jobs are not recorded in their queue yet", "room", q.room, "queue", q.name, "jobs", q.lost, "err", err)
		return
	}

	s.cfg.Log.Error("retention has removed unfinished jobs", "room", q.room, "queue", q.name, "jobs", q.lost,
		"next", bus.Command("unibusctl room show %s", q.room))
	s.metrics.lost.Add(float64(q.lost))
	q.lost = 0
}

// addLossToMetadata adds q.lost to the count in the queue's metadata, and notes the time.
func (s *Service) addLossToMetadata(ctx context.Context, api serverAPI, q *queue) error {
	info, err := api.consumerInfo(ctx, q.queueID)
	if err != nil {
		return err
	}

	config := info.Config
	if config.Metadata == nil {
		config.Metadata = map[string]string{}
	}
	earlier, _ := strconv.ParseUint(config.Metadata[protocol.QueueLostJobsKey], 10, 63) // absent at first
	config.Metadata[protocol.QueueLostJobsKey] = strconv.FormatUint(earlier+q.lost, 10)
	config.Metadata[protocol.QueueLostAtKey] = s.cfg.Now().UTC().Format(time.RFC3339)
	return api.update(ctx, q.queueID, config)
}
