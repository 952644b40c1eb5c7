package forward

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/internal/tick"
)

const (
	// renewInterval is how often the active worker renews the lease record, and pollInterval is how often standby workers read
	// it.
	renewInterval, pollInterval = 2 * time.Second, time.Second
	// takeoverTimeout is how long the lease record may go unrenewed before a standby worker takes over.
	takeoverTimeout = 5 * time.Second
	// requestTimeout limits one request. It is also the time that the active worker gets to renew its lease
	// after an outage.
	requestTimeout = 3 * time.Second
	// minWriteInterval is the minimum time between writes of the lease record while the cursor advances quickly.
	minWriteInterval = 300 * time.Millisecond
	// warnInterval is the minimum time between warnings that the lease record cannot be written.
	warnInterval = 5 * time.Minute
	// maxReasonBytes is the longest reason for a stall that the API accepts.
	maxReasonBytes = 300
)

// errLeaseLost cancels the work of a worker that another process has replaced.
var errLeaseLost = errors.New("another process has taken over this forwarder")

// Lease elects one active worker among the processes with the same user, room and forwarder name, and stores the
// forwarder's cursor on the bus.
//
// An active worker that cannot write the record warns and continues: without a quorum no standby can replace it,
// and a duplicate is better than a lost message. For the same reason, a process that cannot write starts working
// if the record shows no active worker.
type Lease struct {
	dialog.Console
	API      *client.Client
	Room     bus.RoomID
	Name     bus.HookName
	WorkerID string // identifies this worker, as MACHINE/PROCESS

	writeMu      sync.Mutex // held while the record is written; lock it before mu
	cancelWork   context.CancelCauseFunc
	failingSince time.Time // when writes of the record began to fail; zero: they succeed
	warnedAt     time.Time // time of the last warning about failed writes

	// lastSeenCursor and newForwarderCursor are accessed only by the goroutine that calls Run.
	lastSeenCursor     bus.Forward // the newest cursor that this process has read or reached
	newForwarderCursor bus.Forward // start of a new forwarder; "now" must not move while the record cannot be written

	mu             sync.Mutex
	record         bus.ForwardInfo
	serverTime     time.Time     // server time in the last response
	lastResponseAt time.Time     // local time of that response
	recordChanged  chan struct{} // tells renewLoop to write the record soon
}

// Run waits until this process holds the lease, and then runs work from the stored cursor. If another process takes
// over, Run cancels work's context and waits for the lease again. firstCursor returns the position at which a new
// forwarder starts. Run returns when ctx is canceled, or when work succeeds or fails with a permanent error.
func (l *Lease) Run(
	ctx context.Context, firstCursor func(context.Context) (uint64, time.Time, error),
	work func(ctx context.Context, next uint64, at time.Time) error,
) error {
	l.recordChanged = make(chan struct{}, 1)
	for {
		if err := l.acquire(ctx, firstCursor); err != nil {
			return err
		}

		// Renew the lease in the background for as long as work runs.
		workCtx, cancelWork := context.WithCancelCause(ctx)
		l.cancelWork = cancelWork
		renewDone := make(chan struct{})
		go func() {
			defer close(renewDone)
			l.renewLoop(workCtx)
		}()
		err := work(workCtx, l.record.Next, l.record.At)
		cancelWork(err)
		<-renewDone

		l.lastSeenCursor = l.record.Forward // remembered in case the record is lost
		leaseLost := errors.Is(context.Cause(workCtx), errLeaseLost)
		if !leaseLost {
			l.release(context.WithoutCancel(ctx))
		}

		mayRetry := leaseLost || bus.CodeOf(err) == bus.Unavailable
		if ctx.Err() != nil || !mayRetry {
			return err
		}
		if !leaseLost { // the cluster is unavailable, perhaps because a node died together with the previous worker
			l.Infof("WARNING: %v; trying again", err)
		}
		if err := tick.Pause(ctx, pollInterval); err != nil {
			return err
		}
	}
}

// readState fetches the stored state of the forwarder.
func (l *Lease) readState(ctx context.Context) (bus.ForwardInfo, time.Time, error) {
	return l.API.Forwarder(ctx, l.Room, l.Name)
}

// ServerTime returns the current time of the cluster, even if the local clock is wrong.
func (l *Lease) ServerTime() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.serverTime.Add(time.Since(l.lastResponseAt))
}

// standbyState is what a process remembers while it waits for the lease. Its times come from the local clock.
type standbyState struct {
	seenRevision   uint64    // the latest revision written by another worker
	unchangedSince time.Time // when that revision was first seen
	tryingSince    time.Time // when the record became readable but not writable
	lastNotice     string    // identifies the last message printed, to avoid repeating it
}

// shouldPrintOnce reports whether the notice with this key differs from the previous one, and remembers it.
func (s *standbyState) shouldPrintOnce(key string) bool {
	isNew := s.lastNotice != key
	s.lastNotice = key
	return isNew
}

// acquire polls the lease record until this process becomes the active worker. It returns an error if ctx is canceled
// or retrying can't help. firstCursor returns the position at which a new forwarder starts.
func (l *Lease) acquire(ctx context.Context, firstCursor func(context.Context) (uint64, time.Time, error)) error {
	var standby standbyState
	for {
		record, err := l.doRequest(ctx, l.readState)
		switch code := bus.CodeOf(err); {
		case err == nil:
			if isActive, err := l.takeOverIfFree(ctx, &standby, record, firstCursor); isActive || err != nil {
				return err
			}
		case code == bus.Unavailable:
			// The active worker can't have renewed its lease either. Backdate the takeover timer so that it runs out
			// requestTimeout from now, which gives that worker time to renew after the outage.
			standby.unchangedSince = time.Now().Add(requestTimeout - takeoverTimeout)
			standby.tryingSince = time.Time{}
			if standby.shouldPrintOnce(string(code)) {
				l.Infof("WARNING: cannot find out which process is running forwarder %s: %v", l.Name, err)
			}
		default:
			return err
		}

		if err := tick.Pause(ctx, pollInterval); err != nil {
			return err
		}
	}
}

// takeOverIfFree is one poll by a standby process. Several processes can share a forwarder, and only the holder of its
// lease works. The holder keeps rewriting the lease record. If the record stays unchanged for takeoverTimeout, the
// holder is presumed dead and this process takes over.
//
// record was just read, and standby keeps state between polls. firstCursor returns the position at which a new
// forwarder starts. isActive reports whether this process now holds the lease. Temporary errors aren't returned,
// because the caller polls again.
func (l *Lease) takeOverIfFree(
	ctx context.Context, standby *standbyState, record bus.ForwardInfo, firstCursor func(context.Context) (uint64, time.Time, error),
) (isActive bool, err error) {
	// The record has been rewritten since the last poll, so start waiting anew.
	if record.Revision != standby.seenRevision {
		standby.seenRevision = record.Revision
		standby.tryingSince = time.Time{} // not trying to take over
		standby.unchangedSince = time.Now()

		// record.Seen is when the holder wrote it. If that is long ago, skip the wait: the zero time is older than any
		// timeout.
		if l.ServerTime().Sub(record.Seen) > bus.ForwarderTimeout {
			standby.unchangedSince = time.Time{}
		}

		// Remember how far the holder has got in the room, in case the record is lost later. Revision 0 means that
		// there is no record.
		if record.Revision > 0 {
			l.lastSeenCursor = record.Forward
		}
	}

	isFree := record.Holder == "" || record.Holder == l.WorkerID || time.Since(standby.unchangedSince) >= takeoverTimeout
	if !isFree {
		if standby.shouldPrintOnce(record.Holder) {
			l.Infof("process %s is running forwarder %s of room %s; waiting to take over", record.Holder, l.Name, l.Room)
		}
		return false, nil
	}

	// Take over by writing the record. If we have been trying that for takeoverTimeout, force the takeover: start
	// working even if the cluster can't store the record.
	standby.tryingSince = cmp.Or(standby.tryingSince, time.Now()) // keeps the time of the first attempt
	err = l.tryAcquire(ctx, record, firstCursor, time.Since(standby.tryingSince) >= takeoverTimeout)
	if code := bus.CodeOf(err); code != bus.Conflict && code != bus.Unavailable {
		return err == nil, err // success, or a permanent error
	}

	// Another process wrote the record first, or the cluster is unavailable. Warn only if that goes on.
	if time.Since(standby.tryingSince) >= takeoverTimeout && standby.shouldPrintOnce(err.Error()) {
		l.WarnAlways("forwarder %s cannot start yet: %v", l.Name, err)
	}
	return false, nil
}

// tryAcquire tries to make this process the forwarder's active worker, by writing its own ID into record, the lease
// record that the caller has just read. It fails if another process wrote the record first. With force, it succeeds
// even if the cluster is unavailable for writes.
//
// The record also holds the cursor: the next sequence number to deliver (Next), and the time of the message before it
// (At). Work starts at the first of these that exists:
//  1. the cursor in the record
//  2. the cursor that this process saw last, if the record has vanished since
//  3. firstCursor, for a new forwarder
func (l *Lease) tryAcquire(
	ctx context.Context, record bus.ForwardInfo, firstCursor func(context.Context) (uint64, time.Time, error), force bool,
) error {
	previousWorker := record.Holder
	hasNoStoredCursor := record.Revision == 0 || record.Ended // the record doesn't exist, or the forwarder was removed

	// Case 2 happens when the cluster is restored, until the backup's cursors are written, or if the backup lacks this one.
	canRecoverCursor := record.Revision == 0 && l.lastSeenCursor.Next > 0 && !l.lastSeenCursor.Ended

	// In case 3, call firstCursor only once and keep the result. Otherwise a start such as "now" would move with each
	// failed attempt.
	if hasNoStoredCursor && !canRecoverCursor && l.newForwarderCursor.Next == 0 {
		next, at, err := firstCursor(ctx)
		if err != nil {
			return err
		}
		l.newForwarderCursor.Next, l.newForwarderCursor.At = next, at
	}
	switch {
	case canRecoverCursor:
		record.Next = l.lastSeenCursor.Next
		record.At = l.lastSeenCursor.At
	case hasNoStoredCursor:
		record.Next = l.newForwarderCursor.Next
		record.At = l.newForwarderCursor.At
	}

	record.V = 1 // record format version
	record.Room = l.Room
	record.Name = l.Name
	record.Holder = l.WorkerID
	record.Since = l.ServerTime().UTC()
	record.Ended = false
	stored, err := l.putRecord(ctx, record)
	mayStartAnyway := force && bus.CodeOf(err) == bus.Unavailable && ctx.Err() == nil
	if err != nil && !mayStartAnyway {
		return err
	}

	if err != nil {
		stored = record // after a forced start, work from the unwritten record
	}
	l.becomeActive(stored, err)

	switch {
	case canRecoverCursor:
		l.WarnAlways("the saved position of forwarder %s is gone from the cluster (such as after a restore). This process remembers the "+
			"position, and continues with message %d",
			l.Name, record.Next)
	case hasNoStoredCursor:
		l.Infof("forwarder %s of room %s is new, and begins with message %d", l.Name, l.Room, record.Next)
	case previousWorker != "" && previousWorker != l.WorkerID:
		l.Infof("forwarder process %s stopped responding: this process takes over at message %d", previousWorker, record.Next)
	default:
		l.Infof("this process works on forwarder %s of room %s, starting at message %d", l.Name, l.Room, record.Next)
	}
	return nil
}

// becomeActive makes this process the active worker, with record as its lease record. writeErr is nil, unless the start
// was forced although the record couldn't be written.
func (l *Lease) becomeActive(record bus.ForwardInfo, writeErr error) {
	l.newForwarderCursor = bus.Forward{}

	l.failingSince = time.Time{}
	if writeErr != nil {
		// recordWriteResult warns once writes have been failing for takeoverTimeout. The caller has already waited that
		// long, so count that time.
		l.failingSince = time.Now().Add(-takeoverTimeout)
	}
	l.recordWriteResult(writeErr)

	l.mu.Lock()
	defer l.mu.Unlock()
	l.record = record
}

func (l *Lease) putRecord(ctx context.Context, record bus.ForwardInfo) (bus.ForwardInfo, error) {
	return l.doRequest(ctx, func(ctx context.Context) (bus.ForwardInfo, time.Time, error) {
		return l.API.UpdateForwarder(ctx, l.Room, l.Name, record.Forward, record.Revision)
	})
}

// doRequest calls request with a timeout and, on success, records the server time from the response.
func (l *Lease) doRequest(
	ctx context.Context, request func(context.Context) (bus.ForwardInfo, time.Time, error)) (bus.ForwardInfo, error,
) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	record, serverTime, err := request(ctx)
	if err == nil {
		l.mu.Lock()
		l.serverTime = serverTime
		l.lastResponseAt = time.Now()
		l.mu.Unlock()
	}
	return record, err
}

// renewLoop rewrites the lease record periodically, and whenever it changes, until ctx is canceled.
func (l *Lease) renewLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(renewInterval):
		case <-l.recordChanged:
		}

		l.renew(ctx)
		if tick.Pause(ctx, minWriteInterval) != nil {
			return
		}
	}
}

// renew rewrites the lease record, and cancels this worker's work if another process has taken over. It finishes the
// write even if ctx is canceled, because the next write is a compare-and-set that needs the resulting revision.
func (l *Lease) renew(ctx context.Context) {
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	ctx = context.WithoutCancel(ctx)

	l.mu.Lock()
	record := l.record
	l.mu.Unlock()
	stored, err := l.putRecord(ctx, record)

	// A conflict means that another process has taken over, or that the response to an earlier write of ours was lost.
	// Read the record to find out. In the second case, adopt its revision.
	if bus.CodeOf(err) == bus.Conflict {
		stored, err = l.doRequest(ctx, l.readState)
		if err == nil && stored.Holder != record.Holder {
			l.cancelWork(errLeaseLost)
			return
		}
	}

	l.recordWriteResult(err)
	if err == nil {
		l.mu.Lock()
		l.record.Revision = stored.Revision
		l.mu.Unlock()
	}
}

// recordWriteResult tracks the outcome of writing the lease record. It warns if writes keep failing for longer than a leader
// election takes, and reports when they recover. The caller must hold writeMu, unless no write is running.
func (l *Lease) recordWriteResult(err error) {
	if err == nil {
		if !l.warnedAt.IsZero() {
			l.Infof("the cursor of forwarder %s is stored again, so a restart will resume from the current position", l.Name)
		}
		l.failingSince = time.Time{}
		l.warnedAt = time.Time{}
		return
	}

	l.failingSince = cmp.Or(l.failingSince, time.Now())
	if time.Since(l.failingSince) >= takeoverTimeout && time.Since(l.warnedAt) >= warnInterval {
		l.warnedAt = time.Now()
		l.WarnAlways("the cursor of forwarder %s cannot be stored: %v. Until this is fixed, a restart or failover won't resume from the "+
			"current position, and messages may be forwarded twice", l.Name, err)
	}
}

// RenewIfStale renews the lease unless it was renewed recently. Call it before running a command, because this process may
// have been paused and replaced by another worker. In that case the work's context is canceled.
func (l *Lease) RenewIfStale(ctx context.Context) {
	l.mu.Lock()
	// Use the wall clock as well, because the monotonic clock stops while the host sleeps.
	age := max(time.Since(l.lastResponseAt), time.Now().Round(0).Sub(l.lastResponseAt.Round(0)))
	l.mu.Unlock()

	if age >= 2*renewInterval {
		l.renew(ctx)
	}
}

// Advance moves the forwarder's cursor to sequence number next. The cursor is stored asynchronously.
func (l *Lease) Advance(next uint64, at time.Time) {
	l.updateRecord(func(record *bus.ForwardInfo) bool {
		same := record.Next == next
		record.Next = next
		record.At = at
		return !same
	})
}

// SetStalled marks the forwarder as stalled, recording why and since when its destination has been rejecting messages. A nil
// error clears the mark.
func (l *Lease) SetStalled(cause error) {
	now := l.ServerTime().UTC()
	l.updateRecord(func(record *bus.ForwardInfo) bool {
		stalledSince := record.Stuck // nil unless already stalled
		record.Stuck = nil
		record.Why = ""
		if cause != nil {
			record.Stuck = cmp.Or(stalledSince, &now)
			record.Why = stallReason(cause)
		}
		return (stalledSince == nil) != (cause == nil) // write soon only if the stall began or ended
	})
}

// stallReason returns the text of cause in a form that the API accepts.
func stallReason(cause error) string {
	return bus.Truncate(strings.ToValidUTF8(cause.Error(), "\uFFFD"), maxReasonBytes)
}

// updateRecord applies update to the local copy of the lease record. If update returns true, the record is written to
// the cluster soon instead of at the next periodic renewal.
func (l *Lease) updateRecord(update func(*bus.ForwardInfo) bool) {
	l.mu.Lock()
	writeSoon := update(&l.record)
	l.mu.Unlock()

	if writeSoon {
		select {
		case l.recordChanged <- struct{}{}:
		default: // a write is already pending
		}
	}
}

// release gives up the lease, so that a standby worker can take over immediately.
func (l *Lease) release(ctx context.Context) {
	l.updateRecord(func(f *bus.ForwardInfo) bool { f.Holder = ""; return false })
	l.writeMu.Lock()
	l.failingSince = cmp.Or(l.failingSince, time.Now()).Add(-takeoverTimeout) // backdated, to warn immediately if this last write fails
	l.writeMu.Unlock()
	l.renew(ctx)
}
