package messaging

import (
	"context"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/term"
)

// InRoom connects to the cluster, opens room id and calls do with it.
func (t *Session) InRoom(ctx context.Context, id bus.RoomID, do func(context.Context, *client.Room) error) error {
	return t.withRoom(ctx, id, func(ctx context.Context, r *client.Room, _ *outageReporter) error { return do(ctx, r) })
}

// WatchQueues calls show with the queues of a room, or of all rooms of the user if id is empty: see term.Console.Watch.
func (t *Session) WatchQueues(ctx context.Context, id bus.RoomID, show func([]client.QueueInfo) error) error {
	conn, err := t.Dial(ctx, func(*client.DialConfig) {})
	if err != nil {
		return err
	}
	defer conn.Close()
	return t.Watch(ctx, func() error {
		all, err := t.readQueues(ctx, conn, id)
		if err != nil {
			return err
		}
		return show(all)
	})
}

func (t *Session) readQueues(ctx context.Context, conn *client.Conn, id bus.RoomID) (_ []client.QueueInfo, err error) {
	rooms := []bus.RoomID{id}
	if id == "" {
		if rooms, err = t.roomsWithStreams(ctx); err != nil {
			return nil, err
		}
	}
	all := []client.QueueInfo{}
	for _, room := range rooms {
		r, err := t.openRoom(ctx, conn, room)
		if err != nil {
			return nil, err
		}
		if id == "" && r.IsState() {
			continue
		}
		readCtx, cancel := t.WithTimeout(ctx, term.ChangeTimeout)
		queues, err := r.Queues(readCtx)
		cancel()
		if err != nil {
			return nil, err
		}
		all = append(all, queues...)
	}
	return all, nil
}

// roomsWithStreams returns the user's durable rooms that are not encrypted.
func (t *Session) roomsWithStreams(ctx context.Context) (rooms []bus.RoomID, err error) {
	ctx, cancel := t.WithTimeout(ctx, term.ReadTimeout)
	defer cancel()
	me, err := t.API.Me(ctx)
	for _, g := range me.Rooms {
		if g.Durable && !g.Encrypted {
			rooms = append(rooms, g.Room)
		}
	}
	return rooms, err
}
