package accessplan

import (
	"slices"

	"unibus.internal/bus"
)

// formerTopics returns the topic permissions that a user last had in a room, or nil. They apply again when the user is
// added.
func (p *planner) formerTopics(roomID bus.RoomID, username bus.Handle) *bus.TopicPermissions {
	if p.lastMembers[roomID] == nil {
		p.lastMembers[roomID] = p.indexLastMembers(roomID)
	}
	return p.lastMembers[roomID][username].Topics
}

// indexLastMembers returns the current or former membership of each user in a room, by username. If several keys of a
// user have had a membership, the newest key's counts.
func (p *planner) indexLastMembers(roomID bus.RoomID) map[bus.Handle]bus.MemberInfo {
	last := map[bus.Handle]bus.MemberInfo{}
	for _, m := range slices.Concat(p.FormerMembers[roomID], p.rooms[roomID].Members) {
		other, isKnown := last[m.Handle]
		if !isKnown || p.keyCreatedAt[m.SignPub].After(p.keyCreatedAt[other.SignPub]) {
			last[m.Handle] = m
		}
	}
	return last
}
