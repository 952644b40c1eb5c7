package access

import (
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

// This file has the rules for memberships that are limited to some topics, which are those with bus.TopicPermissions.

// CheckTopics returns an error if a membership of room id with this role cannot be limited to topics. topics may be nil.
func CheckTopics(s State, id bus.RoomID, role bus.RoomRole, topics *bus.TopicPermissions) error {
	if topics == nil {
		return nil
	}
	if err := topics.Validate(role); err != nil {
		return err
	}

	if room, _, _ := s.Room(id); room.Encrypted {
		return bus.E(bus.Invalid, "room %s is encrypted, and cannot have topic permissions because the room key decrypts every topic", id).
			WithHint("create a separate room for each group of readers")
	}
	return nil
}

// MayPublishTopic reports whether the user or webhook may write a message on one topic of room at time now.
func (a *Access) MayPublishTopic(room bus.RoomID, topic string, now time.Time) bool {
	g := a.activeGrant(room, now)
	return g.Role.MayPublish() && g.Topics.MayPublish(topic)
}

// TopicsOf returns the topic permissions of user k in room id, with the username filled in. It returns nil if there are
// no limits, which does not mean that the user is a member.
func TopicsOf(s State, id bus.RoomID, k bus.UserKey) *bus.TopicPermissions {
	m, _, _ := s.Membership(id, k)
	if m.Topics == nil {
		return nil
	}
	u, _, _ := s.User(k)
	return m.Topics.Expand(u.Handle)
}

// MayReadSubject reports whether topics allows reading every message of room id that subject matches. subject is a
// filter on the room's stream, such as a consumer's filter. A nil topics allows everything.
func MayReadSubject(topics *bus.TopicPermissions, id bus.RoomID, subject string) bool {
	if topics == nil {
		return true
	}

	// Stored subjects have the form "store.<room>.<sender>.<topic>".
	rest, inRoom := strings.CutPrefix(subject, strings.TrimSuffix(protocol.StoreSubscribe(id), ">"))
	sender, topic, _ := strings.Cut(rest, ".")
	return inRoom && sender != ">" && topics.MaySubscribe(topic) // ">" in the sender's place would match every topic
}

// MayConsume reports whether topics allows a consumer of room id with the given FilterSubject and FilterSubjects. A nil
// topics allows everything.
func MayConsume(topics *bus.TopicPermissions, id bus.RoomID, filter string, filters []string) bool {
	// A consumer without any filter gets every message, so in that case check the empty filter too.
	if (filter != "" || len(filters) == 0) && !MayReadSubject(topics, id, filter) {
		return false
	}
	for _, f := range filters {
		if !MayReadSubject(topics, id, f) {
			return false
		}
	}
	return true
}

// withTopicRules appends the NATS permissions of g, a room membership that is limited to some topics, to publish and
// subscribe, and returns both. It deliberately omits two subjects: protocol.RoomReply, on which writers acknowledge shared
// consumers and respond anonymously, and protocol.StreamHeadSubject, which reveals when others publish.
func (g Grant) withTopicRules(publish, subscribe []bus.SubjectRule, a *Access) (_, _ []bus.SubjectRule) {
	if g.Role.Rank() == 0 { // an unknown role grants nothing
		return publish, subscribe
	}

	rule := func(subject string) bus.SubjectRule {
		return bus.SubjectRule{Subject: subject, Room: g.Room, Role: g.Role}
	}
	for _, pattern := range g.Topics.Publish {
		if g.Role.MayPublish() {
			publish = append(publish, rule(protocol.RoomSubject(g.Room, a.User.Key, pattern)))
		}
	}

	// Allow each readable topic on every kind of subject that carries it: direct messages (in a room that is or was
	// non-durable), the feed of stored messages, and requests, which only writers may answer.
	for _, pattern := range g.Topics.Readable(">") {
		if g.hasPlainSubjects() {
			subscribe = g.subscribeRules(subscribe, protocol.RoomTopicSubscribe(g.Room, pattern), a.User.Key)
		}
		if g.Durable {
			subscribe = g.subscribeRules(subscribe, protocol.FeedTopicSubscribe(g.Room, pattern), a.User.Key)
		}
		if a.Gateway && g.Role.MayPublish() {
			subscribe = append(subscribe, rule(protocol.RequestTopicSubscribe(g.Room, pattern)))
		}
	}
	return publish, subscribe
}

// encodeTopics returns "/<subscribe>/<publish>" for the tag of a session, or "" for nil. Each list is joined by commas,
// and has ~ in place of >, which nats-server would escape in JSON.
func encodeTopics(topics *bus.TopicPermissions) string {
	if topics == nil {
		return ""
	}
	return strings.ReplaceAll("/"+strings.Join(topics.Subscribe, ",")+"/"+strings.Join(topics.Publish, ","), ">", "~")
}

// decodeTopics parses the result of encodeTopics after its first slash. It returns nil if the text is malformed.
func decodeTopics(text string) *bus.TopicPermissions {
	subscribe, publish, ok := strings.Cut(strings.ReplaceAll(text, "~", ">"), "/")
	if !ok {
		return nil
	}
	isComma := func(c rune) bool { return c == ',' }
	return &bus.TopicPermissions{Subscribe: strings.FieldsFunc(subscribe, isComma), Publish: strings.FieldsFunc(publish, isComma)}
}
