package client

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
)

// This file adapts a Conn to memberships that are restricted to some topics. The servers enforce the restrictions. The
// client has to know them, because a server denies a subscription that reaches beyond them.

// topicPermissions returns the user's topic permissions in a room, or nil if no restrictions are known.
func (c *Conn) topicPermissions(room bus.RoomID) *bus.TopicPermissions {
	if byRoom := c.topicPerms.Load(); byRoom != nil {
		return (*byRoom)[room]
	}
	return nil
}

// updateTopicPermissions updates the Conn's cache of which topics the user may use in each room. rooms comes from an
// API request that was sent at requestedAt, and may cover all rooms or just one. If a subscription now needs other
// subjects, the Conn moves to a new NATS connection. The caller holds mu.
func (c *Conn) updateTopicPermissions(requestedAt time.Time, rooms ...bus.RoomGrant) {
	// Responses can arrive out of order. Ignore this one if the cache has been changed by a request that was sent
	// later.
	if requestedAt.Before(c.topicsChangedAsOf) {
		return
	}

	// Readers use the map without a lock, so make changes in a copy.
	var updated map[bus.RoomID]*bus.TopicPermissions
	for _, g := range rooms {
		if g.Topics.Equal(c.topicPermissions(g.Room)) {
			continue
		}
		if updated == nil {
			updated = map[bus.RoomID]*bus.TopicPermissions{}
			if known := c.topicPerms.Load(); known != nil {
				maps.Copy(updated, *known)
			}
		}
		updated[g.Room] = g.Topics
	}
	if updated == nil { // nothing has changed
		return
	}

	c.topicPerms.Store(&updated)
	c.topicsChangedAsOf = requestedAt

	// That time is shared by all rooms. So an earlier request that is still on its way will now be ignored, even if it
	// has news about another room. Make up for that by fetching all rooms again.
	notify(c.refreshRoomsSignal)

	for s := range c.subs {
		if !slices.Equal(s.filters, s.currentFilters()) {
			notify(c.handoverSignal) // opens the new connection
		}
	}
}

// isTopicAllowed reports whether the user's topic permissions in a room pass the test isAllowed. Before it returns
// false, it fetches the permissions again and retests, because a room owner may just have widened them.
func (c *Conn) isTopicAllowed(ctx context.Context, room bus.RoomID, isAllowed func(*bus.TopicPermissions) bool) bool {
	if isAllowed(c.topicPermissions(room)) {
		return true
	}

	requestedAt := time.Now()

	// Restrictions are only learned from the API, so c.cfg.API is set if we get here.
	me, err := c.cfg.API.Me(ctx)
	if err != nil {
		return false
	}

	c.mu.Lock()
	c.updateTopicPermissions(requestedAt, me.Rooms...)
	c.mu.Unlock()
	return isAllowed(c.topicPermissions(room))
}

// checkPublishTopic returns a bus.Forbidden error if the user is known to be restricted to other topics.
func (c *Conn) checkPublishTopic(ctx context.Context, room bus.RoomID, topic string) error {
	if c.topicPermissions(room) == nil || c.isTopicAllowed(ctx, room, func(p *bus.TopicPermissions) bool { return p.MayPublish(topic) }) {
		return nil
	}
	return c.topicError(room, "publish on", topic)
}

// checkDeniedTopic is called after a server has denied a message. It returns a bus.Forbidden error if the topic is the
// reason.
func (c *Conn) checkDeniedTopic(room bus.RoomID, m *nats.Msg) error {
	_, _, topic, err := bus.ParseRoomSubject(m.Subject)
	if err != nil || c.topicPermissions(room).MayPublish(topic) {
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
	return bus.E(bus.Forbidden, "you may not %s %s in room %s, where your membership allows: %s", verb, topic, room, c.topicPermissions(room)).
		WithHint("unibusctl room members %s", room)
}

// currentFilters returns the topic filters to which s has to subscribe one by one, because the user may read only those
// topics. It returns nil if s can subscribe to its whole subject.
func (s *Subscription) currentFilters() []string {
	topics := s.conn.topicPermissions(s.room)
	if topics == nil {
		return nil
	}

	// A responder needs only the requests on its own topic. Any other subscription takes all readable topics, because
	// in a durable room it would otherwise see gaps, and fetch the missing messages from the API.
	filter := ">"
	if s.isResponder {
		filter = s.topic
	}

	filters := topics.Readable(filter)
	if len(filters) == 0 {
		return nil // nothing is readable, so the server will deny the subject, as it does for a former member
	}
	return filters
}

// subscribeFilters subscribes to s.subject on nc. If the user may read only some topics, it subscribes to each of
// s.filters instead, and makes sure that handler gets each message once.
func (s *Subscription) subscribeFilters(nc *nats.Conn, handler nats.MsgHandler) (subs natsSubscriptions, err error) {
	filters := s.filters
	if filters == nil {
		sub, err := nc.QueueSubscribe(s.subject, s.queue, handler)
		if err != nil {
			return nil, err
		}
		return natsSubscriptions{sub}, nil
	}

	// Choose how a topic filter becomes a subject. That depends on whether s receives requests, a durable room's stored
	// messages (its feed), or plain room messages.
	subjectOf := protocol.RoomTopicSubscribe
	switch {
	case s.isResponder:
		subjectOf = protocol.RequestTopicSubscribe
	case s.subject == protocol.FeedSubscribe(s.room):
		subjectOf = protocol.FeedTopicSubscribe
	}

	var subjects []string
	for _, filter := range filters {
		earlier := slices.Clip(subjects)
		subjects = append(subjects, subjectOf(s.room, filter))
		sub, err := nc.QueueSubscribe(subjectOf(s.room, filter), s.queue, func(m *nats.Msg) {
			// If filters overlap, each subscription gets a copy (except in a queue group), so only the first that
			// matches passes it on.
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

// skipOtherTopics advances the sequencer to the sequence number next, for a member who is restricted to some topics.
// Most of the skipped numbers belong to other topics, and are passed over silently. Only the ranges that page lists as
// expired or lost are reported to the subscriber as gaps.
func (s *sequencer) skipOtherTopics(page *messagePage, next uint64) {
	// Report the part of each gap that hasn't been passed yet, if it begins before next.
	for _, g := range page.gapsForQuery(s.sub.room.id, MessageQuery{After: s.nextSeq - 1}) {
		g.First = max(g.First, s.nextSeq)
		if g.First <= g.Last && g.First < next {
			s.skipGap(g)
			s.nextSeq = g.Last + 1
		}
	}
	s.skipSilentlyTo(max(next, s.nextSeq))
}

// deliverFiltered delivers a page of stored messages, fetched from the API, to a member who is restricted to some
// topics. The page omits other topics, so its sequence numbers have gaps. The sequencer, which delivers messages in
// order, is advanced to page.Through, the last sequence number that the page covers.
func (s *sequencer) deliverFiltered(page *messagePage) error {
	// s.pending holds messages that arrived early over NATS. Drop those that have been deleted since (Hidden).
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
