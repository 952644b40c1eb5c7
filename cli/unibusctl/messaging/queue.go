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

// Queues returns the queues of a room, or of all rooms of the user if id is empty.
func (t *Session) Queues(ctx context.Context, id bus.RoomID) ([]client.QueueInfo, error) {
	conn, err := t.Dial(ctx, func(*client.DialConfig) {})
	if err != nil {
		return nil, err
	}
	defer conn.Close()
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
