package access

import (
	"slices"

	"unibus.internal/bus"
)

// formerTopics returns the topic permissions that a user last had in a room, or nil. They apply again when the user is
// added.
func (p *planner) formerTopics(roomID bus.RoomID, username bus.Handle) *bus.TopicPermissions {
	return p.lastMembership(roomID, username).Topics
}

// lastMembership returns a user's current or most recent membership in a room. It is zero if they never had one.
func (p *planner) lastMembership(roomID bus.RoomID, username bus.Handle) bus.MemberInfo {
	if p.lastMembers[roomID] == nil {
		p.lastMembers[roomID] = p.indexLastMembers(roomID)
	}
	return p.lastMembers[roomID][username]
}

// indexLastMembers returns the current or former membership of each user in a room, by username. If several keys of a
// user have had a membership, the newest key's counts.
func (p *planner) indexLastMembers(roomID bus.RoomID) map[bus.Handle]bus.MemberInfo {
	last := map[bus.Handle]bus.MemberInfo{}

	// RelatedMembers covers the rooms that the access file changes without naming them.
	for _, m := range slices.Concat(p.FormerMembers[roomID], p.rooms[roomID].Members, p.RelatedMembers[roomID]) {
		other, isKnown := last[m.Handle]
		if !isKnown || p.keyCreatedAt[m.SignPub].After(p.keyCreatedAt[other.SignPub]) {
			last[m.Handle] = m
		}
	}
	return last
}
