package messaging

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/cli/unibusctl/internal/rooms/forward"
	"unibus.internal/cli/unibusctl/internal/supervisor"
	"unibus.internal/internal/tick"
)

// Exit codes of a worker's command that are handled differently from an ordinary failure.
const (
	exitShellError    = 2  // wrong syntax, or a missing script
	exitBadJob        = 65 // EX_DATAERR of sysexits(3)
	exitNotExecutable = 126
	exitNotFound      = 127
	exitTerminated    = 128 + int(syscall.SIGTERM)
)

const (
	// maxRetryDelay limits the doubling of WorkerOptions.RetryDelay.
	maxRetryDelay = 10 * time.Minute
	// signalDelay is how long a worker waits for a SIGTERM of its own after its command has died of SIGTERM. systemd signals all
	// processes of a service, in no fixed order.
	signalDelay = time.Second
	// startFailureDelay is the delay of a job that is handed back because no process can be started. It is longer than the worker's
	// pending request for jobs, which would otherwise get the job again.
	startFailureDelay = 5 * time.Second
)

// WorkerOptions configures a worker that runs a command for each job of a queue.
type WorkerOptions struct {
	Room        bus.RoomID
	Queue       string
	Concurrency int
	RetryDelay  time.Duration // before the second delivery of a job that has failed; it doubles with each further one
	Grace       time.Duration // for running commands, after the worker is told to stop
	Command     *forward.Forwarder

	MaxJobs    int  // end after this many deliveries; 0: no limit
	UntilEmpty bool // end when the queue has no unfinished job
	// ExitZero makes a stop by a signal count as success, unless it interrupted a job or left a result unconfirmed.
	ExitZero bool
}

// Work runs o.Command for each job in a queue until ctx is canceled. Commands still running at that point get o.Grace
// to finish; if they do not, their jobs are handed back. A job in its last delivery attempt cannot be handed back, so
// its command may run to completion.
func (s *Session) Work(ctx context.Context, o WorkerOptions) error {
	var stoppedUncleanly atomic.Bool
	err := s.retryUntilStarted(ctx, func() (started bool, err error) {
		err = s.withRoom(ctx, o.Room, func(ctx context.Context, r *client.Room, _ *outageReporter) error {
			queue, err := r.Queue(ctx, o.Queue)
			if err != nil {
				return err
			}

			started = true
			ctx, stop := context.WithCancelCause(ctx)
			defer stop(nil)
			w := &worker{Session: s, WorkerOptions: o, queue: queue, stop: stop, names: newSyncMemberCache(s, r), stoppedUncleanly: &stoppedUncleanly}
			w.health = workerHealth{command: o.Command, now: s.Now}
			return w.run(ctx)
		})
		return started, err
	})

	// With o.ExitZero, being told to stop isn't an error, provided that no job was affected.
	if isStopped := ctx.Err() != nil && errors.Is(err, context.Cause(ctx)); isStopped && o.ExitZero && !stoppedUncleanly.Load() {
		return nil
	}
	return err
}

// worker holds the state of one call to Session.Work, which runs a command for each job in a queue.
type worker struct {
	*Session
	WorkerOptions
	queue   *client.Queue
	stop    context.CancelCauseFunc
	names   *syncMemberCache
	health  workerHealth
	running atomic.Int64 // number of jobs in progress

	stoppedUncleanly *atomic.Bool // stopping has interrupted a job, or a job's result is unconfirmed
}

// run takes jobs from the queue and runs the command for each, until ctx is canceled or a limit such as MaxJobs is
// reached.
func (w *worker) run(ctx context.Context) error {
	if err := w.checkCommandAtStart(ctx); err != nil {
		return err
	}

	if w.IsStderrBrief() {
		w.Infof("Working on queue %s of room %s. Press Ctrl-C to stop.", w.Queue, w.Room)
	}
	go w.warnIfPaused(ctx) // in the background, so that a slow response does not delay the work

	// When a signal stops the worker, tell the user what it is still waiting for.
	defer context.AfterFunc(ctx, func() {
		// The worker stops itself with a bus.Error as the cause, so any other cause is a signal.
		isSignal := !errors.As(context.Cause(ctx), new(*bus.Error))
		if n := w.running.Load(); n > 0 && isSignal {
			w.Infof("taking no more jobs; waiting up to %s (--grace) for %d running job(s) to finish", w.Grace, n)
		}
	})()

	err := w.queue.Consume(ctx, client.ConsumeOptions{
		Concurrency: w.Concurrency, Grace: w.Grace, MaxJobs: w.MaxJobs, UntilEmpty: w.UntilEmpty,
		Callbacks: &client.ConsumeCallbacks{CheckReady: w.health.checkReady, OnStall: w.reportStall, OnUnreported: w.warnUnreported},
	}, func(job *client.Job) { w.handle(ctx, job) })
	return cmp.Or(err, context.Cause(ctx))
}

func (w *worker) warnIfPaused(ctx context.Context) {
	if info, err := w.queue.Info(ctx); err == nil && info.Paused {
		w.Infof("The queue is paused. To resume it: %s", bus.Command("unibusctl queue resume %s %s", w.Room, w.Queue))
	}
}

// checkCommandAtStart checks that the worker's command can be run. If it can't, that is normally only a warning,
// because the command may be installed before the first job arrives.
func (w *worker) checkCommandAtStart(ctx context.Context) error {
	commandErr := w.health.diagnose(ctx)
	if commandErr == nil {
		return nil
	}

	// If the queue may have jobs that were delivered before, exit immediately. Otherwise a service manager that keeps
	// restarting this worker would use up their delivery attempts.
	if info, err := w.queue.Info(ctx); err != nil || info.InProgress+info.Returned > 0 {
		return bus.E(bus.Invalid, "the command cannot be run: %w", commandErr)
	}
	w.Infof("WARNING: the --exec command can't run, so this worker will exit on its first job unless you fix it: %v", commandErr)
	return nil
}

func (w *worker) reportStall(why error) {
	if why == nil {
		w.Infof("this worker is taking jobs again")
		return
	}
	w.WarnAlways("%v; trying again", why)
}

func (w *worker) warnUnreported(job *client.Job, why error) {
	w.stoppedUncleanly.Store(true)
	w.Infof("WARNING: the result of job %d is not confirmed, so it may be delivered again: %v", job.Seq, why)
}

// hasLostAccess reports whether ctx was canceled because the user was revoked or removed from the room.
func hasLostAccess(ctx context.Context) bool {
	code := bus.CodeOf(context.Cause(ctx))
	return code == bus.Unauthenticated || code == bus.Forbidden
}

// handle runs the command for one job, and reports the result to the queue.
//
// ctx is canceled when the worker is told to stop. The job may still finish then: the client library cancels
// job.Context() only after the grace period (--grace).
func (w *worker) handle(ctx context.Context, job *client.Job) {
	w.running.Add(1)
	defer w.running.Add(-1)

	jobCtx, cancel := context.WithCancel(job.Context())
	defer cancel()

	// When the worker is told to stop, there are two exceptions to that grace period.
	defer context.AfterFunc(ctx, func() {
		// Less time: a user who was revoked or removed from the room loses the job to another worker anyway, so cancel
		// it after a short fixed delay.
		if hasLostAccess(ctx) {
			time.AfterFunc(forward.DefaultGrace, cancel)
		} else if isLast, _ := job.IsLastDelivery(jobCtx); isLast {
			// More time: the client library lets a job finish its last delivery attempt. Just tell the user.
			w.Infof("job %d is in its last delivery, and may finish even after --grace has passed. Another signal would stop it and "+
				"make it a dead letter", job.Seq)
		}
	})()

	failure := w.runJob(ctx, jobCtx, job)
	var err error
	if failure == nil {
		err = job.Ack(jobCtx)
	} else {
		// A failure while the worker is stopping makes it exit with an error, even with ExitZero.
		if ctx.Err() != nil {
			w.stoppedUncleanly.Store(true)
		}
		err = w.reportFailure(ctx, jobCtx, job, failure)
	}

	// Warn if the result (ack or failure) didn't reach the queue.
	switch code := bus.CodeOf(err); {
	case err == nil:
	case code == bus.Conflict: // the result came too late, because the worker had lost contact
		w.Infof("WARNING: %v", err)
	case code != bus.Unavailable: // a permanent error
		w.warnUnreported(job, err)
	// The cluster is unavailable, and the client library will send the result again. If jobCtx is canceled, the error
	// comes from that cancellation and not from an attempt to send, so it needs no warning.
	case jobCtx.Err() == nil:
		w.Infof("WARNING: the result of job %d is not confirmed yet, so this worker will send it again: %v", job.Seq, err)
	}
}

// runJob runs the command for a job, and returns its error. ctx is canceled when the worker is told to stop, and jobCtx
// when the job must stop.
//
// Normally the command runs once. It runs again only if both of these are true:
//   - The failure may not be the job's fault: the command couldn't start, or the signal that stops the worker may have
//     hit it too.
//   - This is the job's last delivery attempt, so reporting the failure would make it a dead letter.
func (w *worker) runJob(ctx, jobCtx context.Context, job *client.Job) error {
	m := job.Message
	text, _ := bus.SplitOriginal(m.Header.Get(bus.OriginalHeader), m.Data) // for a webhook message, drop the original document after the text
	sender := w.senderName(jobCtx, m.Sender, w.names.findName)

	for {
		startedAfterStop := ctx.Err() != nil
		failure := w.Command.RunUntil(jobCtx, m, sender, text, w.environment(job)...)
		w.health.record(job.Seq, failure)

		code := exitCodeOf(failure)
		if code == exitTerminated {
			// systemd signals a service's processes in no fixed order, so this worker's own SIGTERM may be about to
			// arrive.
			_ = tick.Pause(ctx, signalDelay)
		}

		// exitBadJob is how the command itself rejects a job, so that code is no interruption.
		failedToStart := errors.As(failure, new(*supervisor.StartError))
		mayBeInterrupted := code > 0 && code != exitBadJob && ctx.Err() != nil
		outcomeIsJobsOwn := !failedToStart && !mayBeInterrupted

		// Check the first condition. A run that started after the stop signal can't have been hit by it. Such a run is
		// always the last, so that the worker can exit.
		if startedAfterStop || jobCtx.Err() != nil || outcomeIsJobsOwn {
			return failure
		}

		// Check the second condition.
		if isLast, _ := job.IsLastDelivery(jobCtx); !isLast {
			return failure
		}

		w.Infof("WARNING: job %d is in its last delivery attempt, so this worker retries it instead of returning it to the queue: %v", job.Seq, failure)
		if failedToStart {
			_ = tick.Pause(ctx, startFailureDelay)
		}
	}
}

// environment returns the environment variables that describe job to the command. The UNIBUS_DEAD_ variables are set to
// empty unless the job is a dead letter, so that the command never inherits them from the worker.
func (w *worker) environment(job *client.Job) []string {
	var deadLetterHeader nats.Header
	if job.Sender == bus.SystemKey() && client.TopicMatches(bus.DeadLetterTopics("*"), job.Topic) {
		deadLetterHeader = job.Header
	}

	return []string{
		"UNIBUS_QUEUE=" + w.Queue,
		"UNIBUS_DELIVERIES=" + strconv.Itoa(job.Deliveries),
		"UNIBUS_DEAD_TOPIC=" + deadLetterHeader.Get(protocol.DeadLetterTopicHeader),
		"UNIBUS_DEAD_REASON=" + deadLetterHeader.Get(protocol.DeadLetterReasonHeader),
	}
}

// exitCodeOf returns a command's exit code as a shell shows it, which is 128 plus the signal number if a signal killed
// it. It returns 0 if failure is nil, and -1 if the worker stopped the command or couldn't start it.
func exitCodeOf(failure error) int {
	exit := new(exec.ExitError)
	switch {
	case failure == nil:
		return 0
	case !errors.As(failure, &exit):
		return -1
	}

	if status, ok := exit.Sys().(syscall.WaitStatus); ok && status.Signaled() {
		const signalBase = 128 // as in a shell
		return signalBase + int(status.Signal())
	}
	return exit.ExitCode()
}

// reportFailure hands a failed job back to the queue for a retry, or terminates it, which makes it a dead letter. ctx
// is canceled when the worker is told to stop, and jobCtx when the job must stop.
func (w *worker) reportFailure(ctx, jobCtx context.Context, job *client.Job, failure error) error {
	defer w.Command.PrintFailureOutput(fmt.Sprint("job ", job.Seq), failure)

	// A dead letter's reason has only the exit status, because the command's output may contain secrets.
	code := exitCodeOf(failure)
	reason := "the command did not finish"
	if exit, ok := errors.AsType[*exec.ExitError](failure); ok {
		reason = exit.String()
	}

	// If the command itself is broken, stop the worker. Otherwise every job would fail and become a dead letter.
	neverStarted := errors.As(failure, new(*supervisor.StartError))
	if neverStarted || code == exitNotFound || code == exitNotExecutable || code == exitShellError {
		if commandErr := w.health.diagnose(jobCtx); commandErr != nil {
			w.stop(bus.E(bus.Invalid, "the command cannot be run: %w", commandErr))
		}
	}

	isLast, err := job.IsLastDelivery(jobCtx)
	switch {
	case code == exitBadJob: // the command says that retrying won't help
		return w.terminate(jobCtx, job, reason, failure)
	case isLast && err == nil: // no attempts are left. If the limit is unknown, the servers enforce it
		return w.terminate(jobCtx, job, fmt.Sprintf("%s in delivery %d, the last one", reason, job.Deliveries), failure)
	case ctx.Err() != nil && jobCtx.Err() != nil: // stopping the worker has interrupted the command
		w.Infof("job %d is handed back to the queue", job.Seq)
		return job.Nak(jobCtx)
	case ctx.Err() != nil: // the command failed while the worker was stopping
		w.Infof("job %d is handed back to the queue: %v", job.Seq, failure)
		return job.Nak(jobCtx)
	case neverStarted:
		w.Infof("WARNING: job %d is handed back to the queue: %v", job.Seq, failure)
		return job.NakWithDelay(jobCtx, startFailureDelay)
	default:
		delay := retryDelay(w.RetryDelay, job.Deliveries)
		w.Infof("WARNING: job %d failed on delivery attempt %d: %v; retrying in %s", job.Seq, job.Deliveries, failure, delay)
		return job.NakWithDelay(jobCtx, delay)
	}
}

// terminate makes a failed job a dead letter with the given reason, and prints a warning.
func (w *worker) terminate(ctx context.Context, job *client.Job, reason string, failure error) error {
	if err := job.Term(ctx, reason); err != nil {
		w.Infof("WARNING: job %d has failed permanently: %v", job.Seq, failure)
		return err
	}
	w.Infof("WARNING: job %d has failed permanently, and was set aside as a dead letter: %v", job.Seq, failure)
	return nil
}

// retryDelay returns the time between a failed delivery and the next one. It starts at first, and doubles with each
// further delivery up to maxRetryDelay, unless first is already longer.
func retryDelay(first time.Duration, deliveries int) time.Duration {
	const maxDoublings = 40 // enough to reach maxRetryDelay from any delay in use
	delay := first
	for range min(deliveries-1, maxDoublings) {
		delay = max(first, min(2*delay, maxRetryDelay))
	}
	return delay
}
