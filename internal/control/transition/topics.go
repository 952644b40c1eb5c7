package transition

import (
	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// SetTopics returns membership m limited to topics, or without limits if topics is nil. If the membership has ended,
// these are the limits that apply when the user is next added or invited.
func (c Change) SetTopics(m record.Membership, topics *bus.TopicPermissions) record.Membership {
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
func (c Change) fitTopics(m record.Membership, role bus.RoomRole) record.Membership {
	if m.Topics == nil || role.MayPublish() {
		return m
	}
	return c.SetTopics(m, &bus.TopicPermissions{Subscribe: m.Topics.Subscribe})
}
