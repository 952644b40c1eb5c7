package messaging

import (
	"context"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/internal/wording"
)

// maxNamedRooms is how many rooms a notice lists by name.
const maxNamedRooms = 5

// InRoom connects to the cluster, opens room id and calls do with it.
func (s *Session) InRoom(ctx context.Context, id bus.RoomID, do func(context.Context, *client.Room) error) error {
	return s.withRoom(ctx, id, func(ctx context.Context, r *client.Room, _ *outageReporter) error { return do(ctx, r) })
}

// WatchQueues calls show with the queues of room id, or of all the user's rooms if id is empty. In watch mode it does
// so repeatedly: see term.Console.Watch.
func (s *Session) WatchQueues(ctx context.Context, id bus.RoomID, show func([]client.QueueInfo) error) error {
	conn, err := s.Dial(ctx, func(*client.DialConfig) {})
	if err != nil {
		return err
	}
	defer conn.Close()

	return s.Watch(ctx, func() error {
		all, err := s.readQueues(ctx, conn, id)
		if err != nil {
			return err
		}
		return show(all)
	})
}

// readQueues returns the queues of room id. If id is empty, it returns the queues of all the rooms that the user can
// list.
func (s *Session) readQueues(ctx context.Context, conn *client.Conn, id bus.RoomID) (_ []client.QueueInfo, err error) {
	rooms := []bus.RoomID{id}
	if id == "" {
		if rooms, err = s.listQueueRooms(ctx); err != nil {
			return nil, err
		}
	}

	all := []client.QueueInfo{}
	for _, room := range rooms {
		r, err := s.openRoom(ctx, conn, room)
		if err != nil {
			return nil, err
		}
		if id == "" && r.IsState() {
			continue // a state room keeps only each topic's latest message, so it has no queues
		}

		readCtx, cancel := s.WithTimeout(ctx, dialog.ChangeTimeout)
		queues, err := r.Queues(readCtx)
		cancel()
		if err != nil {
			return nil, err
		}
		all = append(all, queues...)
	}
	return all, nil
}

// listQueueRooms returns the user's rooms that can have queues: those that are durable and not encrypted. It omits
// rooms in which the user is limited to some topics, and so can't see queues, and prints a notice about them.
func (s *Session) listQueueRooms(ctx context.Context) (rooms []bus.RoomID, err error) {
	ctx, cancel := s.WithTimeout(ctx, dialog.ReadTimeout)
	defer cancel()

	me, err := s.API.Me(ctx)
	var limited []string
	for _, g := range me.Rooms {
		switch {
		case !g.Durable || g.Encrypted: // can't have queues
		case g.Topics != nil:
			limited = append(limited, string(g.Room))
		default:
			rooms = append(rooms, g.Room)
		}
	}

	if len(limited) > 0 {
		s.Infof("Some rooms' queues aren't listed, because you can read only some of their topics: the rooms %s.",
			wording.JoinFirst(limited, maxNamedRooms, len(limited)))
	}
	return rooms, err
}
