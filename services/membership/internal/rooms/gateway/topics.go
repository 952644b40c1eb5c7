package gateway

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/access"
)

// This file applies the topic permissions of limited members to JetStream calls and consumers.

// decideTopics checks the subjects that a call names against the topics in the caller's grant. It rejects a filter that
// reaches beyond those topics, because a narrowed result would look like a complete one. It is a pure function.
func decideTopics(grant access.Grant, call *apiCall) error {
	if grant.Topics == nil { // the member isn't limited to some topics
		return nil
	}

	mayRead := func(subject string) bool {
		return subject == "" || access.MayReadSubject(grant.Topics, call.room, subject)
	}
	allowed := false
	switch call.op {
	case opStreamInfo:
		allowed = mayRead(call.info.SubjectsFilter)
	case opMessageGet, opDirectGet: // getMessage also checks the subject of the result
		hasFilter := call.get.LastBySubject != "" || call.get.NextBySubject != ""

		// A search by time without a subject could find a message of any topic.
		searchesAllByTime := !hasFilter && call.get.StartTime != nil
		allowed = mayRead(call.get.LastBySubject) && mayRead(call.get.NextBySubject) && !searchesAllByTime
	case opConsumerCreate:
		allowed = access.MayConsume(grant.Topics, call.room, call.create.Config.FilterSubject, call.create.Config.FilterSubjects)
	case opConsumerNames, opConsumerList:
		// A member who is limited to some topics may not list the consumers that the room's members share.
		allowed = !call.listsShared
	case opConsumerInfo, opConsumerDelete:
		allowed = true
	}
	if allowed {
		return nil
	}

	// Tell the caller which subjects they may use.
	var subjects []string
	for _, pattern := range grant.Topics.Readable(">") {
		subjects = append(subjects, protocol.StoreTopic(call.room, pattern))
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

// mayAppearWithForbiddenFilters reports whether an unanswered request may still create the consumer with filters for
// topics that its owner has since lost. A request within the owner's topics does not count, or the owner could delay
// every fence by repeating it. It is a pure function.
func mayAppearWithForbiddenFilters(state access.State, room bus.RoomID, name consumerName, c unlistedConsumer) bool {
	return slices.ContainsFunc(c.unanswered, func(s sentCreation) bool { return !mayKeepFilters(state, room, name, s.config) })
}

// fenceTopics deletes a member's consumer if its filters select topics that the member may no longer read. mayAppear is
// true if an unanswered request may still create such a consumer. In that case, a missing consumer results in
// errConsumerMayAppear.
func (g *Gateway) fenceTopics(ctx context.Context, state access.State, room bus.RoomID, name consumerName, mayAppear bool) error {
	owner, _ := bus.ParseUserKey(name.owner) // the caller has validated it

	// Only the consumer's leader can report its filters, and asking it can delay the room's messages. So skip members
	// whose topics have never changed, because their filters were checked at creation.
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
	// The filters look forbidden, but this node's copy of the access records (the View) may lag behind that of the node
	// that created the consumer. Bring it up to date and check again.
	if _, err := withStepTimeout(ctx, func(ctx context.Context) (any, error) { return nil, g.cfg.View.Barrier(ctx) }); err != nil {
		return err
	}
	if mayKeepFilters(g.stateAheadByExpiryMargin(), room, name, &info.Config) {
		return nil
	}
	return g.dropConsumer(ctx, room, name, mayAppear)
}
