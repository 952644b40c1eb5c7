package access

import (
	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// This file has the rules of limited memberships: those with bus.TopicPermissions.

// CheckTopics returns an error if a membership of room id with this role cannot be limited to topics. topics may be nil.
func CheckTopics(s State, id bus.RoomID, role bus.RoomRole, topics *bus.TopicPermissions) error {
	if topics == nil {
		return nil
	}
	if err := topics.Validate(role); err != nil {
		return err
	}
	if s.Level < stream.Level8 { // an older service would allow every topic
		return bus.E(bus.Conflict, "topic permissions need a cluster of level 8, and this one has level %d", s.Level).
			WithHint("unibusctl cluster rollout finish")
	}
	if room, _, _ := s.Room(id); room.Encrypted {
		return bus.E(bus.Invalid, "room %s is encrypted, and its key opens every topic, so it has no topic permissions", id).
			WithHint("use a room for each group of readers")
	}
	return nil
}
