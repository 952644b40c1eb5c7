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
	noticeFoundAt time.Time // identifies the damage notice
}

// isAbout reports whether the progress in r belongs to this notice, and no further loss has been found since.
func (r *damagedRoom) isAbout(notice storecheck.DamageNotice) bool {
	return r.Exposure != nil && r.noticeFoundAt.Equal(notice.FoundAt) && slices.Equal(r.Exposure.Lost, notice.Exposure.Lost)
}

// protectConsumers moves the leadership of a room's consumers away from this node's damaged replica, and rewinds the
// consumers that may have skipped a lost message. It runs until ctx is canceled. It has its own goroutine, because a
// consumer without a leader delays it.
func (n *Node) protectConsumers(ctx context.Context) {
	if n.cfg.CheckSkips == nil {
		return
	}

	rooms := map[string]*damagedRoom{}
	for {
		began := time.Now()
		rooms = n.damagedRooms(rooms)
		for name, room := range rooms {
			// CheckSkips does the moving and rewinding, and returns true once it has finished. If the room is known to
			// have lost messages (Exposure is set), record the result, which is later passed on to the check of the
			// store's files.
			if n.cfg.CheckSkips(ctx, &room.Damage) && room.Exposure != nil {
				n.mu.Lock()
				n.recovery.consumerChecks[name] = storecheck.Order{
					FoundAt: room.noticeFoundAt, ConsumersChecked: true, Skipped: room.Skipped(),
				}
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

// damagedRooms returns, by stream name, the rooms whose consumers need protection from this node's replica: those whose
// replica is corrupt or missing messages, and those whose consumers haven't been checked since such a loss. previous is
// the last result, whose progress is carried over.
func (n *Node) damagedRooms(previous map[string]*damagedRoom) map[string]*damagedRoom {
	// successors has an entry for each stream whose local replica is bad. The value is the node that should lead it
	// instead.
	successors := n.successors()
	rooms := map[string]*damagedRoom{}
	n.mu.Lock()
	defer n.mu.Unlock()

	for name := range successors {
		rooms[name] = &damagedRoom{}
	}

	// Add the rooms for which the store check has reported lost messages, unless their consumers were already checked
	// for this notice. Exposure says which consumers may have read past the loss, and FoundAt identifies the notice.
	for _, notice := range n.storeReport.Notices {
		checked := n.recovery.consumerChecks[notice.Stream]
		if notice.Exposure == nil || (checked.ConsumersChecked && checked.FoundAt.Equal(notice.FoundAt)) {
			continue
		}

		room := previous[notice.Stream]
		if room == nil || !room.isAbout(notice) {
			room = &damagedRoom{noticeFoundAt: notice.FoundAt}
		}
		room.Exposure = notice.Exposure
		rooms[notice.Stream] = room
	}

	// Drop the streams that aren't rooms, and fill in the remaining fields.
	maps.DeleteFunc(rooms, func(name string, _ *damagedRoom) bool { return !strings.HasPrefix(name, bus.RoomStream("")) })
	for name, room := range rooms {
		room.Room = bus.RoomID(strings.TrimPrefix(name, bus.RoomStream("")))
		room.Node = n.cfg.Node
		room.Successor, room.IsInUse = successors[name] // IsInUse: the server still reads the bad replica
	}
	return rooms
}
