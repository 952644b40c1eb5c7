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

// maxTermReason is how much of a worker's reason a dead letter keeps, in bytes.
const maxTermReason = 200

// Job is one delivery of a message to a worker. Finish it with Ack, Nak, NakWithDelay or Term. Otherwise it is delivered
// again after the queue's ack wait.
//
// These methods return when the servers have confirmed them, and retry for up to 30 s through a failover. After Unavailable
// the job may be delivered again. The other errors are those of Queue.Consume. A Job is safe for concurrent use.
type Job struct {
	Message
	// Deliveries is 1 for the first delivery of the job, 2 for the second, and so on.
	Deliveries int

	queue      *Queue
	ackSubject string
	isFinished atomic.Bool
}

// newJob returns nil if m is not a message of the queue's room.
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

// Nak hands the job back, to be delivered again at once. The delivery counts towards the queue's limit.
func (j *Job) Nak(ctx context.Context) error { return j.finish(ctx, "-NAK") }

// NakWithDelay hands the job back, to be delivered again after delay.
func (j *Job) NakWithDelay(ctx context.Context, delay time.Duration) error {
	return j.finish(ctx, fmt.Sprintf(`-NAK {"delay":%d}`, max(delay, 0)))
}

// Term reports that the job can never succeed, and returns when its dead letter is stored. The dead letter has the first 200
// bytes of reason, which all members of the room can read.
func (j *Job) Term(ctx context.Context, reason string) error {
	return j.finish(ctx, strings.TrimSpace("+TERM "+reason[:min(len(reason), maxTermReason)]))
}

// InProgress begins the queue's ack wait anew. It does not wait for a confirmation. Queue.Consume calls it while a handler runs.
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
