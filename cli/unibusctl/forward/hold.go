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
	// The active worker writes the record every renewInterval, and standby workers read it every pollInterval.
	beat, look = 2 * time.Second, time.Second
	// takeoverTimeout is how long the record may stay unchanged before a standby worker takes over.
	patience = 5 * time.Second
	// requestTimeout limits one request. It is also the time that the active worker gets to renew its lease
	// after an outage.
	recovery = 3 * time.Second
	// minWriteInterval is the pause between two writes while the cursor moves quickly.
	apart = 300 * time.Millisecond
	// warnInterval is the time between two warnings that the record cannot be written.
	warnAgain = 5 * time.Minute
)

// errLeaseLost cancels the work of a worker that another process has replaced.
var errTaken = errors.New("another process has taken over")

// Lease elects one active worker among the processes with the same user, room and forwarder name, and stores the
// forwarder's cursor on the bus.
//
// An active worker that cannot write the record warns and continues: without a quorum no standby can replace it,
// and a duplicate is better than a lost message. For the same reason, a process that cannot write starts working
// if the record shows no active worker.
type Hold struct {
	*term.Console
	API  *client.Client
	Room bus.RoomID
	Name bus.HookName
	Me   string // MACHINE/PROCESS

	writing sync.Mutex // held while the record is written; before mu
	end     context.CancelCauseFunc
	failing time.Time // when writes of the record began to fail; zero: they succeed
	warned  time.Time // time of the last warning about failed writes

	// Only the goroutine of Run uses these cursors.
	last  bus.Forward // the newest one that this process has read or reached
	first bus.Forward // start of a new forwarder; "now" must not move while the record cannot be written

	mu      sync.Mutex
	f       bus.ForwardInfo
	now     time.Time // server time in the last response
	heard   time.Time // local time of that response
	changed chan struct{}
}

// Run acquires the lease, and runs work from the stored cursor. If another process takes over, it cancels work's
// context and waits again. begin returns the initial cursor of a new forwarder. Run returns when ctx ends, or
// when work fails with a permanent error.
func (h *Hold) Run(ctx context.Context, begin func(context.Context) (uint64, time.Time, error), work func(ctx context.Context, next uint64, at time.Time) error) error {
	h.changed = make(chan struct{}, 1)
	for {
		if err := h.acquire(ctx, begin); err != nil {
			return err
		}
		working, end := context.WithCancelCause(ctx)
		h.end = end
		kept := make(chan struct{})
		go func() {
			defer close(kept)
			h.keep(working)
		}()
		err := work(working, h.f.Next, h.f.At)
		end(err)
		<-kept
		h.last = h.f.Forward
		taken := errors.Is(context.Cause(working), errTaken)
		if !taken {
			h.release(context.WithoutCancel(ctx))
		}
		if ctx.Err() != nil || !taken && bus.CodeOf(err) != bus.Unavailable {
			return err
		}
		if !taken { // a node may have died together with the previous worker
			h.Say("WARNING: %v; trying again", err)
		}
		if err := pause(ctx, look); err != nil {
			return err
		}
	}
}

func (h *Hold) record() client.Forward { return h.API.Forward(h.Room, h.Name) }

func pause(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(d):
		return nil
	}
}

// ServerTime returns the current time of the cluster, even if the local clock is wrong.
func (h *Hold) Time() time.Time {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.now.Add(time.Since(h.heard))
}

// acquire blocks until this process is the active worker.
func (h *Hold) acquire(ctx context.Context, begin func(context.Context) (uint64, time.Time, error)) error {
	var seen uint64      // the latest revision written by another worker
	var silent time.Time // local time at which that revision was first seen
	var told string
	var refused time.Time // when the record became readable but not writable
	for {
		f, err := h.ask(ctx, h.record().Read)
		switch code := bus.CodeOf(err); {
		case err == nil:
		case code == bus.Unavailable, code == bus.NotFound: // NotFound: all nodes are of an older build
			silent, refused = time.Now().Add(recovery-patience), time.Time{} // the active worker could not write either
			if told != string(code) {
				told = string(code)
				h.Say("WARNING: cannot read which worker has forwarder %s: %v", h.Name, err)
			}
		default:
			return err
		}
		if err == nil && f.Revision != seen {
			if seen, refused = f.Revision, (time.Time{}); f.Revision > 0 {
				h.last = f.Forward
			}
			if silent = time.Now(); h.Time().Sub(f.Seen) > bus.ForwardSilence {
				silent = time.Time{}
			}
		}
		if err == nil && (f.Holder == "" || f.Holder == h.Me || time.Since(silent) >= patience) {
			refused = cmp.Or(refused, time.Now())
			if err = h.take(ctx, f, begin, time.Since(refused) >= patience); err == nil {
				return nil
			}
			if code := bus.CodeOf(err); code != bus.Conflict && code != bus.Unavailable {
				return err
			}
			if told != err.Error() && time.Since(refused) >= patience {
				told = err.Error()
				h.WarnAlways("forwarder %s cannot start yet: %v", h.Name, err)
			}
		} else if err == nil && told != f.Holder {
			told = f.Holder
			h.Say("%s works on forwarder %s of room %s; waiting to take over", f.Holder, h.Name, h.Room)
		}
		if err := pause(ctx, look); err != nil {
			return err
		}
	}
}

// tryAcquire makes this process the active worker, unless another one was faster. With force it also succeeds if
// the record cannot be written now.
func (h *Hold) take(ctx context.Context, f bus.ForwardInfo, begin func(context.Context) (uint64, time.Time, error), anyway bool) (err error) {
	before := f.Holder
	fresh := f.Revision == 0 || f.Ended
	vanished := f.Revision == 0 && h.last.Next > 0 && !h.last.Ended // backups have no cursors
	if fresh && !vanished && h.first.Next == 0 {
		if h.first.Next, h.first.At, err = begin(ctx); err != nil {
			h.first.Next = 0
			return err
		}
	}
	switch {
	case vanished:
		f.Next, f.At = h.last.Next, h.last.At
	case fresh:
		f.Next, f.At = h.first.Next, h.first.At
	}
	f.V, f.Room, f.Name, f.Holder, f.Since, f.Ended = 1, h.Room, h.Name, h.Me, h.Time().UTC(), false
	got, err := h.put(ctx, f)
	if err != nil && (!anyway || bus.CodeOf(err) != bus.Unavailable || ctx.Err() != nil) {
		return err
	}
	if h.failing, h.first = (time.Time{}), (bus.Forward{}); err != nil {
		got, h.failing = f, time.Now().Add(-patience)
	}
	h.noteWrite(err)
	h.mu.Lock()
	h.f = got
	h.mu.Unlock()
	switch {
	case vanished:
		h.WarnAlways("the cursor of forwarder %s is gone, as after a restore: this process continues with message %d, where it was", h.Name, f.Next)
	case fresh:
		h.Say("forwarder %s of room %s is new, and begins with message %d", h.Name, h.Room, f.Next)
	case before != "" && before != h.Me:
		h.Say("%s is silent: this process takes over at message %d", before, f.Next)
	default:
		h.Say("this process works on forwarder %s of room %s, from message %d on", h.Name, h.Room, f.Next)
	}
	return nil
}

func (h *Hold) put(ctx context.Context, f bus.ForwardInfo) (bus.ForwardInfo, error) {
	return h.ask(ctx, func(ctx context.Context) (bus.ForwardInfo, time.Time, error) {
		return h.record().Keep(ctx, f.Forward, f.Revision)
	})
}

// doRequest makes one request, and records the server time of the response.
func (h *Hold) ask(ctx context.Context, request func(context.Context) (bus.ForwardInfo, time.Time, error)) (bus.ForwardInfo, error) {
	ctx, cancel := context.WithTimeout(ctx, recovery)
	defer cancel()
	f, now, err := request(ctx)
	if err == nil {
		h.mu.Lock()
		h.now, h.heard = now, time.Now()
		h.mu.Unlock()
	}
	return f, err
}

// renewLoop renews the record until ctx ends.
func (h *Hold) keep(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(beat):
		case <-h.changed:
		}
		h.write(ctx)
		if pause(ctx, apart) != nil {
			return
		}
	}
}

// renew writes the record, and cancels the work if another process has taken over. It ignores the cancellation
// of ctx, because the next write needs the resulting revision.
func (h *Hold) write(ctx context.Context) {
	h.writing.Lock()
	defer h.writing.Unlock()
	ctx = context.WithoutCancel(ctx)
	h.mu.Lock()
	f := h.f
	h.mu.Unlock()
	got, err := h.put(ctx, f)
	if bus.CodeOf(err) == bus.Conflict { // also happens if the response to our own write was lost
		got, err = h.ask(ctx, h.record().Read)
		if err == nil && got.Holder != f.Holder {
			h.end(errTaken)
			return
		}
	}
	if h.noteWrite(err); err == nil {
		h.mu.Lock()
		h.f.Revision = got.Revision
		h.mu.Unlock()
	}
}

// recordWriteResult warns if writes fail for longer than an election takes, and reports when they recover. The
// caller holds writeMu, or no write is running.
func (h *Hold) noteWrite(err error) {
	if err == nil {
		if !h.warned.IsZero() {
			h.Say("the cursor of forwarder %s is stored again", h.Name)
		}
		h.failing, h.warned = time.Time{}, time.Time{}
		return
	}
	if h.failing = cmp.Or(h.failing, time.Now()); time.Since(h.failing) >= patience && time.Since(h.warned) >= warnAgain {
		h.warned = time.Now()
		h.WarnAlways("the cursor of forwarder %s cannot be stored: %v. Until it can, a restart does not continue here, and other processes may repeat messages", h.Name, err)
	}
}

// RenewIfStale renews the record before a command runs, unless it was renewed recently. This process may have
// been frozen and replaced, in which case ctx is cancelled.
func (h *Hold) Sure(ctx context.Context) {
	h.mu.Lock()
	silent := max(time.Since(h.heard), time.Now().Round(0).Sub(h.heard.Round(0))) // the monotonic clock stops while the machine sleeps
	h.mu.Unlock()
	if silent >= 2*beat {
		h.write(ctx)
	}
}

// Advance moves the cursor, which is stored asynchronously.
func (h *Hold) Done(next uint64, at time.Time) {
	h.change(func(f *bus.ForwardInfo) bool {
		same := f.Next == next
		f.Next, f.At = next, at
		return !same
	})
}

// SetStalled records why and since when the target rejects messages. nil clears the stall.
func (h *Hold) Trouble(why error) {
	now := h.Time().UTC()
	h.change(func(f *bus.ForwardInfo) bool {
		was := f.Stuck
		if f.Stuck, f.Why = nil, ""; why != nil {
			f.Stuck, f.Why = cmp.Or(was, &now), bus.Beginning(strings.ToValidUTF8(why.Error(), "\uFFFD"), 300)
		}
		return (was == nil) != (why == nil)
	})
}

func (h *Hold) change(do func(*bus.ForwardInfo) bool) {
	h.mu.Lock()
	soon := do(&h.f)
	h.mu.Unlock()
	if soon {
		select {
		case h.changed <- struct{}{}:
		default:
		}
	}
}

// release gives up the lease, so that a standby worker can take over immediately.
func (h *Hold) release(ctx context.Context) {
	h.change(func(f *bus.ForwardInfo) bool { f.Holder = ""; return false })
	h.writing.Lock()
	h.failing = cmp.Or(h.failing, time.Now()).Add(-patience) // warn now if this last write fails
	h.writing.Unlock()
	h.write(ctx)
}
