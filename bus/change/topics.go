package change

import (
	"cmp"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
)

// topicsAfterGrant returns the topic permissions that a user with the membership old has after the grant g.
//
// A grant that names none keeps the limits, so neither an older client nor an approved access request widens them. An access
// request also keeps those of a membership that has ended. A membership has one set of topics, so a temporary grant cannot
// change those of a role that outlasts it.
func topicsAfterGrant(old bus.Membership, g bus.MemberGrant, isTemporary bool, name string) (*bus.TopicPermissions, error) {
	if old.Status != bus.Present && old.Status != bus.Invited && !g.Asked {
		return g.Topics, nil
	}
	if g.Topics == nil && !g.AllTopics {
		switch {
		case old.Topics == nil:
			return nil, nil
		case g.Role == bus.Owner:
			return nil, bus.E(bus.Conflict, "%s is limited to some topics of room %s, and an owner cannot be", name, old.Room).
				WithHint("unibusctl room add %s %s --role owner --all-topics", old.Room, name)
		case !g.Role.MayPublish():
			return &bus.TopicPermissions{Subscribe: old.Topics.Subscribe}, nil
		}
		return old.Topics, nil
	}
	hasLastingRole := old.Status == bus.Present && (old.PermanentRole() != "" || old.AddedBy == bus.SSOActor)
	if isTemporary && hasLastingRole && !g.Topics.Equal(old.Topics) {
		return nil, bus.E(bus.Conflict, "%s has a permanent role in room %s, so a temporary membership cannot have other topics", name, old.Room).
			WithHint("change the permanent role first: give --role and the topics, without --expires")
	}
	return g.Topics, nil
}

// lastMembership returns the membership in room id of user k or else of their newest former key that has one, in any status.
func lastMembership(state access.State, id bus.RoomID, k bus.UserKey) (bus.Membership, bool) {
	for seen := map[bus.UserKey]bool{}; !seen[k]; {
		seen[k] = true // damaged records may form a cycle
		if m, _, ok := state.Membership(id, k); ok {
			return m, true
		}
		if u, _, _ := state.User(k); u.Rotates != nil {
			k = *u.Rotates
		}
	}
	return bus.Membership{}, false
}

// narrowerTopics returns permissions that allow the member h only what both old and offered allow. In each direction it returns
// the offered patterns if the old ones cover them all, and otherwise those old patterns that the offered ones cover.
func narrowerTopics(old, offered *bus.TopicPermissions, h bus.Handle) *bus.TopicPermissions {
	if old == nil || offered == nil {
		return cmp.Or(old, offered)
	}
	covered := func(patterns, by []string) []string {
		limit := (&bus.TopicPermissions{Subscribe: by}).Expand(h)
		return slices.DeleteFunc(slices.Clone(patterns), func(p string) bool {
			return !limit.MaySubscribe(strings.ReplaceAll(p, bus.HandlePlaceholder, string(h)))
		})
	}
	narrower := func(old, offered []string) []string {
		if len(covered(offered, old)) == len(offered) {
			return offered
		}
		return covered(old, offered)
	}
	return &bus.TopicPermissions{Subscribe: narrower(old.Subscribe, offered.Subscribe), Publish: narrower(old.Publish, offered.Publish)}
}

// setTopics sets the topic permissions of m, the membership that replaces old because of the grant g. isTemporary
// says whether the caller asked for an expiry, which g lacks if the user has the role permanently.
func setTopics(state access.State, m *bus.Membership, old bus.Membership, g bus.MemberGrant, isTemporary bool) error {
	last := old
	if g.Asked && old.Status == "" {
		last, _ = lastMembership(state, m.Room, m.User)
		last.Status = bus.Removed // it belongs to a former key
	}
	topics, err := topicsAfterGrant(last, g, isTemporary, state.NameOf(m.User))
	if err != nil {
		return err
	}
	if err := access.CheckTopics(state, m.Room, g.Role, topics); err != nil {
		return err
	}
	// A former member counts too: their removal may not be confirmed, so their consumers may still exist.
	m.Topics, m.TopicsChangedAt = topics, old.TopicsChangedAt
	if existed := old.Status != ""; existed && (!old.Topics.Equal(topics) || topics != nil && old.Status != bus.Present) {
		m.TopicsChangedAt = timestampOf(state)
	}
	return nil
}

// formatTopics returns the end of Result.What for a limited membership, and "" for any other.
func formatTopics(m bus.Membership) string {
	if m.Topics == nil {
		return ""
	}
	return " (" + m.Topics.String() + ")"
}

// countPatterns returns the number of topic patterns that m adds to its user's credential.
func countPatterns(m bus.Membership) int {
	if m.Topics == nil || m.Status != bus.Present {
		return 0
	}
	return len(m.Topics.Subscribe) + len(m.Topics.Publish)
}

// checkPatternLimit returns an error if replacing was with m would take the user beyond bus.MaxTopicPatternsPerUser.
func checkPatternLimit(state access.State, was, m bus.Membership) error {
	total := countPatterns(m)
	if total <= countPatterns(was) {
		return nil
	}
	for _, other := range state.MembershipsOf(m.User) {
		if room, _, _ := state.Room(other.Room); other.Room != m.Room && room.Status == bus.RoomActive {
			total += countPatterns(other.Membership)
		}
	}
	if total > bus.MaxTopicPatternsPerUser {
		return bus.E(bus.Conflict, "%s would have %d topic patterns in all rooms, and a user may have %d",
			state.NameOf(m.User), total, bus.MaxTopicPatternsPerUser)
	}
	return nil
}

// checkRename returns an error if a new handle would change the topics that u may use. Only a change of a membership may
// do that, because only it ends the deliveries of consumers.
func checkRename(state access.State, u bus.User) error {
	hasHandle := func(pattern string) bool { return strings.Contains(pattern, bus.HandlePlaceholder) }
	for _, m := range state.MembershipsOf(u.Key) {
		room, _, _ := state.Room(m.Room)
		if m.Status == bus.Present && m.Topics != nil && room.Status == bus.RoomActive &&
			slices.ContainsFunc(slices.Concat(m.Topics.Subscribe, m.Topics.Publish), hasHandle) {
			return bus.E(bus.Conflict, "the topics of %s in room %s depend on the handle, so it cannot change", u.Handle, m.Room).
				WithHint("unibusctl room remove %s %s, and add them again after the rename", m.Room, u.Handle)
		}
	}
	return nil
}
