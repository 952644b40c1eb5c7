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
	// beat is how often the holder writes its record, and look how often the others read it.
	beat, look = 2 * time.Second, time.Second
	// patience is how long the record may stay the same until another process takes over.
	patience = 5 * time.Second
	// recovery is the time that the holder has to write when the bus works again after an
	// outage. It is also the limit of a request.
	recovery = 3 * time.Second
	// apart is the pause between two writes while many messages pass.
	apart = 300 * time.Millisecond
	// warnAgain is the time between two warnings that the record cannot be written.
	warnAgain = 5 * time.Minute
)

// errTaken ends the work of a holder that another process has replaced.
var errTaken = errors.New("another process has taken over")

// Hold keeps the place and the holder of a forward on the bus. Of all processes with the same
// user, room and name one works.
//
// A holder that cannot write its record goes on, and warns: without a quorum nobody can replace it,
// and a message twice is better than none. For the same reason a process starts to work if it
// can read that nobody else does, and cannot write.
type Hold struct {
	*term.Console
	API  *client.Client
	Room bus.RoomID
	Name bus.HookName
	Me   string // MACHINE/PROCESS

	writing sync.Mutex // held while the record is written; before mu
	end     context.CancelCauseFunc
	failing time.Time // since when the record cannot be written; zero: it can
	warned  time.Time // when that was last said

	// Only the goroutine of Run uses these cursors.
	last  bus.Forward // the newest one that this process has read or reached
	first bus.Forward // of a new forward; "now" must not move while the record cannot be written

	mu      sync.Mutex
	f       bus.ForwardInfo
	now     time.Time // of a node
	heard   time.Time // when it said so, by our clock
	changed chan struct{}
}

// Run waits until this process holds the forward, and runs work from its place on. If another
// process takes over, ctx of work ends, and Run waits again. begin returns the place of a new
// forward. Run ends with ctx, or with an error of work that does not pass by itself.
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
		if !taken { // a node died with the holder before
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

// Time returns the time of the nodes, also if the clock of this machine is wrong.
func (h *Hold) Time() time.Time {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.now.Add(time.Since(h.heard))
}

// acquire waits until this process holds the forward.
func (h *Hold) acquire(ctx context.Context, begin func(context.Context) (uint64, time.Time, error)) error {
	var seen uint64      // the revision that the others have written last
	var silent time.Time // since when it is that one, by our clock
	var told string
	var refused time.Time // since when the record can be read, and not written
	for {
		f, err := h.ask(ctx, h.record().Read)
		switch code := bus.CodeOf(err); {
		case err == nil:
		case code == bus.Unavailable, code == bus.NotFound: // NotFound: all nodes are of an older build
			silent, refused = time.Now().Add(recovery-patience), time.Time{} // the holder could not write either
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

// take makes this process the holder of a forward, if nobody was faster. With anyway it also does
// so if the record cannot be written now.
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

// ask makes one request, and notes the time of the node.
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

// keep renews the record until ctx ends.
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

// write renews the record. If another process has taken over, it ends the work. It goes on when
// ctx ends, because the next write has to know the revision.
func (h *Hold) write(ctx context.Context) {
	h.writing.Lock()
	defer h.writing.Unlock()
	ctx = context.WithoutCancel(ctx)
	h.mu.Lock()
	f := h.f
	h.mu.Unlock()
	got, err := h.put(ctx, f)
	if bus.CodeOf(err) == bus.Conflict { // or an answer was lost, and this is our own record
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

// noteWrite warns if the record cannot be written for longer than an election takes, and says
// when it can again. The caller holds writing, or no write runs.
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

// Sure renews the record before a command runs, if this process has been silent: it may have
// been frozen, and another one works. Then ctx ends.
func (h *Hold) Sure(ctx context.Context) {
	h.mu.Lock()
	silent := max(time.Since(h.heard), time.Now().Round(0).Sub(h.heard.Round(0))) // a sleeping machine stops only one of its clocks
	h.mu.Unlock()
	if silent >= 2*beat {
		h.write(ctx)
	}
}

// Done moves the place. It is stored soon.
func (h *Hold) Done(next uint64, at time.Time) {
	h.change(func(f *bus.ForwardInfo) bool {
		same := f.Next == next
		f.Next, f.At = next, at
		return !same
	})
}

// Trouble says since when and why the target refuses. nil: it does not any more.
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

// release lets another process take over at once.
func (h *Hold) release(ctx context.Context) {
	h.change(func(f *bus.ForwardInfo) bool { f.Holder = ""; return false })
	h.writing.Lock()
	h.failing = cmp.Or(h.failing, time.Now()).Add(-patience) // no later write can warn
	h.writing.Unlock()
	h.write(ctx)
}
