package client

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
)

// This file adapts a Conn to memberships that are limited to some topics. The servers enforce the limits. The client has
// to know them, because a server refuses a subscription that reaches beyond them.

// topicsOf returns the user's topic permissions in a room, or nil if no limits are known.
func (c *Conn) topicsOf(room bus.RoomID) *bus.TopicPermissions {
	if all := c.topicPerms.Load(); all != nil {
		return (*all)[room]
	}
	return nil
}

// learnTopics records the topic permissions in rooms, which the API was asked for at the time asked. If a subscription
// needs other subjects now, the Conn moves to a new connection. The caller holds mu.
func (c *Conn) learnTopics(asked time.Time, rooms ...bus.RoomGrant) {
	if asked.Before(c.topicsFetchedAt) {
		return
	}
	var all map[bus.RoomID]*bus.TopicPermissions
	for _, g := range rooms {
		if g.Topics.Equal(c.topicsOf(g.Room)) {
			continue
		}
		if all == nil {
			all = map[bus.RoomID]*bus.TopicPermissions{}
			if known := c.topicPerms.Load(); known != nil {
				maps.Copy(all, *known)
			}
		}
		all[g.Room] = g.Topics
	}
	if all == nil {
		return
	}
	c.topicPerms.Store(&all)
	c.topicsFetchedAt = asked
	notify(c.refreshRoomsSignal) // a slower response about another room is ignored from now on
	for s := range c.subs {
		if !slices.Equal(s.filters, s.currentFilters()) {
			notify(c.handoverSignal)
		}
	}
}

// isTopicAllowed reports whether the user's topic permissions in a room satisfy allows. Before it returns false it asks the
// API, because an owner may just have widened them.
func (c *Conn) isTopicAllowed(ctx context.Context, room bus.RoomID, allows func(*bus.TopicPermissions) bool) bool {
	if allows(c.topicsOf(room)) {
		return true
	}
	asked := time.Now()
	me, err := c.cfg.API.Me(ctx) // only the API can have told of a limit
	if err != nil {
		return false
	}
	c.mu.Lock()
	c.learnTopics(asked, me.Rooms...)
	c.mu.Unlock()
	return allows(c.topicsOf(room))
}

// checkPublishTopic returns a bus.Forbidden error if the user is known to be limited to other topics.
func (c *Conn) checkPublishTopic(ctx context.Context, room bus.RoomID, topic string) error {
	if c.topicsOf(room) == nil || c.isTopicAllowed(ctx, room, func(p *bus.TopicPermissions) bool { return p.MayPublish(topic) }) {
		return nil
	}
	return c.topicError(room, "publish on", topic)
}

// checkDeniedTopic is called after a server has denied a message. It returns a bus.Forbidden error if the topic is the
// reason.
func (c *Conn) checkDeniedTopic(room bus.RoomID, m *nats.Msg) error {
	_, _, topic, err := bus.ParseRoomSubject(m.Subject)
	if err != nil || c.topicsOf(room).MayPublish(topic) {
		return nil // the subject was built from a valid topic
	}
	return c.topicError(room, "publish on", topic)
}

// checkSubscribeTopic returns a bus.Forbidden error if the user may read none of the topics that filter selects.
func (c *Conn) checkSubscribeTopic(ctx context.Context, room bus.RoomID, filter string) error {
	if c.isTopicAllowed(ctx, room, func(p *bus.TopicPermissions) bool { return len(p.Readable(filter)) > 0 }) {
		return nil
	}
	return c.topicError(room, "subscribe to", filter)
}

func (c *Conn) topicError(room bus.RoomID, verb, topic string) error {
	return bus.E(bus.Forbidden, "you may not %s %s in room %s, where your membership allows: %s", verb, topic, room, c.topicsOf(room)).
		WithHint("unibusctl room members %s", room)
}

// currentFilters returns the topic filters to which s has to subscribe one by one, or nil if it can use its subject.
func (s *Subscription) currentFilters() []string {
	topics := s.conn.topicsOf(s.room)
	if topics == nil {
		return nil
	}
	filter := ">" // a durable room's subscription has to see each readable message, or it would fetch them later
	if s.isResponder {
		filter = s.topic
	}
	filters := topics.Readable(filter)
	if len(filters) == 0 {
		return nil // the server refuses the subject, as it does for a former member
	}
	return filters
}

// subscribeFilters subscribes to s.subject on nc, or to the parts of it that s.filters select.
func (s *Subscription) subscribeFilters(nc *nats.Conn, handler nats.MsgHandler) (subs natsSubscriptions, err error) {
	filters := s.filters
	if filters == nil {
		sub, err := nc.QueueSubscribe(s.subject, s.queue, handler)
		if err != nil {
			return nil, err
		}
		return natsSubscriptions{sub}, nil
	}
	subjectOf := bus.RoomTopicSubscribe
	switch {
	case s.isResponder:
		subjectOf = bus.RequestTopicSubscribe
	case s.subject == bus.FeedSubscribe(s.room):
		subjectOf = bus.FeedTopicSubscribe
	}
	var subjects []string
	for _, filter := range filters {
		earlier := slices.Clip(subjects)
		subjects = append(subjects, subjectOf(s.room, filter))
		sub, err := nc.QueueSubscribe(subjectOf(s.room, filter), s.queue, func(m *nats.Msg) {
			// If filters overlap, each gets a copy, except in a queue group.
			if s.queue != "" || !slices.ContainsFunc(earlier, func(subject string) bool { return TopicMatches(subject, m.Subject) }) {
				handler(m)
			}
		})
		if err != nil {
			subs.unsubscribe()
			return nil, err
		}
		subs = append(subs, sub)
	}
	return subs, nil
}

// natsSubscriptions are the NATS subscriptions behind one Subscription on one connection.
type natsSubscriptions []*nats.Subscription

func (subs natsSubscriptions) unsubscribe() {
	for _, sub := range subs {
		_ = sub.Unsubscribe() // the connection may be closed
	}
}

func (subs natsSubscriptions) drain() {
	for _, sub := range subs {
		_ = sub.Drain() // fails only if the connection is closed
	}
}

// skipOtherTopics advances the sequencer to the sequence number next, in a page for a limited member. The missing
// sequence numbers belong to other topics, so it reports only the gaps that the page names.
func (s *sequencer) skipOtherTopics(page *messagePage, next uint64) {
	for _, g := range page.gapsForQuery(s.sub.room.id, MessageQuery{After: s.nextSeq - 1}) {
		g.First = max(g.First, s.nextSeq)
		if g.First <= g.Last && g.First < next {
			s.skipGap(g)
			s.nextSeq = g.Last + 1
		}
	}
	s.skipSilentlyTo(max(next, s.nextSeq))
}

// deliverFiltered delivers a page that has only the topics of a limited member.
func (s *sequencer) deliverFiltered(page *messagePage) error {
	for _, seq := range page.Hidden {
		s.dropPending(seq)
	}
	for _, stored := range page.Messages {
		if stored.Seq < s.nextSeq {
			continue
		}
		s.skipOtherTopics(page, stored.Seq)
		if _, wasReceived := s.pending[stored.Seq]; !wasReceived {
			s.stats.Fetched++
		}
		s.dropPending(stored.Seq)
		s.deliver(messageFromStored(s.sub.room.id, stored))
		if s.ctx.Err() != nil {
			return s.ctx.Err()
		}
	}
	s.skipOtherTopics(page, page.Through+1)
	s.deliverPending()
	return nil
}
