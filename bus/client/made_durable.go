package client

import (
	"slices"

	"unibus.internal/bus"
)

// confirmInDurableRooms lets each Room that was opened as a plain one, and has become durable
// since, send as in a durable room. Otherwise Publish would report success for messages that
// a failing node loses. The caller holds mu.
func (c *Conn) confirmInDurableRooms() {
	c.joined.Range(func(_, value any) bool {
		r := value.(*Room)
		if !r.durable && r.madeDurable.Load() == nil && slices.ContainsFunc(c.rooms, func(g bus.RoomGrant) bool { return g.Room == r.id && g.Durable }) {
			sender := c.newRoom(r.id, true, r.encrypted)
			sender.keys = r.keys
			r.madeDurable.Store(sender)
		}
		return true
	})
}
