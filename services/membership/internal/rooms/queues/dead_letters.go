package queues

import (
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/bus/wire/wildcard"
	"unibus.internal/internal/tick"
	"unibus.internal/services/membership/internal/rooms/recorder"
)

const (
	reasonMaxDeliveries = "max deliveries"
	reasonTerminated    = "terminated"
	// maxReasonBytes limits the length of the reason that a worker gives for terminating a job.
	maxReasonBytes = 200
	// terminationTimeout is how long the service keeps trying to store the dead letter for a job that a worker has
	// terminated. A leader election takes up to 9 s.
	terminationTimeout = 15 * time.Second
	retryInterval      = 250 * time.Millisecond
	// overdueAfter is how long the primary node has to store a dead letter before the other nodes do it.
	overdueAfter = time.Second
	// maxTerminationsPerRoom limits one room's terminated jobs that are waiting for a dead letter, so that a single
	// room cannot fill the shared backlog.
	maxTerminationsPerRoom = 1024
)

// jobFailure says why a job has failed permanently.
type jobFailure struct {
	seq        uint64
	deliveries uint64
	reason     string
}

// termination is a worker's +TERM ack, held back until the job's dead letter has been stored.
type termination struct {
	queueID
	jobFailure
	forward func()
}

// Terminate stores the dead letter of a job that a writer has terminated, and then calls forward, which passes the +TERM on
// to the server. It does not block. If forward is never called, the job is redelivered after its ack wait. consumer is the
// name that clients use.
func (s *Service) Terminate(room bus.RoomID, consumer string, seq, deliveries uint64, reason string, forward func()) {
	id := queueID{room, strings.TrimPrefix(consumer, protocol.SharedConsumerPrefix)}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.terminating[room] == maxTerminationsPerRoom { // too many are waiting for this room, so the job will be redelivered
		return
	}
	select {
	case s.terminations <- termination{id, jobFailure{seq, deliveries, terminationReason(reason)}, forward}:
		s.terminating[room]++
	default: // the backlog is full, so the job will be redelivered
	}
}

// terminationReason returns the value of protocol.DeadLetterReasonHeader for the reason that a worker gave. The text is
// truncated, and reduced to printable ASCII.
func terminationReason(text string) string {
	text = strings.Map(func(c rune) rune {
		if c < ' ' || c > '~' {
			return '?'
		}
		return c
	}, strings.TrimSpace(text))
	if text == "" {
		return reasonTerminated
	}
	return reasonTerminated + ": " + strings.TrimSpace(text[:min(len(text), maxReasonBytes)])
}

// runTerminations stores the dead letters of jobs that workers have terminated, one at a time, until ctx is canceled.
func (s *Service) runTerminations(ctx context.Context, api serverAPI) {
	for {
		select {
		case <-ctx.Done():
			return
		case t := <-s.terminations:
			s.retryTermination(ctx, api, t)

			// Update the room's count of unfinished terminations, which Terminate limits.
			s.mu.Lock()
			s.terminating[t.room]--
			if s.terminating[t.room] == 0 {
				delete(s.terminating, t.room)
			}
			s.mu.Unlock()
		}
	}
}

// retryTermination stores the dead letter of a terminated job, retrying for up to terminationTimeout. If it gives up,
// the +TERM isn't forwarded, so the job is redelivered.
func (s *Service) retryTermination(ctx context.Context, api serverAPI, t termination) {
	ctx, cancel := context.WithTimeout(ctx, terminationTimeout)
	defer cancel()

	for {
		err := s.terminate(ctx, api, t)
		if err == nil || isGone(err) { // isGone: the queue or its stream was deleted
			return
		}
		// Don't retry if the room is full (bus.Conflict), because that would tie up goroutines that other rooms need.
		if bus.CodeOf(err) == bus.Conflict || tick.Pause(ctx, retryInterval) != nil {
			s.cfg.Log.Warn("a terminated job has no dead letter, and will be redelivered", "room", t.room, "queue", t.name, "seq", t.seq,
				"err", err)
			return
		}
	}
}

// terminate handles a worker's +TERM, which says that a job has failed for good. It stores a dead letter, the record of
// the failure, and only then forwards the +TERM to the server.
//
// The worker supplies the job's sequence number, so terminate first checks that this job is really in progress.
// Otherwise a worker could have any message in the room republished as a dead letter under the system's identity.
func (s *Service) terminate(ctx context.Context, api serverAPI, t termination) error {
	info, err := api.consumerInfo(ctx, t.queueID)
	if err != nil {
		return err
	}

	if s.progress.isReportedFinished(t.queueID, info, t.seq) { // another worker has finished it, or this +TERM is a repetition
		t.forward()
		return nil
	}

	// According to the server, the job isn't in progress: it is over, or was never delivered. Store nothing.
	//
	// "Over" includes a job that ran out of delivery attempts and is still waiting for its dead letter. A +TERM would
	// erase the server's last trace of that job, and it would never get one. So forward the +TERM only if the dead letter
	// exists, or the job has left the stream.
	if t.seq <= finishedThrough(info) || t.seq > info.Delivered.Stream {
		isSettled, err := isJobSettled(ctx, api, t.queueID, info, t.seq)
		if isSettled {
			t.forward()
		}
		return err
	}

	// The job is in progress. isRemoved means that the room's retention limits have deleted it meanwhile, so it gets no
	// dead letter.
	isRemoved, err := s.storeDeadLetter(ctx, api, t.queueID, filtersOf(info.Config), t.jobFailure)
	if err != nil {
		return err
	}
	if !isRemoved { // a removed job must count as lost, not as finished
		s.report(t.queueID, jobReport{Seq: t.seq, Kind: reportFinished})
	}
	t.forward()
	return nil
}

// isJobSettled reports whether the job at seq has a dead letter, or was delivered and has left the stream since.
func isJobSettled(ctx context.Context, api serverAPI, id queueID, info *jetstream.ConsumerInfo, seq uint64) (bool, error) {
	isStored, err := hasDeadLetter(ctx, api, id, seq)
	if err != nil || isStored {
		return isStored, err
	}

	// The server rejects a lookup of message 0, and retrying that would delay the terminations of other rooms.
	wasDelivered := seq > 0 && seq <= info.Delivered.Stream
	if !wasDelivered {
		return false, nil
	}
	return isJobRemoved(ctx, api, id, seq)
}

// finishExhausted stores the dead letters of q's jobs that have reached the delivery limit, and then acknowledges those
// jobs. It stops at the first error, and leaves the rest to the next periodic sweep.
func (s *Service) finishExhausted(ctx context.Context, api serverAPI, q *queue) {
	if len(q.outOfAttempts) == 0 {
		return
	}

	err := s.storeAndAckExhausted(ctx, api, q)
	if err != nil && ctx.Err() == nil {
		s.cfg.Log.Warn("dead letters are not stored yet", "room", q.room, "queue", q.name, "jobs", len(q.outOfAttempts), "err", err)
	}
}

// storeAndAckExhausted works through q.outOfAttempts, oldest first, and removes each job that it has dealt with.
func (s *Service) storeAndAckExhausted(ctx context.Context, api serverAPI, q *queue) error {
	info, err := api.consumerInfo(ctx, q.queueID)
	if err != nil {
		return err
	}

	for _, seq := range slices.Sorted(maps.Keys(q.outOfAttempts)) {
		isRemoved, err := s.storeExhausted(ctx, api, q.queueID, info, seq)
		if isRemoved { // the job is no longer in the stream, so it may count as lost
			q.maybeRemoved[seq] = true
		}
		if err != nil {
			return err
		}
		if err := api.ackJob(ctx, q.queueID, seq); err != nil {
			return err
		}
		delete(q.outOfAttempts, seq)
	}
	return nil
}

// storeOverdue is a safety net for dead letters, the records of jobs that ran out of delivery attempts. Every node gets
// the server's advisory about such a job, but only the primary node stores the dead letter. If the primary is
// restarting, it can miss the advisory, and finds the job only once the queue is idle. So every node checks after
// overdueAfter, and stores the dead letter if it is missing.
//
// It returns true if there are jobs left to check, in q.awaitingFallback.
//
// Unlike the primary, it does not acknowledge the jobs. The primary finds missed jobs by acknowledging one job at a
// time and watching the queue's count of redeliveries. An ack from here could lower that count, and get the wrong job
// blamed.
func (s *Service) storeOverdue(ctx context.Context, api serverAPI) (again bool) {
	_, hasLease := s.cfg.View.Lease()
	now := s.cfg.Now()

	// Limit the time spent here, because it blocks the handling of advisories and the periodic sweep of the queues.
	hasTime := func() bool { return s.cfg.Now().Sub(now) < overdueAfter }

	for _, q := range s.queues {
		due, expired := q.overdueJobs(now) // expired counts the jobs that this node has given up checking
		if expired > 0 {
			s.cfg.Log.Warn("dead letters are left to the primary node", "room", q.room, "queue", q.name, "jobs", expired)
		}

		if len(due) > 0 && hasLease && hasTime() {
			s.storeMissingLetters(ctx, api, q, due, hasTime)
		}

		again = again || len(q.awaitingFallback) > 0
	}
	return again
}

// storeMissingLetters makes sure that each of the due jobs has its dead letter, while hasTime allows. It stops at the
// first error, and leaves the remaining jobs in q.awaitingFallback for the next attempt.
func (s *Service) storeMissingLetters(ctx context.Context, api serverAPI, q *queue, due []uint64, hasTime func() bool) {
	info, err := api.consumerInfo(ctx, q.queueID)
	if err != nil {
		return
	}

	for _, seq := range due {
		if !hasTime() {
			return
		}

		// A job that ran out of attempts counts as redelivered until it is acknowledged. If the count is 0, all such
		// jobs have been dealt with, by the primary or by a worker.
		if info.NumRedelivered > 0 {
			if _, err := s.storeExhausted(ctx, api, q.queueID, info, seq); err != nil {
				return
			}
		}
		delete(q.awaitingFallback, seq)
	}
}

// overdueJobs returns, in ascending order, the jobs in q.unchecked whose max-deliveries advisory is at least
// overdueAfter old. It removes the jobs that are finished from q.unchecked. It also removes those whose advisory is
// older than standbyRetention, and returns their number as expired.
func (q *queue) overdueJobs(now time.Time) (due []uint64, expired int) {
	for seq := range q.awaitingFallback {
		switch advisedAt, isExhausted := q.outOfAttempts[seq]; {
		case !isExhausted:
			delete(q.awaitingFallback, seq)
		case now.Sub(advisedAt) > standbyRetention:
			delete(q.awaitingFallback, seq)
			expired++
		case now.Sub(advisedAt) >= overdueAfter:
			due = append(due, seq)
		}
	}
	slices.Sort(due)
	return due, expired
}

// storeExhausted stores the dead letter for a job that has reached the delivery limit, and reports the job as finished.
// isRemoved means that the job is no longer in the room's stream, so it gets no dead letter.
func (s *Service) storeExhausted(
	ctx context.Context, api serverAPI, id queueID, info *jetstream.ConsumerInfo, seq uint64,
) (isRemoved bool, err error) {
	// Skip a job that a worker has reported as finished. A partitioned leader misses acks, and then gives up on such
	// jobs.
	if s.progress.isReportedFinished(id, info, seq) {
		return false, nil
	}
	// Pass a filter that matches everything. The server has named this job, so it counts even if the queue's filters
	// have changed since its first delivery.
	isRemoved, err = s.storeDeadLetter(ctx, api, id, []string{">"}, jobFailure{seq, uint64(max(info.Config.MaxDeliver, 0)), reasonMaxDeliveries})
	if err == nil && !isRemoved {
		s.report(id, jobReport{Seq: seq, Kind: reportFinished})
	}
	return isRemoved, err
}

func hasDeadLetter(ctx context.Context, api serverAPI, id queueID, seq uint64) (bool, error) {
	m, err := api.getMessage(ctx, id.room, messageQuery{Last: systemSubject(id.room, deadLetterTopic(id.name, seq))})
	return m != nil, err
}

// isJobRemoved reports whether a delivered job is no longer in the room's stream, so that no dead letter can be made.
func isJobRemoved(ctx context.Context, api serverAPI, id queueID, seq uint64) (bool, error) {
	job, err := api.getMessageWithRecheck(ctx, id.room, messageQuery{Seq: seq})
	return err == nil && job == nil, err
}

// storeDeadLetter publishes the dead letter for a failed job, unless one already exists or none is needed. isRemoved
// reports that the job is no longer in the room's stream, so no dead letter can be made.
func (s *Service) storeDeadLetter(ctx context.Context, api serverAPI, id queueID, filters []string, f jobFailure) (isRemoved bool, err error) {
	if stored, err := hasDeadLetter(ctx, api, id, f.seq); err != nil || stored {
		return false, err
	}

	job, err := api.getMessageWithRecheck(ctx, id.room, messageQuery{Seq: f.seq})
	if err != nil {
		return false, err
	}
	if job == nil {
		return true, nil
	}

	// A job needs no dead letter if it doesn't match filters, was deleted, or is itself a dead letter.
	if room, _, _ := s.cfg.View.State().Room(id.room); !needsDeadLetter(room, filters, job) {
		return false, nil
	}

	// Try smaller versions of the dead letter while the room rejects it as invalid.
	var result protocol.Recorded
	for _, letter := range deadLetterVersions(id.name, job, f) {
		result = s.cfg.Publish(ctx, id.room, letter)
		if result.Code != bus.Invalid {
			break
		}
	}
	if result.Seq == 0 {
		return false, bus.E(result.Code, "%s", result.Detail)
	}
	if !result.Duplicate {
		s.metrics.deadLetters.Inc()
	}
	return false, nil
}

// needsDeadLetter reports whether a failed message should get a dead letter. It must match the queue's filters. A
// deleted message gets none, because it must not reappear as a copy. A dead letter gets none either, or two queues
// could pass a job back and forth forever.
func needsDeadLetter(room bus.Room, filters []string, job *storedMessage) bool {
	isJob := matchesAny(filters, job.Subject)
	isDeadLetter := wildcard.Overlaps(systemSubject(room.ID, bus.DeadLetterTopics("*")), job.Subject)
	return isJob && !isDeadLetter && !room.Hidden.Has(job.Seq)
}

// deadLetterVersions returns the candidate dead letters for a job, to be tried in order. The first is a full copy. The
// others omit the headers, and then also the payload, in case the copy exceeds the limits for a message.
func deadLetterVersions(queue string, job *storedMessage, f jobFailure) []recorder.Message {
	room, _, _, _ := bus.ParseRoomSubject(job.Subject) // the recorder has stored it
	m := job.decode()
	original := originOf(room, m)
	deadLetterHeaders := nats.Header{
		protocol.MessageIDHeader:            {messageID(queue, f.seq)},
		protocol.DeadLetterTopicHeader:      {original.topic},
		protocol.DeadLetterSenderHeader:     {original.sender.NKey()},
		protocol.DeadLetterDeliveriesHeader: {strconv.FormatUint(f.deliveries, 10)},
		protocol.DeadLetterReasonHeader:     {f.reason},
	}
	if original.jobSeq != job.Seq { // the failed message was itself a retry
		deadLetterHeaders.Set(protocol.DeadLetterSeqHeader, strconv.FormatUint(original.jobSeq, 10))
	}

	newLetter := func(data []byte, header nats.Header) recorder.Message {
		maps.Copy(header, deadLetterHeaders)
		// This rate key belongs to no user, so dead letters have their own share of the room.
		return recorder.Message{
			RateKey: bus.UserKey{'d', 'e', 'a', 'd'}, Priority: recorder.PriorityDeadLetter,
			Topic: deadLetterTopic(queue, f.seq), Header: header, Data: data,
		}
	}

	return []recorder.Message{
		newLetter(job.Data, jobHeaders(m.Header)),
		newLetter(job.Data, nats.Header{protocol.DeadLetterOmittedHeader: {"headers"}}),
		newLetter(nil, nats.Header{protocol.DeadLetterOmittedHeader: {"payload"}}),
	}
}

// messageID returns the deduplication ID for a job's dead letter. It is a hash, so that it fits the 64-character limit
// for any queue name and sequence.
func messageID(queue string, seq uint64) string {
	return fmt.Sprintf("%x", sha256.Sum256([]byte(deadLetterTopic(queue, seq))))
}

// jobHeaders returns the headers that are copied from a job to its dead letter, and from there to its retry. It drops
// those that apply to only one publication, and any that could be mistaken for the dead letter's own.
func jobHeaders(stored nats.Header) nats.Header {
	header := nats.Header{}
	maps.Copy(header, stored)
	maps.DeleteFunc(header, func(name string, _ []string) bool {
		isOfPublication := name == protocol.OrderHeader || name == protocol.MessageIDHeader || name == bus.HeaderPrefix+"Request"
		isOfDeadLetter := strings.HasPrefix(strings.ToLower(name), "unibus-dead-")
		return !protocol.IsKeptHeader(name) || isOfPublication || isOfDeadLetter
	})
	return header
}
