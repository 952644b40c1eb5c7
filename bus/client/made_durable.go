package client

import (
	"slices"

	"unibus.internal/bus"
)

// upgradeRoomsMadeDurable finds the open Rooms that have been made durable since they were opened, and makes their
// publishes wait for storage acknowledgements. Otherwise Publish would report success for messages that a failing node
// loses. The caller holds mu.
func (c *Conn) upgradeRoomsMadeDurable() {
	c.openRooms.Range(func(_, value any) bool {
		r := value.(*Room)

		// durableSender is set once a Room has been upgraded.
		if !r.durable && r.durableSender.Load() == nil && slices.ContainsFunc(c.rooms, func(g bus.RoomGrant) bool {
			return g.Room == r.id && g.Durable
		}) {
			// A Room's settings don't change, so forward its publishes to a second Room that is durable.
			durableRoom := c.newRoom(r.id, true /* durable */, r.encrypted)
			durableRoom.keys = r.keys
			r.durableSender.Store(durableRoom)
		}
		return true
	})
}
