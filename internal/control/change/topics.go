package change

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/control/transition"
)

// checkGrantedTopics returns an error if grant would leave a room member with topic limits that aren't allowed. (Such
// limits restrict a member to some of the room's topics.) old is the user's membership before the grant, and next the
// one after it. The rules are:
//
//  1. A temporary grant can't change the topics of a member who also has a permanent role, or one from a single sign-on
//     group, unless it replaces that role too.
//  2. An owner can't have limits.
//  3. Users can't limit themselves, unless they are admins.
//  4. The limits must be valid for the room and the role, and the cluster must support them.
func checkGrantedTopics(state access.State, grant grantCommand, old, next record.Membership) error {
	name := state.NameOf(grant.user)
	changesTopics := grant.specifiesTopics() && !grant.Topics.Equal(old.Topics)
	hasPermanentOrGroupRole := old.Status == bus.Present && (old.PermanentRole() != "" || transition.IsByGroup(old))
	keepsOldRole := grant.ExpiresAt != nil && hasPermanentOrGroupRole && !grant.Replace
	callerLimitsSelf := grant.caller.Name == grant.user.NKey() && changesTopics && countPatterns(next) > 0
	user, _, _ := state.User(grant.user)

	switch {
	case changesTopics && keepsOldRole:
		// Rule 1. A membership has only one set of topics, so the change would still apply after the grant has expired.
		return bus.E(bus.Conflict, "%s has a permanent role in room %s, so a temporary membership cannot have other topics", name, grant.room).
			WithHint("change the permanent role first: give --role %s and the topics, without --expires", cmp.Or(old.PermanentRole(), old.Role))
	case !grant.specifiesTopics() && next.Topics != nil && next.Role == bus.Owner:
		// Rule 2. The grant names no topics, so the new owner would keep the limits that they had before.
		return limitedOwnerError(name, old, grant.ExpiresAt, keepsOldRole)
	case callerLimitsSelf && user.Role != bus.Admin:
		// Rule 3. A user may have only so many topic patterns across all rooms. By using up that allowance in one room,
		// they could keep the owners of other rooms from limiting them.
		return bus.E(bus.Forbidden,
			"you cannot restrict your own topic permissions").WithHint("ask another owner of room %s, or an admin", grant.room)
	}

	// Rule 4.
	if err := access.CheckTopics(state, grant.room, next.Role, next.Topics); err != nil {
		return err
	}
	return nil
}

// limitedOwnerError returns the error for making a user an owner although their current or last membership, m, is
// limited to some topics. until is the requested expiry, for the suggested command. keepsOldRole means that the user
// would return to their current role at that time.
func limitedOwnerError(name string, m record.Membership, until *time.Time, keepsOldRole bool) error {
	verb := "was"
	if m.Status == bus.Present || m.Status == bus.Invited {
		verb = "is"
	}
	err := bus.E(bus.Conflict, "%s %s limited to some topics of room %s, and an owner cannot be", name, verb, m.Room)

	if keepsOldRole {
		// The limits can't be lifted for the promotion alone, so any command would give more than was asked for.
		return err.WithHint("choose a lower role, or first remove the limits from their permanent role with --all-topics")
	}
	return err.WithHint("unibusctl room add %s %s %s --all-topics", m.Room, name, roleFlags(bus.Owner, until))
}

// roleFlags returns the flags of "unibusctl room add" for a role, for use in hints. A hint that left out the expiry
// would give the role permanently.
func roleFlags(role bus.RoomRole, until *time.Time) []string {
	flags := []string{"--role", string(role)}
	if until != nil {
		flags = append(flags, "--expires", until.UTC().Format(time.RFC3339))
	}
	return flags
}

// topicFlags returns the flags of "unibusctl room add" that limit a member to topics, for use in hints. topics may be nil.
func topicFlags(topics *bus.TopicPermissions) (flags []string) {
	if topics == nil {
		return nil
	}
	for _, pattern := range topics.Subscribe {
		flags = append(flags, "--subscribe", pattern)
	}
	for _, pattern := range topics.Publish {
		flags = append(flags, "--publish", pattern)
	}
	return flags
}

// narrowerTopics returns topic permissions that allow only what both old and offered allow. nil means all topics.
// handle is the member's username, which patterns may contain as a placeholder.
func narrowerTopics(old, offered *bus.TopicPermissions, handle bus.Handle) *bus.TopicPermissions {
	if old == nil || offered == nil {
		return cmp.Or(old, offered)
	}

	// coveredBy returns those patterns that the allowed patterns fully include. Coverage is the same for publishing and
	// subscribing, so the check for subscriptions serves both.
	coveredBy := func(patterns, allowed []string) []string {
		limit := (&bus.TopicPermissions{Subscribe: allowed}).Expand(handle)
		return slices.DeleteFunc(slices.Clone(patterns), func(p string) bool {
			return !limit.MaySubscribe(strings.ReplaceAll(p, bus.HandlePlaceholder, string(handle)))
		})
	}

	// In each direction, use the offered patterns if the old ones cover them all. Otherwise use those old patterns that
	// the offered ones cover.
	narrower := func(old, offered []string) []string {
		if len(coveredBy(offered, old)) == len(offered) {
			return offered
		}
		return coveredBy(old, offered)
	}

	return &bus.TopicPermissions{Subscribe: narrower(old.Subscribe, offered.Subscribe), Publish: narrower(old.Publish, offered.Publish)}
}

// formatTopics returns the end of Result.What for a limited membership, and "" for any other.
func formatTopics(m record.Membership) string {
	if m.Topics == nil {
		return ""
	}
	return " (" + m.Topics.String() + ")"
}

// countPatterns returns the number of topic patterns that m adds to its user's credential.
func countPatterns(m record.Membership) int {
	if m.Topics == nil || m.Status != bus.Present {
		return 0
	}
	return len(m.Topics.Subscribe) + len(m.Topics.Publish)
}

// checkPatternLimit returns an error if writing membership m would give its user more than bus.MaxTopicPatternsPerUser
// topic patterns across all active rooms. A write that doesn't increase the number is always allowed.
func checkPatternLimit(state access.State, m record.Membership) error {
	stored, _, _ := state.Membership(m.Room, m.User)
	total := countPatterns(m)
	if total <= countPatterns(stored) {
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

// checkRename returns an error if u can't be given the new username in renamed, because that would change what u may
// access.
//
// A room's topic patterns may contain a placeholder for the username, so a rename would change the permitted topics.
// Unlike a change of the membership, it wouldn't stop the user's consumers from delivering the old ones. The new name
// must not give u anything in an application account either.
func checkRename(state access.State, u, renamed record.User) error {
	usesHandle := func(pattern string) bool { return strings.Contains(pattern, bus.HandlePlaceholder) }
	for _, m := range state.MembershipsOf(u.Key) {
		room, _, _ := state.Room(m.Room)
		if m.Status == bus.Present && m.Topics != nil && room.Status == bus.RoomActive &&
			slices.ContainsFunc(slices.Concat(m.Topics.Subscribe, m.Topics.Publish), usesHandle) {
			return bus.E(bus.Conflict, "can't rename the user: the topics of %s in room %s depend on the handle (username)",
				u.Handle, m.Room).
				WithHint("unibusctl room remove %s %s, and add them again after the rename", m.Room, u.Handle)
		}
	}

	return transition.New("", state.Now).CheckRename(u, renamed) // checks the application accounts
}
