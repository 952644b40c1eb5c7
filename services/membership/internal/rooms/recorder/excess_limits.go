package recorder

import (
	"context"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/room/history"
)

// This file decides when a recorder may lower the limits of a room's stream to those in the room's record.
//
// A stream with higher limits than its record (an "excess") isn't necessarily wrong. A request raises the stream's limits
// before the record's, and a service that has been frozen has an outdated record. Lowering the limits in either case
// could delete messages.

// excessGracePeriod is how long a stream must have had the same excess before a recorder removes it. It is longer than
// a request to change a room can take.
const excessGracePeriod = 30 * time.Second

// limitExcess describes a stream that has a higher limit than its room's record.
type limitExcess struct {
	retention         bus.Retention // of the record
	maxBytes, maxMsgs int64         // of the stream
	maxAge            time.Duration // of the stream
}

// excessSighting records since when a recorder has seen an excess. The zero value means that there is none.
type excessSighting struct {
	limitExcess
	since time.Time
}

// update returns the sighting after seeing excess at time now. Any change to the excess restarts the time.
func (s excessSighting) update(excess limitExcess, now time.Time) excessSighting {
	if s.isPending() && s.limitExcess == excess {
		return s
	}
	return excessSighting{excess, now}
}

func (s excessSighting) isPending() bool { return !s.since.IsZero() }

// reconcileStream creates a room's stream, or updates it to match record. It lowers a limit only if the same excess has
// lasted for excessGracePeriod. existing is nil if this node isn't recording the room yet.
//
// It returns the excess that is left for a later call, and the errors of history.Reconcile.
func (r *Recorder) reconcileStream(ctx context.Context, record bus.Room, existing *room) (left excessSighting, err error) {
	var previous excessSighting
	if existing != nil {
		r.mu.Lock()
		previous = existing.excess
		r.mu.Unlock()
	}

	mayLower := func(current jetstream.StreamConfig) bool {
		now := r.cfg.Now()
		seen := previous.update(limitExcess{record.Retention, current.MaxBytes, current.MaxMsgs, current.MaxAge}, now)
		if now.Sub(seen.since) >= excessGracePeriod && r.isRetentionCurrent(ctx, record) {
			return true
		}
		left = seen
		return false
	}

	view := r.cfg.View
	err = history.Reconcile(ctx, r.cfg.Conn, view.State(), record.ID, record.Retention, record.Hidden, view.Level(),
		existing != nil /* hasSeenStream */, mayLower)
	return left, err
}

// isRetentionCurrent reports whether a quorum confirms that the room still has the retention in record.
func (r *Recorder) isRetentionCurrent(ctx context.Context, record bus.Room) bool {
	ctx, cancel := context.WithTimeout(ctx, streamTimeout)
	defer cancel()
	if r.cfg.View.Barrier(ctx) != nil {
		return false
	}

	current, _, _ := r.cfg.View.State().Room(record.ID)
	return current.Retention == record.Retention
}
