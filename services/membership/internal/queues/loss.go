package queues

import (
	"context"
	"math"
	"strconv"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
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

// countLost estimates how many jobs retention removed between two samples before any worker had received them. retained
// counts the queue's jobs that are still stored: all of them, and the new ones that arrived between the samples.
func countLost(before, now queueSample, retained retainedJobs) uint64 {
	// The jobs that were waiting before, minus the earlier jobs that are still stored.
	removedWaiting := subtract(before.waiting, subtract(retained.all, retained.new))

	// In a room with a message limit, some messages may both arrive and be removed between the samples. Count those as
	// jobs if the room contains nothing but jobs, or if the queue has a backlog and no workers.
	hasOnlyJobs := retained.all > 0 && retained.all >= now.messages
	isAbandoned := now.waiting > 0 && now.deliveries == before.deliveries && !now.hasWorkers
	if hasOnlyJobs || isAbandoned {
		removedWaiting += subtract(now.firstSeq, before.lastSeq+1)
	}

	// Removed jobs that a worker received in the meantime aren't lost.
	deliveredAndRetained := subtract(retained.all, now.waiting)
	newDeliveries := subtract(now.deliveries, before.deliveries)
	deliveredAndRemoved := subtract(newDeliveries, deliveredAndRetained)
	return subtract(removedWaiting, deliveredAndRemoved)
}

// refresh takes a new sample of a queue's state, and adds to q.lost the unfinished jobs that the room's retention
// limits have removed since the previous sample. Its JetStream requests are not atomic. They are ordered so that, for a
// busy queue, any error is an undercount.
func (s *Service) refresh(ctx context.Context, api serverAPI, q *queue) error {
	state, err := api.streamState(ctx, q.room)
	if err != nil {
		return err
	}
	info, err := s.observe(ctx, api, q.queueID)
	if err != nil {
		return err
	}

	filters := filtersOf(info.Config)
	sample := queueSample{
		created: info.Created, firstSeq: state.FirstSeq, lastSeq: max(state.LastSeq, info.Delivered.Stream), messages: state.Msgs,
		deliveries: info.Delivered.Consumer, deliveredSeq: info.Delivered.Stream, finishedSeq: finishedThrough(info), waiting: info.NumPending,
		inProgress: info.NumAckPending, redelivered: info.NumRedelivered, hasWorkers: info.NumWaiting > 0,
	}

	// Find the oldest waiting job.
	if sample.waiting > 0 {
		if state, err = api.streamState(ctx, q.room); err != nil {
			return err
		}
		sample.lastSeq = state.LastSeq
		oldest, err := api.nextJob(ctx, q.room, filters, info.Delivered.Stream+1)
		if err != nil {
			return err
		}
		if oldest != nil {
			sample.oldestWaitingSeq = oldest.Seq
		}
	}

	if sample.status, err = s.statusOf(ctx, api, q.queueID, info); err != nil {
		return err
	}
	sample.isUnserved = isUnserved(sample.status, sample.deliveries != q.sample.deliveries)

	// Compare with the previous sample. Clearing before means that the two can't be compared.
	room, _, _ := s.cfg.View.State().Room(q.room)
	finished := s.progress.finishedJobs(q.queueID, info)
	before := q.sample
	switch {
	case before.created.IsZero(): // this is the first sample
	case !before.created.Equal(sample.created): // the queue was recreated under the same name
		q.search = missedJobSearch{}
		q.lost = 0
		q.counted = nil
		clear(q.exhausted)
		before = queueSample{}
	case room.Retention.Jobs: // a room of this kind removes only finished jobs, so none is lost
	// If the delivery count has fallen, or a waiting job was finished without any delivery, the queue was rewound or
	// purged.
	case sample.deliveries < before.deliveries, finished.has(before.oldestWaitingSeq) && sample.deliveries == before.deliveries:
		before = queueSample{}
	case hasRetentionPassed(before, sample): // retention may have removed undelivered jobs
		// Count the stored jobs: those that have arrived since the previous sample, and all of them.
		var retained retainedJobs
		if retained.new, err = api.countJobs(ctx, q.room, filters, before.lastSeq+1); err == nil {
			retained.all, err = api.countJobs(ctx, q.room, filters, sample.firstSeq)
		}
		if err != nil {
			return err
		}
		deleted := room.Hidden.Between(before.finishedSeq+1, sample.firstSeq-1, math.MaxInt) // Hidden lists the messages that were deleted on purpose, which aren't lost
		q.lost += subtract(countLost(before, sample, retained), uint64(len(deleted)))
	}

	if s.cfg.View.Level() < stream.Level9 { // nodes before level 9 do not report which jobs their workers finish
		before = queueSample{}
	}

	// Also count the jobs that were removed while a worker had them.
	if !room.Retention.Jobs {
		// Add the jobs that workers have reported on as candidates. countLostInProgress checks which of them are gone.
		for seq := range s.progress.attemptsOf(q.queueID, info) {
			q.removed[seq] = true
		}
		q.lost += q.countLostInProgress(before, sample, finished, room.Hidden)
	}

	clear(q.removed)
	q.sample = sample
	return nil
}

// observe fetches and returns a queue's consumer info. It also uses the info to confirm which of the jobs that workers
// reported as finished were really delivered.
func (s *Service) observe(ctx context.Context, api serverAPI, id queueID) (*jetstream.ConsumerInfo, error) {
	// Take the workers' reports first, so that the info is at least as new as they are.
	claims := s.progress.claims(id)
	info, err := api.consumerInfo(ctx, id)
	if err == nil {
		s.progress.observe(id, claims, info, s.cfg.Now())
	}
	return info, err
}

// isUnserved reports whether jobs wait in a queue on which nobody works.
func isUnserved(q bus.QueueStatus, hasDelivered bool) bool {
	hasWorkers := hasDelivered || q.Running > 0 || q.IdleWorkers > 0
	return q.Waiting > 0 && !hasWorkers && !q.Paused
}

// countLostInProgress returns how many jobs retention removed between two samples after they were delivered but before
// they were finished. finished and deleted hold the jobs that aren't lost. It records the lost jobs in q.counted, so
// that each is counted once.
func (q *queue) countLostInProgress(before, now queueSample, finished seqSet, deleted bus.Sequences) (lost uint64) {
	accountedFor := finished.union(q.counted)

	// Count the jobs that are known individually (q.removed), from the server's advisories or the workers' reports.
	// Such a job is lost if it was delivered and is no longer stored.
	for seq := range q.removed {
		if seq < now.firstSeq && seq <= now.deliveredSeq && !deleted.Has(seq) && !accountedFor.has(seq) {
			q.counted.add(seq, seq)
			lost++
		}
	}

	// The server sends no advisory if it removes a whole block. But once retention has passed all the jobs that were in
	// progress at the earlier sample, every one of them is lost unless it was finished, deleted or already counted.
	if before.inProgress > 0 && now.firstSeq > before.deliveredSeq {
		notLost := accountedFor.within(before.finishedSeq+1, before.deliveredSeq).count()
		notLost += uint64(len(deleted.Between(before.finishedSeq+1, before.deliveredSeq, math.MaxInt)))
		// Cap the server's count at the number of delivered, unfinished sequences. The server counts a job as in
		// progress slightly before it includes the job in deliveredSeq.
		inProgress := min(uint64(before.inProgress), subtract(before.deliveredSeq, before.finishedSeq))
		lost = max(lost, subtract(inProgress, notLost))
		q.counted.add(1, before.deliveredSeq)
	}

	q.counted = q.counted.newest(maxBacklog) // limit the memory use
	return lost
}

// recordLoss adds q.lost, the number of jobs that retention removed unfinished, to the queue's metadata, where members
// see it. It also logs the loss and counts it in the metrics. After a failure it keeps q.lost for the next call.
func (s *Service) recordLoss(ctx context.Context, api serverAPI, q *queue) {
	if q.lost == 0 {
		return
	}

	info, err := api.consumerInfo(ctx, q.queueID)
	if err == nil {
		config := info.Config
		if config.Metadata == nil {
			config.Metadata = map[string]string{}
		}
		earlier, _ := strconv.ParseUint(config.Metadata[bus.QueueLostJobsKey], 10, 63) // absent at first
		config.Metadata[bus.QueueLostJobsKey] = strconv.FormatUint(earlier+q.lost, 10)
		config.Metadata[bus.QueueLostAtKey] = s.cfg.Now().UTC().Format(time.RFC3339)
		err = api.update(ctx, q.queueID, config)
	}
	if err != nil {
		s.cfg.Log.Warn("lost jobs are not recorded in their queue yet", "room", q.room, "queue", q.name, "jobs", q.lost, "err", err)
		return
	}

	s.cfg.Log.Error("retention has removed unfinished jobs", "room", q.room, "queue", q.name, "jobs", q.lost,
		"next", bus.Command("unibusctl room show %s", q.room))
	s.metrics.lost.Add(float64(q.lost))
	q.lost = 0
}
