package queues

import (
	"fmt"
	"maps"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
)

// This file reports the queues that an earlier release created in ordinary durable rooms. unibus never converts such a
// room by itself, because an abandoned queue would then fill it and block its other messages.

// maxUnprotectedRooms limits the rooms that are reported by name, to keep a node's report small.
const maxUnprotectedRooms = 5

// noteRoomsWithQueues publishes the rooms of the tracked queues for Unprotected.
func (s *Service) noteRoomsWithQueues() {
	rooms := map[bus.RoomID]bool{}
	for id := range s.queues {
		rooms[id.room] = true
	}
	s.roomsWithQueues.Store(new(slices.Sorted(maps.Keys(rooms))))
}

// Unprotected returns a warning for each room whose retention limits can delete the unfinished jobs of its queues. It is
// safe for concurrent use.
func (s *Service) Unprotected() []bus.NodeFault {
	ids := s.roomsWithQueues.Load()
	if ids == nil {
		return nil
	}

	state := s.cfg.View.State()
	rooms := make([]bus.Room, len(*ids))
	for i, id := range *ids {
		rooms[i], _, _ = state.Room(id)
	}
	return warnOfUnprotected(rooms)
}

// warnOfUnprotected returns the warnings about the given rooms, all of which have queues.
func warnOfUnprotected(rooms []bus.Room) (warnings []bus.NodeFault) {
	rooms = slices.DeleteFunc(rooms, func(r bus.Room) bool { return r.Retention.Jobs || r.Status != bus.RoomActive })
	for _, room := range rooms[:min(len(rooms), maxUnprotectedRooms)] {
		warnings = append(warnings, bus.NodeFault{
			Code: condition.QueueUnprotected,
			What: fmt.Sprintf("room %s has a queue, but its retention limits can delete unfinished jobs. If the room has other messages "+
				"too, move the queue to a new job room. Otherwise, convert the room", room.ID),
			Next: bus.ConvertToJobRoomCommand(room),
		})
	}

	if len(rooms) > maxUnprotectedRooms {
		warnings = append(warnings, bus.NodeFault{
			Code: condition.QueueUnprotected,
			What: fmt.Sprintf("%d rooms in all have such queues, and the others are listed once these are protected", len(rooms)),
			Next: "unibusctl help queues",
		})
	}
	return warnings
}
