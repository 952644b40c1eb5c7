package node

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/services/membership/internal/queues"
	"unibus.internal/services/membership/internal/storecheck"
)

// damagedRoom is a room whose consumers are being protected from this node's replica.
type damagedRoom struct {
	queues.Damage
	found time.Time // of its notice
}

// protectConsumers keeps the consumers of rooms off this node's damaged replicas, and has those rewound that may have
// skipped a lost message. It has its own goroutine, because a consumer without a leader delays it. It runs until ctx ends.
func (n *Node) protectConsumers(ctx context.Context) {
	rooms := map[string]*damagedRoom{}
	for n.cfg.CheckSkips != nil {
		began := time.Now()
		rooms = n.damagedRooms(rooms)
		for name, room := range rooms {
			if n.cfg.CheckSkips(ctx, &room.Damage) && room.Exposure != nil {
				n.mu.Lock()
				n.recovery.checked[name] = storecheck.Order{Found: room.found, ConsumersChecked: true, Skipped: room.Skipped()}
				n.mu.Unlock()
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-bus.NextTick(began, checkInterval):
		}
	}
}

// damagedRooms returns the rooms whose replica is damaged, or whose consumers have not been checked since it was. It
// keeps the progress of the known ones.
func (n *Node) damagedRooms(known map[string]*damagedRoom) map[string]*damagedRoom {
	successors := n.successors()
	rooms := map[string]*damagedRoom{}
	n.mu.Lock()
	defer n.mu.Unlock()
	for name := range successors {
		rooms[name] = &damagedRoom{}
	}
	for _, d := range n.storeReport.Notices {
		checked := n.recovery.checked[d.Stream]
		if d.Exposure == nil || (checked.ConsumersChecked && checked.Found.Equal(d.Found)) {
			continue
		}
		room := known[d.Stream]
		if room == nil || room.Exposure == nil || !room.found.Equal(d.Found) || !slices.Equal(room.Exposure.Lost, d.Exposure.Lost) {
			room = &damagedRoom{found: d.Found}
		}
		room.Exposure, rooms[d.Stream] = d.Exposure, room
	}
	maps.DeleteFunc(rooms, func(name string, _ *damagedRoom) bool { return !strings.HasPrefix(name, bus.RoomStream("")) })
	for name, room := range rooms {
		room.Room = bus.RoomID(strings.TrimPrefix(name, bus.RoomStream("")))
		room.Node = n.cfg.Node
		room.Successor, room.IsInUse = successors[name]
	}
	return rooms
}
