package talk

import (
	"context"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/forward"
	"unibus.internal/cli/unibusctl/term"
)

// ForwarderOptions configures a forwarder with failover: one worker is active, and the others stand by.
type Shared struct {
	Room    bus.RoomID
	Name    bus.HookName
	From    From   // start position of a new forwarder without a cursor file
	Topic   string // only messages under this topic
	Machine string // unique name of this process
	Forward *forward.Forwarder
}

// RunForwarder delivers the messages of a durable room to a command while this process is the active worker.
func (t *Talk) Share(ctx context.Context, s Shared) error {
	return t.hold(ctx, s, func(ctx context.Context, r *client.Room, next uint64, at time.Time) error {
		names := &members{Talk: t, room: r}
		return t.follow(ctx, r, client.Hear{From: client.FromPlace(next, at), Topic: s.Topic, OnStall: s.Forward.Lease.SetStalled}, 0, handing(ctx, r, s.Forward, names), func() {})
	})
}

// withLease runs work in a room while this process holds the forwarder's lease.
func (t *Talk) hold(ctx context.Context, s Shared, work func(ctx context.Context, r *client.Room, next uint64, at time.Time) error) error {
	return t.begin(ctx, func() (begun bool, err error) {
		err = t.inRoom(ctx, s.Room, func(ctx context.Context, r *client.Room, o *outages) error {
			if !r.Durable() {
				return bus.E(bus.Conflict, "room %s stores no messages, so a forwarder has no cursor in it", s.Room).WithHint("unibusctl room sub %s --exec COMMAND", s.Room)
			}
			begun = true
			s.Forward.Lease = &forward.Lease{Console: t.Console, API: t.API, Room: s.Room, Name: s.Name, WorkerID: s.Machine}
			return s.Forward.Lease.Run(ctx, func(ctx context.Context) (uint64, time.Time, error) {
				if next, at, err := s.Forward.LoadCursor(s.Room); err != nil || next > 0 { // migrate the cursor of room sub --state
					return next, at, err
				}
				from, err := t.orDate(ctx, r, s.From)
				if err != nil {
					return 0, time.Time{}, err
				}
				ctx, cancel := t.Within(ctx, term.ReadWithin)
				defer cancel()
				return r.Place(ctx, from.start)
			}, func(ctx context.Context, next uint64, at time.Time) error { return work(ctx, r, next, at) })
		})
		return begun, err
	})
}
