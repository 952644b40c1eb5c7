package gateway

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
)

// This file applies the topic permissions of limited members to JetStream calls and consumers.

// decideTopics checks the subjects that a call names against the caller's grant. It refuses a filter that reaches beyond
// the caller's topics, because a narrowed result would look like a complete one. It is a pure function.
func decideTopics(grant access.Grant, c *apiCall) error {
	if grant.Topics == nil {
		return nil
	}
	mayRead := func(subject string) bool {
		return subject == "" || access.MayReadSubject(grant.Topics, c.room, subject)
	}
	allowed := false
	switch c.op {
	case opStreamInfo:
		allowed = mayRead(c.info.SubjectsFilter)
	case opMessageGet, opDirectGet: // getMessage also checks the subject of the result
		hasFilter := c.get.LastBySubject != "" || c.get.NextBySubject != ""
		searchesAllByTime := !hasFilter && c.get.StartTime != nil
		allowed = mayRead(c.get.LastBySubject) && mayRead(c.get.NextBySubject) && !searchesAllByTime
	case opConsumerCreate:
		allowed = access.MayConsume(grant.Topics, c.room, c.create.Config.FilterSubject, c.create.Config.FilterSubjects)
	case opConsumerNames, opConsumerList:
		allowed = !c.listsShared
	case opConsumerInfo, opConsumerDelete:
		allowed = true
	}
	if allowed {
		return nil
	}
	var subjects []string
	for _, pattern := range grant.Topics.Readable(">") {
		subjects = append(subjects, bus.StoreTopic(c.room, pattern))
	}
	if len(subjects) == 0 {
		return forbidden("you do not have permission to read any topic in this room")
	}
	return forbidden("your membership is limited to some topics: use a filter within %s", strings.Join(subjects, " or "))
}

// mayRead reports whether a member may read a stored message with this subject.
func (g *Gateway) mayRead(user bus.UserKey, room bus.RoomID, subject string) bool {
	grant := g.grantOf(user, room)
	return grant.Role != "" && access.MayReadSubject(grant.Topics, room, subject)
}

// mayKeepFilters reports whether the owner of a consumer may read all that its filters select. It is a pure function.
func mayKeepFilters(state access.State, room bus.RoomID, name consumerName, config *consumerConfig) bool {
	owner, err := bus.ParseUserKey(name.owner)
	return err == nil && access.MayConsume(access.TopicsOf(state, room, owner), room, config.FilterSubject, config.FilterSubjects)
}

// mayAppearTooWide reports whether a consumer may still be created with filters that its owner has lost since
// the request. A creation within the owner's topics does not count: the owner can repeat that request, and could
// so hold up every fence. It is a pure function.
func mayAppearTooWide(state access.State, room bus.RoomID, name consumerName, c unlistedConsumer) bool {
	return slices.ContainsFunc(c.unanswered, func(s sentCreation) bool { return !mayKeepFilters(state, room, name, s.config) })
}

// fenceTopics deletes a member's consumer if it selects topics that the member has lost.
//
// Only the consumer's leader can tell its filters, and a fence holds up the room. So it skips members whose topics have
// never changed, such as the hosts of a fleet: their filters were checked at the creation.
func (g *Gateway) fenceTopics(ctx context.Context, state access.State, room bus.RoomID, name consumerName, mayAppear bool) error {
	owner, _ := bus.ParseUserKey(name.owner) // chooseFenceAction has checked it
	if m, _, _ := state.Membership(room, owner); m.Topics == nil || m.TopicsChangedAt == nil {
		return nil
	}
	info, err := withStepTimeout(ctx, func(ctx context.Context) (*consumerInfo, error) { return g.consumerInfo(ctx, room, name) })
	switch {
	case isGone(err) && mayAppear:
		return errConsumerMayAppear
	case isGone(err): // another node has deleted it
		return g.awaitStopped(ctx, room, name)
	case err != nil:
		return fmt.Errorf("read the filters of %s: %w", name, err)
	case mayKeepFilters(state, room, name, &info.Config):
		return nil
	}
	// This View may lag behind that of the node that has created the consumer.
	if _, err := withStepTimeout(ctx, func(ctx context.Context) (any, error) { return nil, g.cfg.View.Barrier(ctx) }); err != nil {
		return err
	}
	if mayKeepFilters(g.stateAfterMargin(), room, name, &info.Config) {
		return nil
	}
	return g.dropConsumer(ctx, room, name, mayAppear)
}
