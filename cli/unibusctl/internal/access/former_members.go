package access

import (
	"slices"

	"unibus.internal/bus"
)

// formerTopics returns the topic permissions that user h last had in room id, or nil. They apply again when h is added.
func (p *planner) formerTopics(id bus.RoomID, h bus.Handle) *bus.TopicPermissions {
	return p.lastMembership(id, h).Topics
}

// lastMembership returns the present or last membership of user h in room id. It is zero if they never had one.
func (p *planner) lastMembership(id bus.RoomID, h bus.Handle) bus.MemberInfo {
	if p.lastMembers[id] == nil {
		p.lastMembers[id] = p.indexLastMembers(id)
	}
	return p.lastMembers[id][h]
}

// indexLastMembers returns the present or former membership of each handle in room id. If several keys of a user have
// had a membership, that of the newest key counts.
func (p *planner) indexLastMembers(id bus.RoomID) map[bus.Handle]bus.MemberInfo {
	last := map[bus.Handle]bus.MemberInfo{}
	for _, m := range slices.Concat(p.FormerMembers[id], p.rooms[id].Members, p.RelatedMembers[id]) {
		other, isKnown := last[m.Handle]
		if !isKnown || p.keyCreatedAt[m.SignPub].After(p.keyCreatedAt[other.SignPub]) {
			last[m.Handle] = m
		}
	}
	return last
}
