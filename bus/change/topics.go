package change

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/internal/transition"
)

// checkGrantedTopics returns an error if the grant g cannot turn the membership old into next, because of their topics.
func checkGrantedTopics(state access.State, g grantCommand, old, next bus.Membership) error {
	name := state.NameOf(g.user)
	changesTopics := g.specifiesTopics() && !g.Topics.Equal(old.Topics)
	// A membership has one set of topics, so a temporary grant with other topics would also change the topics of
	// the role that outlasts it.
	hasLastingRole := old.Status == bus.Present && (old.PermanentRole() != "" || transition.IsByGroup(old))
	limitsItself := g.caller.Name == g.user.NKey() && changesTopics && countPatterns(next) > 0
	user, _, _ := state.User(g.user)
	switch {
	case changesTopics && g.ExpiresAt != nil && hasLastingRole:
		return bus.E(bus.Conflict, "%s has a permanent role in room %s, so a temporary membership cannot have other topics", name, g.room).
			WithHint("change the permanent role first: give --role %s and the topics, without --expires", cmp.Or(old.PermanentRole(), old.Role))
	case !g.specifiesTopics() && next.Topics != nil && next.Role == bus.Owner:
		return limitedOwnerError(name, old, g.ExpiresAt)
	case limitsItself && user.Role != bus.Admin: // a user could spend their whole quota of patterns, and then nobody else could limit them
		return bus.E(bus.Forbidden,
			"you cannot restrict your own topic permissions").WithHint("ask another owner of room %s, or an admin", g.room)
	}
	if err := access.CheckTopics(state, g.room, next.Role, next.Topics); err != nil {
		return err
	}
	if next.Topics != nil && transition.IsByGroup(next) && state.Level < transition.LimitedGroupLevel {
		return bus.E(bus.Conflict, "%s has room %s through a single sign-on group, and limiting such a member needs a cluster of level %d",
			name, g.room, transition.LimitedGroupLevel).
			WithHint("unibusctl cluster rollout finish; or first make the membership permanent: unibusctl room add %s %s", g.room, name)
	}
	return nil
}

// limitedOwnerError returns the error for making an owner of a user who has, or last had, the limited membership m.
func limitedOwnerError(name string, m bus.Membership, until *time.Time) error {
	verb := "was"
	if m.Status == bus.Present || m.Status == bus.Invited {
		verb = "is"
	}
	return bus.E(bus.Conflict, "%s %s limited to some topics of room %s, and an owner cannot be", name, verb, m.Room).
		WithHint("unibusctl room add %s %s %s --all-topics", m.Room, name, roleFlags(bus.Owner, until))
}

// roleFlags returns the flags of room add for a role. A hint that left out the expiry would give the role for good.
func roleFlags(role bus.RoomRole, until *time.Time) []string {
	flags := []string{"--role", string(role)}
	if until != nil {
		flags = append(flags, "--expires", until.UTC().Format(time.RFC3339))
	}
	return flags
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

// checkPatternLimit returns an error if writing m would take its user beyond bus.MaxTopicPatternsPerUser.
func checkPatternLimit(state access.State, m bus.Membership) error {
	was, _, _ := state.Membership(m.Room, m.User)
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
		return bus.E(bus.Conflict, "%s would have %d topic patterns across all rooms, but the limit per user is %d",
			state.NameOf(m.User), total, bus.MaxTopicPatternsPerUser).
			WithHint("use fewer patterns, or remove the user from the room: unibusctl room remove %s %s", m.Room, state.NameOf(m.User))
	}
	return nil
}

// checkRename returns an error if a new handle would change the topics that u may use. Only a change of a membership may
// do that, because only it ends the deliveries of consumers. Nor may it give them anything in an application account.
func checkRename(state access.State, u, renamed bus.User) error {
	hasHandle := func(pattern string) bool { return strings.Contains(pattern, bus.HandlePlaceholder) }
	for _, m := range state.MembershipsOf(u.Key) {
		room, _, _ := state.Room(m.Room)
		if m.Status == bus.Present && m.Topics != nil && room.Status == bus.RoomActive &&
			slices.ContainsFunc(slices.Concat(m.Topics.Subscribe, m.Topics.Publish), hasHandle) {
			return bus.E(bus.Conflict, "can't rename the user: the topics of %s in room %s depend on the handle (username)",
				u.Handle, m.Room).
				WithHint("unibusctl room remove %s %s, and add them again after the rename", m.Room, u.Handle)
		}
	}
	return transition.New("", state.Now, state.Level).CheckRename(u, renamed)
}
