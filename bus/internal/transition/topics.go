package transition

import "unibus.internal/bus"

// SetTopics limits a membership to topics, or lifts its limits if topics is nil. On a record that has ended, it sets
// the limits with which Add or Invite starts.
func (c Change) SetTopics(m bus.Membership, topics *bus.TopicPermissions) bus.Membership {
	if m.Topics.Equal(topics) {
		return m
	}
	m.Topics = topics
	if m.Status != "" {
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
