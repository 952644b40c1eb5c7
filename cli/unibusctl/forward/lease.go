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
	"unibus.internal/cli/unibusctl/term"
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
)

// errLeaseLost cancels the work of a worker that another process has replaced.
var errLeaseLost = errors.New("another process has taken over")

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
func (h *Lease) Run(
	ctx context.Context, begin func(context.Context) (uint64, time.Time, error),
	work func(ctx context.Context, next uint64, at time.Time) error,
) error {
	h.changed = make(chan struct{}, 1)
	for {
		if err := h.acquire(ctx, begin); err != nil {
			return err
		}
		workCtx, end := context.WithCancelCause(ctx)
		h.cancelWork = end
		renewDone := make(chan struct{})
		go func() {
			defer close(renewDone)
			h.renewLoop(workCtx)
		}()
		err := work(workCtx, h.info.Next, h.info.At)
		end(err)
		<-renewDone
		h.lastCursor = h.info.Forward
		leaseLost := errors.Is(context.Cause(workCtx), errLeaseLost)
		if !leaseLost {
			h.release(context.WithoutCancel(ctx))
		}
		if ctx.Err() != nil || !leaseLost && bus.CodeOf(err) != bus.Unavailable {
			return err
		}
		if !leaseLost { // a node may have died together with the previous worker
			h.Infof("WARNING: %v; trying again", err)
		}
		if err := sleep(ctx, pollInterval); err != nil {
			return err
		}
	}
}

// readState fetches the stored state of the forwarder.
func (h *Lease) readState(ctx context.Context) (bus.ForwardInfo, time.Time, error) {
	return h.API.Forwarder(ctx, h.Room, h.Name)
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
func (h *Lease) ServerTime() time.Time {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.serverTime.Add(time.Since(h.lastResponseAt))
}

// acquire blocks until this process is the active worker.
func (h *Lease) acquire(ctx context.Context, begin func(context.Context) (uint64, time.Time, error)) error {
	var seenRevision uint64      // the latest revision written by another worker
	var unchangedSince time.Time // local time at which that revision was first seen
	var lastNotice string
	var unwritableSince time.Time // when the record became readable but not writable
	for {
		f, err := h.doRequest(ctx, h.readState)
		switch code := bus.CodeOf(err); {
		case err == nil:
		case code == bus.Unavailable, code == bus.NotFound: // NotFound: all nodes are of an older build
			// the active worker could not write either
			unchangedSince, unwritableSince = time.Now().Add(requestTimeout-takeoverTimeout), time.Time{}
			if lastNotice != string(code) {
				lastNotice = string(code)
				h.Infof("WARNING: cannot read which worker has forwarder %s: %v", h.Name, err)
			}
		default:
			return err
		}
		if err == nil && f.Revision != seenRevision {
			if seenRevision, unwritableSince = f.Revision, (time.Time{}); f.Revision > 0 {
				h.lastCursor = f.Forward
			}
			if unchangedSince = time.Now(); h.ServerTime().Sub(f.Seen) > bus.ForwarderTimeout {
				unchangedSince = time.Time{}
			}
		}
		if err == nil && (f.Holder == "" || f.Holder == h.WorkerID || time.Since(unchangedSince) >= takeoverTimeout) {
			unwritableSince = cmp.Or(unwritableSince, time.Now())
			if err = h.tryAcquire(ctx, f, begin, time.Since(unwritableSince) >= takeoverTimeout); err == nil {
				return nil
			}
			if code := bus.CodeOf(err); code != bus.Conflict && code != bus.Unavailable {
				return err
			}
			if lastNotice != err.Error() && time.Since(unwritableSince) >= takeoverTimeout {
				lastNotice = err.Error()
				h.WarnAlways("forwarder %s cannot start yet: %v", h.Name, err)
			}
		} else if err == nil && lastNotice != f.Holder {
			lastNotice = f.Holder
			h.Infof("%s works on forwarder %s of room %s; waiting to take over", f.Holder, h.Name, h.Room)
		}
		if err := sleep(ctx, pollInterval); err != nil {
			return err
		}
	}
}

// tryAcquire tries to make this process the active worker by writing the lease record. It fails if another process wrote the
// record first. With force it succeeds even if the record cannot be written now.
func (h *Lease) tryAcquire(
	ctx context.Context, f bus.ForwardInfo, begin func(context.Context) (uint64, time.Time, error), force bool) (err error,
) {
	previousWorker := f.Holder
	fresh := f.Revision == 0 || f.Ended
	cursorLost := f.Revision == 0 && h.lastCursor.Next > 0 && !h.lastCursor.Ended // backups have no cursors
	if fresh && !cursorLost && h.initialCursor.Next == 0 {
		if h.initialCursor.Next, h.initialCursor.At, err = begin(ctx); err != nil {
			h.initialCursor.Next = 0
			return err
		}
	}
	switch {
	case cursorLost:
		f.Next, f.At = h.lastCursor.Next, h.lastCursor.At
	case fresh:
		f.Next, f.At = h.initialCursor.Next, h.initialCursor.At
	}
	f.V, f.Room, f.Name, f.Holder, f.Since, f.Ended = 1, h.Room, h.Name, h.WorkerID, h.ServerTime().UTC(), false
	got, err := h.putRecord(ctx, f)
	if err != nil && (!force || bus.CodeOf(err) != bus.Unavailable || ctx.Err() != nil) {
		return err
	}
	if h.failingSince, h.initialCursor = (time.Time{}), (bus.Forward{}); err != nil {
		got, h.failingSince = f, time.Now().Add(-takeoverTimeout)
	}
	h.recordWriteResult(err)
	h.mu.Lock()
	h.info = got
	h.mu.Unlock()
	switch {
	case cursorLost:
		h.WarnAlways("the cursor of forwarder %s is gone, as after a restore: this process continues with message %d, where it was",
			h.Name, f.Next)
	case fresh:
		h.Infof("forwarder %s of room %s is new, and begins with message %d", h.Name, h.Room, f.Next)
	case previousWorker != "" && previousWorker != h.WorkerID:
		h.Infof("%s is silent: this process takes over at message %d", previousWorker, f.Next)
	default:
		h.Infof("this process works on forwarder %s of room %s, from message %d on", h.Name, h.Room, f.Next)
	}
	return nil
}

func (h *Lease) putRecord(ctx context.Context, f bus.ForwardInfo) (bus.ForwardInfo, error) {
	return h.doRequest(ctx, func(ctx context.Context) (bus.ForwardInfo, time.Time, error) {
		return h.API.UpdateForwarder(ctx, h.Room, h.Name, f.Forward, f.Revision)
	})
}

// doRequest calls request with a timeout and, on success, records the server time from the response.
func (h *Lease) doRequest(
	ctx context.Context, request func(context.Context) (bus.ForwardInfo, time.Time, error)) (bus.ForwardInfo, error,
) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	f, now, err := request(ctx)
	if err == nil {
		h.mu.Lock()
		h.serverTime, h.lastResponseAt = now, time.Now()
		h.mu.Unlock()
	}
	return f, err
}

// renewLoop rewrites the lease record periodically, and whenever it changes, until ctx is done.
func (h *Lease) renewLoop(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(renewInterval):
		case <-h.changed:
		}
		h.renew(ctx)
		if sleep(ctx, minWriteInterval) != nil {
			return
		}
	}
}

// renew rewrites the lease record, and cancels this worker's work if another process has taken over. It ignores the
// cancellation of ctx, because the next write needs the resulting revision.
func (h *Lease) renew(ctx context.Context) {
	h.writeMu.Lock()
	defer h.writeMu.Unlock()
	ctx = context.WithoutCancel(ctx)
	h.mu.Lock()
	f := h.info
	h.mu.Unlock()
	got, err := h.putRecord(ctx, f)
	if bus.CodeOf(err) == bus.Conflict { // also happens if the response to our own write was lost
		got, err = h.doRequest(ctx, h.readState)
		if err == nil && got.Holder != f.Holder {
			h.cancelWork(errLeaseLost)
			return
		}
	}
	if h.recordWriteResult(err); err == nil {
		h.mu.Lock()
		h.info.Revision = got.Revision
		h.mu.Unlock()
	}
}

// recordWriteResult tracks the outcome of writing the lease record. It warns if writes keep failing for longer than a leader
// election takes, and reports when they recover. The caller must hold writeMu, unless no write is running.
func (h *Lease) recordWriteResult(err error) {
	if err == nil {
		if !h.warnedAt.IsZero() {
			h.Infof("the cursor of forwarder %s is stored again", h.Name)
		}
		h.failingSince, h.warnedAt = time.Time{}, time.Time{}
		return
	}
	if h.failingSince = cmp.Or(h.failingSince, time.Now()); time.Since(h.failingSince) >= takeoverTimeout &&
		time.Since(h.warnedAt) >= warnInterval {
		h.warnedAt = time.Now()
		h.WarnAlways("the cursor of forwarder %s cannot be stored: %v. Until it can, a restart does not continue here, and other processes may repeat messages", h.Name, err)
	}
}

// RenewIfStale renews the lease unless it was renewed recently. Call it before running a command, because this process may
// have been paused and replaced by another worker. In that case the work's context is canceled.
func (h *Lease) RenewIfStale(ctx context.Context) {
	h.mu.Lock()
	// the monotonic clock stops while the machine sleeps
	age := max(time.Since(h.lastResponseAt), time.Now().Round(0).Sub(h.lastResponseAt.Round(0)))
	h.mu.Unlock()
	if age >= 2*renewInterval {
		h.renew(ctx)
	}
}

// Advance moves the forwarder's cursor to sequence number next. The cursor is stored asynchronously.
func (h *Lease) Advance(next uint64, at time.Time) {
	h.updateRecord(func(f *bus.ForwardInfo) bool {
		same := f.Next == next
		f.Next, f.At = next, at
		return !same
	})
}

// SetStalled marks the forwarder as stalled, recording why and since when its destination has been rejecting messages. A nil
// error clears the mark.
func (h *Lease) SetStalled(why error) {
	now := h.ServerTime().UTC()
	h.updateRecord(func(f *bus.ForwardInfo) bool {
		was := f.Stuck
		if f.Stuck, f.Why = nil, ""; why != nil {
			f.Stuck, f.Why = cmp.Or(was, &now), bus.Truncate(strings.ToValidUTF8(why.Error(), "\uFFFD"), 300)
		}
		return (was == nil) != (why == nil)
	})
}

func (h *Lease) updateRecord(do func(*bus.ForwardInfo) bool) {
	h.mu.Lock()
	writeSoon := do(&h.info)
	h.mu.Unlock()
	if writeSoon {
		select {
		case h.changed <- struct{}{}:
		default:
		}
	}
}

// release gives up the lease, so that a standby worker can take over immediately.
func (h *Lease) release(ctx context.Context) {
	h.updateRecord(func(f *bus.ForwardInfo) bool { f.Holder = ""; return false })
	h.writeMu.Lock()
	h.failingSince = cmp.Or(h.failingSince, time.Now()).Add(-takeoverTimeout) // warn now if this last write fails
	h.writeMu.Unlock()
	h.renew(ctx)
}
