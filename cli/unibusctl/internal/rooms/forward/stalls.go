package forward

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/internal/tick"
)

// stallReportInterval is how often a StallReporter renews its record. It is well below bus.ForwarderTimeout.
const stallReportInterval = 5 * time.Second

// StallReporter makes a stall of `sub --exec` visible to the cluster's alerts. While delivery is stalled, it keeps a
// forwarder record named bus.StalledSubscriberName. A healthy process writes nothing.
//
// A user's processes in one room share the record. If one of them removes it, another that is still stalled writes it again.
type StallReporter struct {
	dialog.Console
	API      *client.Client
	Room     bus.RoomID
	WorkerID string // identifies this process, as MACHINE/PROCESS

	next atomic.Uint64 // the message that is being delivered; 0 before the first

	mu        sync.Mutex
	cause     error // nil: delivery works
	stalledAt time.Time
}

func (r *StallReporter) setStalled(cause error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.cause == nil {
		r.stalledAt = time.Now()
	}
	r.cause = cause
}

// currentStall returns for how long and why delivery has been stalled. cause is nil if it works.
func (r *StallReporter) currentStall() (duration time.Duration, cause error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return time.Since(r.stalledAt), r.cause
}

// Start reports stalls in the background. The function that it returns stops that, and withdraws any report.
func (r *StallReporter) Start(ctx context.Context) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { r.run(ctx) })
	return func() {
		cancel()
		running.Wait()
	}
}

// run reports stalls until ctx is canceled. A record that it fails to remove stops counting after bus.ForwarderTimeout.
func (r *StallReporter) run(ctx context.Context) {
	var isReported bool
	var warnedAt time.Time
	for tick.Pause(ctx, stallReportInterval) == nil {
		duration, cause := r.currentStall()
		if cause == nil && !isReported {
			continue
		}

		isReported = cause != nil
		err := r.write(ctx, duration, cause)
		isFailure := err != nil && bus.CodeOf(err) != bus.Conflict && ctx.Err() == nil // Conflict: another process has just written it
		if isReported && isFailure && time.Since(warnedAt) >= warnInterval {
			warnedAt = time.Now()
			r.WarnAlways("the stall in room %s cannot be reported to the cluster, so it raises no alert: %v", r.Room, err)
		}
	}

	if isReported {
		_ = r.write(context.WithoutCancel(ctx), 0, nil)
	}
}

// write stores that delivery has been stalled for duration, or removes the record if cause is nil.
func (r *StallReporter) write(ctx context.Context, duration time.Duration, cause error) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	stored, serverTime, err := r.API.Forwarder(ctx, r.Room, bus.StalledSubscriberName)
	if err != nil {
		return err
	}

	stalledAt := serverTime.Add(-duration).UTC()
	record := bus.Forward{Next: max(1, r.next.Load()), Since: stalledAt, Ended: cause == nil}
	if cause != nil {
		record.Holder = r.WorkerID
		record.Stuck = &stalledAt
		record.Why = stallReason(cause)
	}
	_, _, err = r.API.UpdateForwarder(ctx, r.Room, bus.StalledSubscriberName, record, stored.Revision)
	return err
}
