package access

import "unibus.internal/bus"

// ownQueuesOnly reports whether a member may join only their own queue groups in a room. Writers of the whole room are
// not restricted: workers must publish replies, and such a writer can disrupt them anyway.
func ownQueuesOnly(room bus.Room, role bus.RoomRole) bool {
	return room.RestrictQueues && !role.MayPublish()
}

// subscribeRules appends to rules the permissions that let user subscribe to subject in g's room.
func (g Grant) subscribeRules(rules []bus.SubjectRule, subject string, user bus.UserKey) []bus.SubjectRule {
	rule := bus.SubjectRule{Subject: subject, Room: g.Room, Role: g.Role}
	rules = append(rules, rule)

	// A rule without a queue allows every queue group, unless another rule for the subject names one. So adding rules
	// for the user's own queue groups makes nats-server reject all others.
	if g.OwnQueuesOnly {
		for _, rule.Queue = range bus.OwnQueues(user) { // each iteration sets rule.Queue
			rules = append(rules, rule)
		}
	}
	return rules
}

// DeniedQueues returns the queue groups that the user must not join, even on subjects that Permissions allows. They
// belong to unibus services, such as the recorder, which stores room messages. A user who joined one would take
// messages away from the service.
func (a *Access) DeniedQueues() (denied []bus.SubjectRule) {
	for _, g := range a.Rooms {
		// If the user has any room with non-durable subjects, deny the reserved queue groups. One rule covers all
		// rooms, so add it only once. Rank 0 is an unknown role.
		if g.Role.Rank() > 0 && g.hasPlainSubjects() && denied == nil {
			denied = append(denied, bus.SubjectRule{Subject: bus.AnyRoomSubscribe, Queue: bus.ServiceQueues})
		}

		// In a room that was made durable after its creation, the recorder may use its legacy queue group, so deny that
		// too. RecorderQueue returns the legacy name when given the zero Room.
		if g.Grown { // made durable after its creation
			denied = append(denied, bus.SubjectRule{
				Subject: bus.RoomSubscribe(g.Room),
				Queue:   bus.RecorderQueue(bus.Room{}), Room: g.Room,
			})
		}
	}
	return denied
}
