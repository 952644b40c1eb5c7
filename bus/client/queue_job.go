package client

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
)

// maxTermReason is how many bytes of the reason passed to Job.Term are kept in the job's dead letter.
const maxTermReason = 200

// Job is one delivery of a queued message to a worker. Finish it with Ack, Nak, NakWithDelay or Term. Otherwise it is
// redelivered after QueueConfig.AckWait.
//
// These methods wait for the servers' confirmation, and retry for up to 30 s to survive a failover. If one returns a
// bus.Unavailable error, the job may be redelivered. The other errors are those of Queue.Consume. A Job is safe for
// concurrent use.
type Job struct {
	Message
	// Deliveries is 1 for the first delivery of the job, 2 for the second, and so on.
	Deliveries int

	queue      *Queue
	ackSubject string
	isFinished atomic.Bool
}

// newJob converts a JetStream delivery to a Job. It returns nil if m is not a message of the queue's room.
func (q *Queue) newJob(m *nats.Msg) *Job {
	meta, err := m.Metadata()
	room, sender, topic, subjectErr := q.room.conn.responses.senders.ParseRoomSubject(m.Subject)
	if err != nil || subjectErr != nil || room != q.room.id {
		return nil
	}
	return &Job{
		Message: Message{
			Room: room, Sender: sender, Topic: topic, Data: m.Data, Header: m.Header, Seq: meta.Sequence.Stream, Time: meta.Timestamp.UTC(),
		},
		Deliveries: int(meta.NumDelivered), //nolint:gosec // it fits
		queue:      q, ackSubject: m.Reply,
	}
}

// Ack reports that the job is done.
func (j *Job) Ack(ctx context.Context) error { return j.finish(ctx, "+ACK") }

// Nak returns the job to the queue for immediate redelivery. This delivery still counts towards QueueConfig.MaxDeliver.
func (j *Job) Nak(ctx context.Context) error { return j.finish(ctx, "-NAK") }

// NakWithDelay hands the job back, to be delivered again after delay.
func (j *Job) NakWithDelay(ctx context.Context, delay time.Duration) error {
	return j.finish(ctx, fmt.Sprintf(`-NAK {"delay":%d}`, max(delay, 0)))
}

// Term reports that the job can never succeed. It returns once the job's dead letter, a copy of the failed job, is
// stored in the room. The dead letter includes the first 200 bytes of reason, which all members of the room can read.
func (j *Job) Term(ctx context.Context, reason string) error {
	return j.finish(ctx, strings.TrimSpace("+TERM "+reason[:min(len(reason), maxTermReason)]))
}

// InProgress restarts the job's AckWait timer, to postpone redelivery. It does not wait for a confirmation.
// Queue.Consume calls it automatically while a handler runs.
func (j *Job) InProgress() error {
	if j.isFinished.Load() { // it would replace the delay of a NakWithDelay
		return nil
	}
	if err := j.queue.room.conn.liveConn().nc.Publish(j.ackSubject, []byte("+WPI")); err != nil {
		return bus.E(bus.Unavailable, "the progress of job %d is not reported: %w", j.Seq, err)
	}
	return nil
}

func (j *Job) finish(ctx context.Context, body string) error {
	j.isFinished.Store(true)
	_, _, err := j.queue.room.conn.requestUntilAnswered(ctx, j.ackSubject, []byte(body), func(*nats.Msg) error { return nil }, j.queue.diagnose)
	return err
}
