package transition

import "unibus.internal/bus"

// SetTopics returns membership m limited to topics, or without limits if topics is nil. If the membership has ended,
// these are the limits that apply when the user is next added or invited.
func (c Change) SetTopics(m bus.Membership, topics *bus.TopicPermissions) bus.Membership {
	if m.Topics.Equal(topics) {
		return m
	}
	m.Topics = topics
	if m.Status != "" { // an empty status marks a record that is only being created
		m.TopicsChangedAt = &c.At
	}
	return m
}

// fitTopics removes the patterns for publishing from a limited membership if role may not publish.
func (c Change) fitTopics(m bus.Membership, role bus.RoomRole) bus.Membership {
	if m.Topics == nil || role.MayPublish() {
		return m
	}
	return c.SetTopics(m, &bus.TopicPermissions{Subscribe: m.Topics.Subscribe})
}
