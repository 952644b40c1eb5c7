package client

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

// maxTermReason is how many bytes of the reason passed to Job.Term are kept in the job's dead letter.
const maxTermReason = 200

// Job is one delivery of a queued message to a worker. Finish it with Ack, Nak, NakWithDelay or Term. Otherwise it is
// redelivered after QueueConfig.AckWait.
//
// These methods wait for the servers' confirmation, and retry for up to 30 s to survive a failover. If one returns a
// bus.Unavailable error, the job may be redelivered; Queue.Consume then keeps the result, and reports it later.
//
// In Queue.Consume, Nak, NakWithDelay and Term return a bus.Conflict error if the worker has been paused or
// disconnected for longer than the ack wait. They then leave the job alone, because another worker may be running it or
// may have finished it.
//
// For other errors, see Queue.Consume. A Job is safe for concurrent use.
type Job struct {
	Message
	// Deliveries is 1 for the first delivery of the job, 2 for the second, and so on.
	Deliveries int
	// IsRetry is true if the job failed earlier and an owner has retried it. Message is then the original message with a
	// new Time, and Deliveries restarts at 1.
	IsRetry bool

	storedSeq  uint64 // the sequence number of the delivered message, which for a retry differs from Seq
	queue      *Queue
	delivery   delivery
	ctx        context.Context
	claim      *claim // nil outside Queue.Consume
	isFinished atomic.Bool
}

// delivery is one transfer of a job to a worker.
type delivery struct {
	ackSubject string
	count      int       // how often the job has been delivered, including this time
	number     uint64    // the delivery's position among all deliveries of the queue
	notBefore  time.Time // the earliest time at which the server can have sent it
}

// newJob converts a JetStream delivery to a Job. notBefore is the earliest time at which the server can have sent it.
// It returns nil if m is not a message of the queue's room.
func (q *Queue) newJob(m *nats.Msg, notBefore time.Time) *Job {
	meta, err := m.Metadata()
	room, sender, topic, subjectErr := q.room.conn.responses.senders.ParseRoomSubject(m.Subject)
	if err != nil || subjectErr != nil || room != q.room.id {
		return nil
	}

	count := int(meta.NumDelivered)
	job := &Job{
		Room: room, Sender: sender, Topic: topic, Data: m.Data, Header: m.Header, Seq: meta.Sequence.Stream, Time: meta.Timestamp.UTC(),
		Deliveries: count, queue: q, storedSeq: meta.Sequence.Stream,
		delivery: delivery{ackSubject: m.Reply, count: count, number: meta.Sequence.Consumer, notBefore: notBefore},
	}

	// A retried job is stored as a new message. Show it with the original's sender, topic and sequence number.
	job.Message, job.IsRetry = unwrapRetry(job.Message, q.name)
	return job
}

// unwrapRetry checks whether m is a retry of one of queue's failed jobs. If so, it returns m with the original job's
// sender, topic and sequence number, which it takes from the headers. Otherwise it returns m unchanged.
func unwrapRetry(m Message, queue string) (job Message, isRetry bool) {
	// Anybody can set these headers, so they count only in a message from the nodes themselves.
	if m.Sender != bus.SystemKey() || !TopicMatches(protocol.RetryTopics(queue), m.Topic) {
		return m, false
	}

	sender, senderErr := bus.ParseUserKey(m.Header.Get(protocol.DeadLetterSenderHeader))
	topic, topicErr := bus.ParseTopic(m.Header.Get(protocol.DeadLetterTopicHeader))
	seq, seqErr := strconv.ParseUint(m.Header.Get(protocol.DeadLetterSeqHeader), 10, 64)
	if errors.Join(senderErr, topicErr, seqErr) != nil {
		return m, false
	}

	m.Sender = sender
	m.Topic = topic
	m.Seq = seq
	m.Header = maps.Clone(m.Header)
	for _, name := range []string{protocol.DeadLetterSenderHeader, protocol.DeadLetterTopicHeader, protocol.DeadLetterSeqHeader} {
		delete(m.Header, name)
	}
	return m, true
}

// Context returns the context to use while working on the job.
//
// With Queue.Consume, it is canceled when the handler returns, or ConsumeOptions.Grace after the worker is stopped. In
// the second case, the handler should call Nak. Stopping the worker doesn't cancel a job's final delivery attempt,
// because Nak would then turn the job into a dead letter.
//
// With Queue.Next, the context is never canceled.
func (j *Job) Context() context.Context { return j.ctx }

// IsLastDelivery reports whether the job has reached QueueConfig.MaxDeliver, so that it becomes a dead letter unless it succeeds
// now. It asks the servers for the limit, which an owner may have changed. If that fails, it returns the error, and isLast is
// based on the last known limit.
func (j *Job) IsLastDelivery(ctx context.Context) (isLast bool, err error) {
	// In Queue.Consume, the job may have been redelivered to this worker since, so use the newest delivery.
	d := j.delivery
	if j.claim != nil {
		d = j.claim.newestDelivery()
	}

	if d.count == 1 { // the limit is at least 2
		return false, nil
	}

	ctx, cancel := context.WithTimeout(ctx, jetStreamAttemptTimeout)
	defer cancel()
	_, err = j.queue.consumerInfo(ctx) // refreshes the cached settings
	return j.queue.cachedSettings().isLastDelivery(d.count), err
}

// mayBeLastDelivery is like IsLastDelivery, but falls back to the last known limit if the servers can't be asked.
func (j *Job) mayBeLastDelivery(ctx context.Context) bool {
	isLast, _ := j.IsLastDelivery(ctx)
	return isLast
}

// Ack reports that the job is done.
func (j *Job) Ack(ctx context.Context) error {
	return j.finish(ctx, result{kind: resultAck, body: "+ACK"})
}

// Nak returns the job to the queue for immediate redelivery. This delivery still counts towards QueueConfig.MaxDeliver.
//
// A nil error means that the queue's leader has received the Nak, and still had a quorum afterwards. If that leader fails
// before a worker takes the job, the job is delivered again after QueueConfig.AckWait instead.
func (j *Job) Nak(ctx context.Context) error {
	return j.finish(ctx, result{kind: resultNak, body: "-NAK"})
}

// NakWithDelay hands the job back, to be delivered again after delay. Like Nak, it fails without a quorum.
func (j *Job) NakWithDelay(ctx context.Context, delay time.Duration) error {
	return j.finish(ctx, result{kind: resultNak, body: fmt.Sprintf(`-NAK {"delay":%d}`, max(delay, 0)), delay: delay})
}

// Term reports that the job can never succeed. It returns once the job's dead letter, a copy of the failed job, is
// stored in the room. The dead letter includes the first 200 bytes of reason, which all members of the room can read.
func (j *Job) Term(ctx context.Context, reason string) error {
	return j.finish(ctx, result{kind: resultTerm, body: strings.TrimSpace("+TERM " + reason[:min(len(reason), maxTermReason)])})
}

// InProgress restarts the job's AckWait timer, to postpone redelivery. It does not wait for a confirmation.
// Queue.Consume calls it automatically while a handler runs.
func (j *Job) InProgress() error {
	if j.isFinished.Load() { // after a result, a progress report would replace the delay of a NakWithDelay
		return nil
	}
	if err := j.queue.room.conn.liveConn().nc.Publish(j.delivery.ackSubject, []byte("+WPI")); err != nil { // JetStream's "work in progress" ack
		return bus.E(bus.Unavailable, "cannot report the progress of job %d: %w", j.Seq, err)
	}
	return nil
}

// finish reports the job's result (Ack, Nak or Term) to the servers, and waits for their confirmation.
//
// A job from Queue.Consume has a claim, which makes sure that this worker still has the job, and keeps retrying the
// report if necessary. The claim is open until it has reported a result or given up. A job from Queue.Next has no
// claim.
func (j *Job) finish(ctx context.Context, r result) error {
	j.isFinished.Store(true)

	// Normally, let the open claim do the reporting.
	if j.claim != nil && j.claim.setResultIfOpen(r) {
		return j.claim.report(ctx)
	}

	// The claim is closed. If it had a Nak already, the job may be with another worker by now, whom a second Nak would
	// disturb.
	if j.claim != nil && r.kind == resultNak {
		if isNak, err := j.claim.nakOutcome(); isNak {
			return err
		}
	}

	// In all other cases, send the result directly.
	acceptAnyReply := func(*nats.Msg) error { return nil }
	return j.queue.sendResult(ctx, j.delivery.ackSubject, r, func() error {
		_, _, err := j.queue.room.conn.requestUntilAnswered(ctx, j.delivery.ackSubject, []byte(r.body),
			acceptAnyReply, j.queue.checkPermanentFailure)
		return err
	})
}

// sendAck makes one attempt to send a JetStream ack of any kind (including a progress report), and waits for its
// confirmation.
func (q *Queue) sendAck(ctx context.Context, subject, body string) error {
	c := q.room.conn
	if status := c.Status(); status != Connected { // a buffered ack could arrive when another worker has the job
		return errors.New("the connection is " + string(status))
	}

	ctx, cancel := context.WithTimeout(ctx, jetStreamAttemptTimeout)
	defer cancel()
	_, err := c.liveConn().nc.RequestWithContext(ctx, subject, []byte(body))
	return err
}
