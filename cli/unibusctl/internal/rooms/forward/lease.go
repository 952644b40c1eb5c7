package forward

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/term"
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
	*term.Console
	API      *client.Client
	Room     bus.RoomID
	Name     bus.HookName
	WorkerID string // identifies this worker, as MACHINE/PROCESS

	writeMu      sync.Mutex // held while the record is written; lock it before mu
	cancelWork   context.CancelCauseFunc
	failingSince time.Time // when writes of the record began to fail; zero: they succeed
	warnedAt     time.Time // time of the last warning about failed writes

	// lastCursor and initialCursor are accessed only by the goroutine that calls Run.
	lastCursor    bus.Forward // the newest one that this process has read or reached
	initialCursor bus.Forward // start of a new forwarder; "now" must not move while the record cannot be written

	mu             sync.Mutex
	info           bus.ForwardInfo
	serverTime     time.Time // server time in the last response
	lastResponseAt time.Time // local time of that response
	changed        chan struct{}
}

// Run acquires the lease, and runs work from the stored cursor. If another process takes over, it cancels work's
// context and waits again. begin returns the initial cursor of a new forwarder. Run returns when ctx ends, or
// when work fails with a permanent error.
func (l *Lease) Run(
	ctx context.Context, begin func(context.Context) (uint64, time.Time, error),
	work func(ctx context.Context, next uint64, at time.Time) error,
) error {
	l.changed = make(chan struct{}, 1)
	for {
		if err := l.acquire(ctx, begin); err != nil {
			return err
		}
		workCtx, end := context.WithCancelCause(ctx)
		l.cancelWork = end
		renewDone := make(chan struct{})
		go func() {
			defer close(renewDone)
			l.renewLoop(workCtx)
		}()
		err := work(workCtx, l.info.Next, l.info.At)
		end(err)
		<-renewDone
		l.lastCursor = l.info.Forward
		leaseLost := errors.Is(context.Cause(workCtx), errLeaseLost)
		if !leaseLost {
			l.release(context.WithoutCancel(ctx))
		}
		mayRetry := leaseLost || bus.CodeOf(err) == bus.Unavailable
		if ctx.Err() != nil || !mayRetry {
			return err
		}
		if !leaseLost { // a node may have died together with the previous worker
			l.Infof("WARNING: %v; trying again", err)
		}
		if err := sleep(ctx, pollInterval); err != nil {
			return err
		}
	}
}

// readState fetches the stored state of the forwarder.
func (l *Lease) readState(ctx context.Context) (bus.ForwardInfo, time.Time, error) {
	return l.API.Forwarder(ctx, l.Room, l.Name)
}

func sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(d):
		return nil
	}
}

// ServerTime returns the current time of the cluster, even if the local clock is wrong.
func (l *Lease) ServerTime() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.serverTime.Add(time.Since(l.lastResponseAt))
}

// standby is what a process remembers while it waits for the lease. Its times are local.
type standby struct {
	seenRevision    uint64    // the latest revision written by another worker
	unchangedSince  time.Time // when that revision was first seen
	unwritableSince time.Time // when the record became readable but not writable
	lastNotice      string
}

// isNewNotice reports whether the notice with this key differs from the previous one, and remembers it.
func (s *standby) isNewNotice(key string) bool {
	isNew := s.lastNotice != key
	s.lastNotice = key
	return isNew
}

// acquire blocks until this process is the active worker.
func (l *Lease) acquire(ctx context.Context, begin func(context.Context) (uint64, time.Time, error)) error {
	var s standby
	for {
		f, err := l.doRequest(ctx, l.readState)
		switch code := bus.CodeOf(err); {
		case err == nil:
			if isActive, err := l.takeOverIfFree(ctx, &s, f, begin); isActive || err != nil {
				return err
			}
		case code == bus.NotFound && l.isOutsideRoom(ctx):
			return err
		case code == bus.Unavailable, code == bus.NotFound: // NotFound: all nodes are of an older build
			// the active worker could not write either
			s.unchangedSince = time.Now().Add(requestTimeout - takeoverTimeout)
			s.unwritableSince = time.Time{}
			if s.isNewNotice(string(code)) {
				l.Infof("WARNING: cannot find out which process is running forwarder %s: %v", l.Name, err)
			}
		default:
			return err
		}
		if err := sleep(ctx, pollInterval); err != nil {
			return err
		}
	}
}

// takeOverIfFree tries to acquire the lease, unless its record f shows another worker that is alive. It returns only errors that
// another attempt would not cure.
func (l *Lease) takeOverIfFree(
	ctx context.Context, s *standby, f bus.ForwardInfo, begin func(context.Context) (uint64, time.Time, error),
) (isActive bool, err error) {
	if f.Revision != s.seenRevision {
		s.seenRevision = f.Revision
		s.unwritableSince = time.Time{}
		s.unchangedSince = time.Now()
		if l.ServerTime().Sub(f.Seen) > bus.ForwarderTimeout {
			s.unchangedSince = time.Time{}
		}
		if f.Revision > 0 {
			l.lastCursor = f.Forward
		}
	}
	isFree := f.Holder == "" || f.Holder == l.WorkerID || time.Since(s.unchangedSince) >= takeoverTimeout
	if !isFree {
		if s.isNewNotice(f.Holder) {
			l.Infof("process %s is running forwarder %s of room %s; waiting to take over", f.Holder, l.Name, l.Room)
		}
		return false, nil
	}
	s.unwritableSince = cmp.Or(s.unwritableSince, time.Now())
	err = l.tryAcquire(ctx, f, begin, time.Since(s.unwritableSince) >= takeoverTimeout)
	if code := bus.CodeOf(err); code != bus.Conflict && code != bus.Unavailable {
		return err == nil, err
	}
	if time.Since(s.unwritableSince) >= takeoverTimeout && s.isNewNotice(err.Error()) {
		l.WarnAlways("forwarder %s cannot start yet: %v", l.Name, err)
	}
	return false, nil
}

// isOutsideRoom reports whether the nodes confirm that the user is not a member of the room. Admins and auditors can open such a
// room, and would otherwise wait for ever for its lease.
func (l *Lease) isOutsideRoom(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	me, err := l.API.Me(ctx)
	return err == nil && !slices.ContainsFunc(me.Rooms, func(g bus.RoomGrant) bool { return g.Room == l.Room })
}

// tryAcquire tries to make this process the active worker by writing the lease record. It fails if another process wrote the
// record first. With force it succeeds even if the record cannot be written now.
func (l *Lease) tryAcquire(
	ctx context.Context, f bus.ForwardInfo, begin func(context.Context) (uint64, time.Time, error), force bool) (err error,
) {
	previousWorker := f.Holder
	fresh := f.Revision == 0 || f.Ended
	cursorLost := f.Revision == 0 && l.lastCursor.Next > 0 && !l.lastCursor.Ended // backups have no cursors
	if fresh && !cursorLost && l.initialCursor.Next == 0 {
		if l.initialCursor.Next, l.initialCursor.At, err = begin(ctx); err != nil {
			l.initialCursor.Next = 0
			return err
		}
	}
	switch {
	case cursorLost:
		f.Next = l.lastCursor.Next
		f.At = l.lastCursor.At
	case fresh:
		f.Next = l.initialCursor.Next
		f.At = l.initialCursor.At
	}
	f.V = 1
	f.Room = l.Room
	f.Name = l.Name
	f.Holder = l.WorkerID
	f.Since = l.ServerTime().UTC()
	f.Ended = false
	got, err := l.putRecord(ctx, f)
	mayStartAnyway := force && bus.CodeOf(err) == bus.Unavailable && ctx.Err() == nil
	if err != nil && !mayStartAnyway {
		return err
	}
	l.failingSince = time.Time{}
	l.initialCursor = bus.Forward{}
	if err != nil {
		got = f
		l.failingSince = time.Now().Add(-takeoverTimeout)
	}
	l.recordWriteResult(err)
	l.mu.Lock()
	l.info = got
	l.mu.Unlock()
	switch {
	case cursorLost:
		l.WarnAlways("the saved position of forwarder %s is gone from the cluster (such as after a restore). This process remembers the "+
			"position, and continues with message %d",
			l.Name, f.Next)
	case fresh:
		l.Infof("forwarder %s of room %s is new, and begins with message %d", l.Name, l.Room, f.Next)
	case previousWorker != "" && previousWorker != l.WorkerID:
		l.Infof("forwarder process %s stopped responding: this process takes over at message %d", previousWorker, f.Next)
	default:
		l.Infof("this process works on forwarder %s of room %s, starting at message %d", l.Name, l.Room, f.Next)
	}
	return nil
}

func (l *Lease) putRecord(ctx context.Context, f bus.ForwardInfo) (bus.ForwardInfo, error) {
	return l.doRequest(ctx, func(ctx context.Context) (bus.ForwardInfo, time.Time, error) {
		return l.API.UpdateForwarder(ctx, l.Room, l.Name, f.Forward, f.Revision)
	})
}

// doRequest calls request with a timeout and, on success, records the server time from the response.
func (l *Lease) doRequest(
	ctx context.Context, request func(context.Context) (bus.ForwardInfo, time.Time, error)) (bus.ForwardInfo, error,
) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	f, now, err := request(ctx)
	if err == nil {
		l.mu.Lock()
		l.serverTime = now
		l.lastResponseAt = time.Now()
		l.mu.Unlock()
	}
	return f, err
}

// renewLoop rewrites the lease record periodically, and whenever it changes, until ctx is done.
func (l *Lease) renewLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(renewInterval):
		case <-l.changed:
		}
		l.renew(ctx)
		if sleep(ctx, minWriteInterval) != nil {
			return
		}
	}
}

// renew rewrites the lease record, and cancels this worker's work if another process has taken over. It ignores the
// cancellation of ctx, because the next write needs the resulting revision.
func (l *Lease) renew(ctx context.Context) {
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	ctx = context.WithoutCancel(ctx)
	l.mu.Lock()
	f := l.info
	l.mu.Unlock()
	got, err := l.putRecord(ctx, f)
	if bus.CodeOf(err) == bus.Conflict { // also happens if the response to our own write was lost
		got, err = l.doRequest(ctx, l.readState)
		if err == nil && got.Holder != f.Holder {
			l.cancelWork(errLeaseLost)
			return
		}
	}
	if l.recordWriteResult(err); err == nil {
		l.mu.Lock()
		l.info.Revision = got.Revision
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
	// the monotonic clock stops while the machine sleeps
	age := max(time.Since(l.lastResponseAt), time.Now().Round(0).Sub(l.lastResponseAt.Round(0)))
	l.mu.Unlock()
	if age >= 2*renewInterval {
		l.renew(ctx)
	}
}

// Advance moves the forwarder's cursor to sequence number next. The cursor is stored asynchronously.
func (l *Lease) Advance(next uint64, at time.Time) {
	l.updateRecord(func(f *bus.ForwardInfo) bool {
		same := f.Next == next
		f.Next = next
		f.At = at
		return !same
	})
}

// SetStalled marks the forwarder as stalled, recording why and since when its destination has been rejecting messages. A nil
// error clears the mark.
func (l *Lease) SetStalled(why error) {
	now := l.ServerTime().UTC()
	l.updateRecord(func(f *bus.ForwardInfo) bool {
		was := f.Stuck
		f.Stuck = nil
		f.Why = ""
		if why != nil {
			f.Stuck = cmp.Or(was, &now)
			f.Why = bus.Truncate(strings.ToValidUTF8(why.Error(), "\uFFFD"), maxReasonBytes)
		}
		return (was == nil) != (why == nil)
	})
}

func (l *Lease) updateRecord(do func(*bus.ForwardInfo) bool) {
	l.mu.Lock()
	writeSoon := do(&l.info)
	l.mu.Unlock()
	if writeSoon {
		select {
		case l.changed <- struct{}{}:
		default:
		}
	}
}

// release gives up the lease, so that a standby worker can take over immediately.
func (l *Lease) release(ctx context.Context) {
	l.updateRecord(func(f *bus.ForwardInfo) bool { f.Holder = ""; return false })
	l.writeMu.Lock()
	l.failingSince = cmp.Or(l.failingSince, time.Now()).Add(-takeoverTimeout) // warn now if this last write fails
	l.writeMu.Unlock()
	l.renew(ctx)
}
