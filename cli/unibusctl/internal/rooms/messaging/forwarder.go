package messaging

import (
	"context"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/rooms/forward"
	"unibus.internal/cli/unibusctl/internal/term"
)

// ForwarderOptions configures a forwarder with failover: one worker is active, and the others stand by.
type ForwarderOptions struct {
	Room      bus.RoomID
	Name      bus.HookName
	From      From   // start position of a new forwarder without a cursor file
	Topic     string // only messages under this topic
	WorkerID  string // unique name of this process
	Forwarder *forward.Forwarder
}

// RunForwarder delivers the messages of a durable room to a command while this process is the active worker.
func (s *Session) RunForwarder(ctx context.Context, opts ForwarderOptions) error {
	return s.WithLease(ctx, opts, func(ctx context.Context, r *client.Room, next uint64, at time.Time) error {
		names := &memberCache{Session: s, room: r}
		return s.consume(ctx, r, client.SubscribeOptions{
			From: client.FromCursor(next, at), Topic: opts.Topic,
			OnStall: opts.Forwarder.Lease.SetStalled,
		}, 0, forwardHandler(ctx, r, opts.Forwarder, names), func() {})
	})
}

// WithLease waits until this process is the forwarder's active worker, and then calls work with the room and the stored
// cursor. It calls work again whenever it regains the lease.
func (s *Session) WithLease(
	ctx context.Context, opts ForwarderOptions, work func(ctx context.Context, r *client.Room, next uint64,
		at time.Time) error,
) error {
	return s.retryUntilStarted(ctx, func() (started bool, err error) {
		err = s.withRoom(ctx, opts.Room, func(ctx context.Context, r *client.Room, o *outageReporter) error {
			if !r.Durable() {
				return bus.E(bus.Conflict, "room %s stores no messages, so it cannot have a forwarder",
					opts.Room).WithHint("unibusctl room sub %s --exec COMMAND", opts.Room)
			}

			started = true
			opts.Forwarder.Lease = &forward.Lease{Console: s.Console, API: s.API, Room: opts.Room, Name: opts.Name, WorkerID: opts.WorkerID}

			// The first callback chooses where a new forwarder starts.
			return opts.Forwarder.Lease.Run(ctx, func(ctx context.Context) (uint64, time.Time, error) {
				// If there is a cursor file from `room sub --state`, continue from there.
				if next, at, err := opts.Forwarder.LoadCursor(opts.Room); err != nil || next > 0 {
					return next, at, err
				}

				from, err := s.resolveFrom(ctx, r, opts.From)
				if err != nil {
					return 0, time.Time{}, err
				}
				ctx, cancel := s.WithTimeout(ctx, term.ReadTimeout)
				defer cancel()
				return r.Cursor(ctx, from.start)
			}, func(ctx context.Context, next uint64, at time.Time) error { return work(ctx, r, next, at) })
		})
		return started, err
	})
}
