package repair

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/tick"
	"unibus.internal/services/membership/internal/guard/storecheck"
	"unibus.internal/services/membership/internal/node/reporting"
	"unibus.internal/services/membership/internal/rooms/queues"
)

// damagedRoom is a room whose consumers are being protected from this node's replica.
type damagedRoom struct {
	queues.Damage
	noticeFoundAt time.Time // identifies the damage notice
}

// hasProgressFor reports whether the progress in r belongs to this notice, and no further loss has been found since.
func (r *damagedRoom) hasProgressFor(notice storecheck.DamageNotice) bool {
	return r.Exposure != nil && r.noticeFoundAt.Equal(notice.FoundAt) && slices.Equal(r.Exposure.Lost, notice.Exposure.Lost)
}

// protectConsumers keeps the consumers of rooms from skipping messages that this node's replica has lost, until ctx is
// canceled. A consumer reads from its leader's replica, so it moves their leadership to another node. It also rewinds
// the consumers that may already have skipped a message.
//
// It has its own goroutine, because a consumer without a leader delays it.
func (m *Manager) protectConsumers(ctx context.Context) {
	if m.cfg.CheckSkips == nil {
		return
	}

	rooms := map[string]*damagedRoom{}
	for {
		began := time.Now()
		rooms = m.damagedRooms(rooms)
		for name, room := range rooms {
			// Despite its name, CheckSkips does the moving and rewinding. It keeps its progress in room.Damage, and
			// returns true once it has finished.
			//
			// Exposure is set if the store check, the process that verifies the server's files, has reported which
			// messages are lost. That process must then be told that the consumers have been dealt with. Messages to it
			// are Orders, so save one for sending later. FoundAt identifies the finding that it answers.
			if m.cfg.CheckSkips(ctx, &room.Damage) && room.Exposure != nil {
				m.mu.Lock()
				m.recovery.consumerChecks[name] = storecheck.Order{
					FoundAt: room.noticeFoundAt, ConsumersChecked: true, Skipped: room.Skipped(),
				}
				m.mu.Unlock()
			}
		}

		select {
		case <-ctx.Done():
			return
		case <-tick.NextTick(began, reporting.CheckInterval):
		}
	}
}

// damagedRooms returns, by stream name, the rooms whose consumers must be protected from this node's replica. There are
// two groups, which can overlap:
//
//   - Rooms whose bad replica is still in use, so their consumers must be led by another node.
//   - Rooms with known lost messages, whose consumers may have to be rewound. That takes several attempts, so these
//     rooms keep their progress from previous, the last result.
func (m *Manager) damagedRooms(previous map[string]*damagedRoom) map[string]*damagedRoom {
	// successors has an entry for each stream whose local replica is corrupt or missing messages. The value is the node
	// that should lead it instead.
	successors := m.successors()
	rooms := map[string]*damagedRoom{}
	m.mu.Lock()
	defer m.mu.Unlock()

	// The first group.
	for name := range successors {
		rooms[name] = &damagedRoom{}
	}

	// The second group. A notice records one damaged replica, and FoundAt identifies its newest finding. Its Exposure,
	// if set, lists the lost messages.
	for _, notice := range m.storeReport.Notices {
		if notice.Exposure == nil || m.areConsumersCheckedLocked(notice) {
			continue
		}

		// Start over if the finding or the lost messages have changed.
		room := previous[notice.Stream]
		if room == nil || !room.hasProgressFor(notice) {
			room = &damagedRoom{noticeFoundAt: notice.FoundAt}
		}
		room.Exposure = notice.Exposure
		rooms[notice.Stream] = room
	}

	// Drop the streams that aren't rooms, and fill in the remaining fields.
	maps.DeleteFunc(rooms, func(name string, _ *damagedRoom) bool { return !strings.HasPrefix(name, protocol.RoomStream("")) })
	for name, room := range rooms {
		room.Room = bus.RoomID(strings.TrimPrefix(name, protocol.RoomStream("")))
		room.Node = m.cfg.Node

		// A room is in the first group exactly if it has an entry in successors.
		room.Successor, room.IsInUse = successors[name]
	}
	return rooms
}
