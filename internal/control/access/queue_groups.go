package access

import (
	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

// ownQueuesOnly reports whether a member may join only their own queue groups in a room. Writers of the whole room are
// not restricted: workers must publish replies, and such a writer can disrupt them anyway.
func ownQueuesOnly(room bus.Room, role bus.RoomRole) bool {
	return room.RestrictQueues && !role.MayPublish()
}

// subscribeRules appends to rules the NATS permissions that let user subscribe to subject in g's room. That is one
// plain rule, plus two with a queue group if the user may join only their own groups.
func (g Grant) subscribeRules(rules []bus.SubjectRule, subject string, user bus.UserKey) []bus.SubjectRule {
	rule := bus.SubjectRule{Subject: subject, Room: g.Room, Role: g.Role}
	rules = append(rules, rule)

	// On its own, the rule "SUBJECT" lets a client join any queue group. Once there is also a rule "SUBJECT GROUP",
	// nats-server admits only the named groups. So naming the user's own groups locks them out of all others.
	if g.OwnQueuesOnly {
		// The loop variable is the field rule.Queue, so each pass appends a copy of the plain rule with another group.
		for _, rule.Queue = range protocol.OwnQueues(user) {
			rules = append(rules, rule)
		}
	}
	return rules
}

// DeniedQueues returns deny rules for the queue groups of unibus's own services, such as the recorder, which stores
// room messages. A user who joined such a group would take messages away from the service.
//
// The result has at most one general rule, which covers all rooms. It is followed by one rule for each room that was
// converted to durable after its creation.
func (a *Access) DeniedQueues() (denied []bus.SubjectRule) {
	for _, grant := range a.Rooms {
		// Add the general rule at the first room in which the user has a valid role (rank above 0) and can subscribe to
		// non-durable subjects. Converted rooms keep those subjects, so the general rule comes before any of the rules
		// below, and an empty list shows that it is still missing.
		if grant.Role.Rank() > 0 && grant.hasPlainSubjects() && denied == nil {
			denied = append(denied, bus.SubjectRule{Subject: protocol.AnyRoomSubscribe, Queue: protocol.ServiceQueues})
		}

		// Grown marks a converted room. Its recorder may still use an older group name, which the general rule doesn't
		// cover.
		if grant.Grown {
			denied = append(denied, bus.SubjectRule{
				Subject: protocol.RoomSubscribe(grant.Room),
				Queue:   protocol.RecorderQueue(bus.Room{}), Room: grant.Room, // a Room with no settings gives the older name
			})
		}
	}
	return denied
}
