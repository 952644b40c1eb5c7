package messaging

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strconv"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/forward"
	"unibus.internal/cli/unibusctl/term"
)

// Exit codes of a worker's command that are handled differently from an ordinary failure.
const (
	exitBadJob        = 65 // EX_DATAERR of sysexits(3)
	exitNotExecutable = 126
	exitNotFound      = 127
)

const (
	// maxRetryDelay limits the doubling of WorkerOptions.RetryDelay.
	maxRetryDelay = 10 * time.Minute
	// finalAckTimeout limits the wait for the last acknowledgement of a worker that is stopping.
	finalAckTimeout = 5 * time.Second
)

// InRoom connects to the cluster, opens room id and calls do with it.
func (t *Session) InRoom(ctx context.Context, id bus.RoomID, do func(context.Context, *client.Room) error) error {
	return t.withRoom(ctx, id, func(ctx context.Context, r *client.Room, _ *outageReporter) error { return do(ctx, r) })
}

// Queues returns the queues of a room, or of all rooms of the user if id is empty.
func (t *Session) Queues(ctx context.Context, id bus.RoomID) ([]client.QueueInfo, error) {
	conn, err := t.Dial(ctx, func(*client.DialConfig) {})
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	rooms := []bus.RoomID{id}
	if id == "" {
		if rooms, err = t.roomsWithStreams(ctx); err != nil {
			return nil, err
		}
	}
	all := []client.QueueInfo{}
	for _, room := range rooms {
		r, err := t.openRoom(ctx, conn, room)
		if err != nil {
			return nil, err
		}
		if id == "" && r.IsState() {
			continue
		}
		readCtx, cancel := t.WithTimeout(ctx, term.ChangeTimeout)
		queues, err := r.Queues(readCtx)
		cancel()
		if err != nil {
			return nil, err
		}
		all = append(all, queues...)
	}
	return all, nil
}

// roomsWithStreams returns the user's durable rooms that are not encrypted.
func (t *Session) roomsWithStreams(ctx context.Context) (rooms []bus.RoomID, err error) {
	ctx, cancel := t.WithTimeout(ctx, term.ReadTimeout)
	defer cancel()
	me, err := t.API.Me(ctx)
	for _, g := range me.Rooms {
		if g.Durable && !g.Encrypted {
			rooms = append(rooms, g.Room)
		}
	}
	return rooms, err
}

// WorkerOptions configures a worker that runs a command for each job of a queue.
type WorkerOptions struct {
	Room        bus.RoomID
	Queue       string
	Concurrency int
	RetryDelay  time.Duration // before the second delivery of a job that has failed; it doubles with each further one
	Command     *forward.Forwarder
}

// Work runs o.Command for each job in a queue until ctx is done. Commands still running at that point get a few seconds to
// finish; unless they succeed, their jobs are returned to the queue.
func (t *Session) Work(ctx context.Context, o WorkerOptions) error {
	return t.retryUntilStarted(ctx, func() (started bool, err error) {
		err = t.withRoom(ctx, o.Room, func(ctx context.Context, r *client.Room, _ *outageReporter) error {
			queue, err := r.Queue(ctx, o.Queue)
			if err != nil {
				return err
			}
			started = true
			ctx, stop := context.WithCancelCause(ctx)
			defer stop(nil)
			w := &worker{Session: t, WorkerOptions: o, queue: queue, stop: stop, names: memberCache{Session: t, room: r}}
			if t.IsStderrBrief() {
				t.Infof("Working on queue %s of room %s. Ctrl-C stops.", o.Queue, o.Room)
			}
			err = queue.Consume(ctx, client.ConsumeOptions{Concurrency: o.Concurrency}, func(job *client.Job) { w.handle(ctx, job) })
			return cmp.Or(err, context.Cause(ctx))
		})
		return started, err
	})
}

// worker holds the state of one call to Session.Work, which runs a command for each job in a queue.
type worker struct {
	*Session
	WorkerOptions
	queue *client.Queue
	stop  context.CancelCauseFunc

	mu    sync.Mutex
	names memberCache
}

func (w *worker) senderName(ctx context.Context, sender bus.UserKey) string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return cmp.Or(w.names.lookupSender(ctx, sender).DisplayName(), sender.NKey())
}

func (w *worker) handle(ctx context.Context, job *client.Job) {
	m := job.Message
	m.Data, _ = bus.SplitOriginal(m.Header.Get(bus.OriginalHeader), m.Data)
	failure := w.Command.RunOnce(ctx, m, w.senderName(ctx, m.Sender),
		"UNIBUS_QUEUE="+w.Queue, "UNIBUS_DELIVERIES="+strconv.Itoa(job.Deliveries))

	ackCtx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(finalAckTimeout, cancel) })()
	var err error
	if failure == nil {
		err = job.Ack(ackCtx)
	} else {
		w.Command.PrintFailureOutput(fmt.Sprint("job ", job.Seq), failure)
		err = w.reportFailure(ackCtx, job, failure, ctx.Err() != nil)
	}
	if err != nil {
		w.Infof("WARNING: the result of job %d is not confirmed, so it may be delivered again: %v", job.Seq, err)
	}
}

// reportFailure handles a failed job by returning it to the queue for a retry, or by terminating it for good. The dead letter
// of a terminated job records only the exit code, because the command's output may contain secrets.
func (w *worker) reportFailure(ctx context.Context, job *client.Job, failure error, isStopping bool) error {
	code, reason := -1, "the command did not finish"
	if exit := new(exec.ExitError); errors.As(failure, &exit) {
		code, reason = exit.ExitCode(), exit.String()
	}
	switch {
	case code == exitBadJob:
	case isStopping:
		w.Infof("job %d is handed back", job.Seq)
		return job.Nak(ctx)
	case code == exitNotFound || code == exitNotExecutable: // every job would fail, and the queue would end up as dead letters
		w.stop(bus.E(bus.Invalid, "the command cannot be run, and job %d is handed back: %w", job.Seq, failure))
		return job.Nak(ctx)
	case w.isLastDelivery(ctx, job):
		reason = fmt.Sprintf("%s in delivery %d, the last one", reason, job.Deliveries)
	default:
		delay := retryDelay(w.RetryDelay, job.Deliveries)
		w.Infof("WARNING: job %d has failed in delivery %d: %v; again in %s", job.Seq, job.Deliveries, failure, delay)
		return job.NakWithDelay(ctx, delay)
	}
	w.Infof("WARNING: job %d has failed permanently, and becomes a dead letter: %v", job.Seq, failure)
	return job.Term(ctx, reason)
}

// isLastDelivery reports whether job has reached the queue's MaxDeliver limit. It fetches the limit on each call, because a
// room owner may change it. If that fails, it returns false and leaves enforcement to the servers.
func (w *worker) isLastDelivery(ctx context.Context, job *client.Job) bool {
	if job.Deliveries == 1 {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	info, err := w.queue.Info(ctx)
	return err == nil && info.MaxDeliver > 0 && job.Deliveries >= info.MaxDeliver
}

// retryDelay returns the time between a failed delivery and the next one.
func retryDelay(first time.Duration, deliveries int) time.Duration {
	delay := first
	for range min(deliveries-1, 40) {
		delay = max(first, min(2*delay, maxRetryDelay))
	}
	return delay
}
