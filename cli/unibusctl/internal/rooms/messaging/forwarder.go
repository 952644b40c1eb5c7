package messaging

import (
	"context"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/rooms/forward"
)

// ForwarderOptions configures a forwarder with failover: one worker is active, and the others stand by.
type ForwarderOptions struct {
	Room      bus.RoomID
	Name      bus.HookName
	From      From   // start position if none is saved; if zero, the room must then be empty
	Topic     string // only messages under this topic
	WorkerID  string // unique name of this process
	Forwarder *forward.Forwarder
}

// RunForwarder delivers the messages of a durable room to a command. Several processes can run the same forwarder, and
// this one delivers only while it holds the lease, starting at the stored cursor.
func (s *Session) RunForwarder(ctx context.Context, opts ForwarderOptions) error {
	return s.WithLease(ctx, opts, func(ctx context.Context, r *client.Room, next uint64, at time.Time) error {
		names := &memberCache{Session: s, room: r} // looks up the senders' usernames
		return s.consume(ctx, r, client.SubscribeOptions{
			From: client.FromCursor(next, at), Topic: opts.Topic,
			OnStall: opts.Forwarder.Lease.SetStalled,
		}, 0 /* no message limit */, forwardHandler(ctx, r, opts.Forwarder, names), func() {} /* onSubscribed */)
	})
}

// WithLease runs work in only one of the processes that share a forwarder, a named job that delivers a room's messages
// to a command. It waits until this process holds the forwarder's lease, and then calls work. It calls work again
// whenever it regains the lease.
//
// work gets the room and the stored cursor: the next sequence number, and the time of the last processed message.
func (s *Session) WithLease(
	ctx context.Context, opts ForwarderOptions, work func(ctx context.Context, r *client.Room, next uint64,
		at time.Time) error,
) error {
	// Connect and open the room. That is retried while the cluster is unavailable, until started is set.
	return s.retryUntilStarted(ctx, func() (started bool, err error) {
		err = s.withRoom(ctx, opts.Room, func(ctx context.Context, r *client.Room, o *outageReporter) error {
			if !r.Durable() {
				return bus.E(bus.Conflict, "room %s stores no messages, so it cannot have a forwarder",
					opts.Room).WithHint("unibusctl room sub %s --exec COMMAND", opts.Room)
			}

			started = true // the room is open, so later errors are final
			opts.Forwarder.Lease = &forward.Lease{Console: s.Console, API: s.API, Room: opts.Room, Name: opts.Name, WorkerID: opts.WorkerID}

			firstCursor := func(ctx context.Context) (uint64, time.Time, error) { return s.newForwarderCursor(ctx, r, opts) }
			workInRoom := func(ctx context.Context, next uint64, at time.Time) error { return work(ctx, r, next, at) }
			return opts.Forwarder.Lease.Run(ctx, firstCursor, workInRoom)
		})
		return started, err
	})
}

// newForwarderCursor returns the cursor at which a brand-new forwarder starts: the one in a cursor file left by
// `room sub --state`, or else --from.
func (s *Session) newForwarderCursor(ctx context.Context, r *client.Room, opts ForwarderOptions) (next uint64, at time.Time, err error) {
	next, at, err = opts.Forwarder.LoadCursor(opts.Room)
	if err != nil || next > 0 {
		return next, at, err
	}

	from, err := s.resolveFrom(ctx, r, opts.From)
	if err != nil {
		return 0, time.Time{}, err
	}
	return s.firstCursor(ctx, r, from)
}

// firstCursor returns the position at which a forwarder without a saved position starts.
//
// Such a forwarder may be new, or may have lost its position, and only the user knows which of the stored messages it has
// delivered. So if from is the zero value, it is an error for the room to have any.
func (s *Session) firstCursor(ctx context.Context, r *client.Room, from From) (next uint64, at time.Time, err error) {
	ctx, cancel := s.WithTimeout(ctx, dialog.ReadTimeout)
	defer cancel()

	next, at, err = r.Cursor(ctx, from.start) // the zero value is the end of the room
	if err != nil || from.text != "" {
		return next, at, err
	}

	oldest, _, err := s.API.Messages(ctx, r.ID(), client.MessageQuery{Limit: 1})
	if err != nil {
		return 0, time.Time{}, err
	}
	if len(oldest) > 0 && oldest[0].Seq < next {
		return 0, time.Time{}, &clierr.UsageError{
			Problem: fmt.Sprintf("the forwarder has no saved position, and room %s already has messages (%d to %d), so you must say where to start",
				r.ID(), oldest[0].Seq, next-1),
			Next: "add --from start to forward them all, --from SEQUENCE to begin with one of them, or --from now to skip them",
		}
	}
	return next, at, nil
}
