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
	noticeFoundAt time.Time // identifies the notice of the damage
}

// isAbout reports whether the progress in r belongs to this notice, and no further loss has been found since.
func (r *damagedRoom) isAbout(notice storecheck.DamageNotice) bool {
	return r.Exposure != nil && r.noticeFoundAt.Equal(notice.FoundAt) && slices.Equal(r.Exposure.Lost, notice.Exposure.Lost)
}

// protectConsumers moves the leaders of a room's consumers away from this node's damaged replica, and rewinds the consumers
// that may have skipped a lost message. It runs until ctx ends, in its own goroutine, because a consumer without a leader
// delays it.
func (n *Node) protectConsumers(ctx context.Context) {
	if n.cfg.CheckSkips == nil {
		return
	}
	rooms := map[string]*damagedRoom{}
	for {
		began := time.Now()
		rooms = n.damagedRooms(rooms)
		for name, room := range rooms {
			if n.cfg.CheckSkips(ctx, &room.Damage) && room.Exposure != nil {
				n.mu.Lock()
				n.recovery.consumerChecks[name] = storecheck.Order{FoundAt: room.noticeFoundAt, ConsumersChecked: true, Skipped: room.Skipped()}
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
	for _, notice := range n.storeReport.Notices {
		checked := n.recovery.consumerChecks[notice.Stream]
		if notice.Exposure == nil || (checked.ConsumersChecked && checked.FoundAt.Equal(notice.FoundAt)) {
			continue
		}
		room := known[notice.Stream]
		if room == nil || !room.isAbout(notice) {
			room = &damagedRoom{noticeFoundAt: notice.FoundAt}
		}
		room.Exposure = notice.Exposure
		rooms[notice.Stream] = room
	}
	maps.DeleteFunc(rooms, func(name string, _ *damagedRoom) bool { return !strings.HasPrefix(name, bus.RoomStream("")) })
	for name, room := range rooms {
		room.Room = bus.RoomID(strings.TrimPrefix(name, bus.RoomStream("")))
		room.Node = n.cfg.Node
		room.Successor, room.IsInUse = successors[name]
	}
	return rooms
}
