package roomcmd

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
)

// checkOmittedRole checks a `room add` without --role. newExpiry is the time in --expires, or nil. Such a command must not
// grant more by accident, so three cases are rejected:
//   - It changes the topics of a membership that has ended, and would bring it back.
//   - It changes the topics of a user with a temporary promotion, such as a reader who is a writer until Friday, and
//     would prolong the promotion.
//   - It sets the expiry of a former reader, who would return with the default role.
//
// The cluster can't check this itself, because every request that it receives includes a role.
func (o roomAddOptions) checkOmittedRole(members []bus.MemberInfo, user string, newExpiry *time.Time) error {
	if o.roleIsSet {
		return nil
	}
	changesTopics := o.allTopics || o.topics.Permissions() != nil

	// Both lookups return the zero value, whose Status is empty, if they find nothing.
	current := cmdutil.FindMember(members, user)
	former := findFormerMember(members, user)
	isTemporarilyPromoted := current.ExpiresAt != nil && current.Afterwards != "" // Afterwards is the permanent role to return to
	hasEnded := current.Status == "" && former.Status != ""
	extendsPromotion := isTemporarilyPromoted && o.expires != nil && (newExpiry == nil || newExpiry.After(*current.ExpiresAt))

	switch {
	case hasEnded && changesTopics:
		// Suggest the lowest role that fits the topics, because the user's last role may have been a temporary one.
		role := bus.Reader
		if o.topics.Permissions().Validate(role) != nil {
			role = bus.Writer
		}
		return bus.E(bus.Conflict, "the membership of user %s in room %s has ended. Add the user to the room again to change which topics they can use",
			user, o.room).
			WithHint("to add them again: unibusctl room add %s %s %s", o.room, user, o.flagsWithRole(role, newExpiry))
	case hasEnded && o.expires != nil && former.Role.Rank() < o.role.Rank():
		return bus.E(bus.Conflict, "no access was granted, because %s was a %s of room %s and would return as a %s, which the command doesn't name",
			user, former.Role, o.room, o.role).
			WithHint("for their former role: unibusctl room add %s %s %s; to allow that: unibusctl room add %s %s %s",
				o.room, user, o.flagsWithRole(former.Role, newExpiry), o.room, user, o.flagsWithRole(o.role, newExpiry))
	case changesTopics && extendsPromotion:
		expires := "never"
		if newExpiry != nil {
			expires = newExpiry.UTC().Format(time.RFC3339)
		}
		return bus.E(bus.Conflict, "user %s is a temporary %s of room %s until %s. Your command does not name that role. To extend the "+
			"temporary role, specify it with --role",
			user, current.Role, o.room, current.ExpiresAt.UTC().Format(time.RFC3339)).
			WithHint("to extend the role with their current topics: unibusctl room add %s %s --role %s --expires %s",
				o.room, user, current.Role, expires)
	}
	return nil
}

// findFormerMember returns the user's most recently ended membership, under any of their keys, or the zero value.
func findFormerMember(members []bus.MemberInfo, user string) (last bus.MemberInfo) {
	for _, m := range members {
		if m.RemovedAt == nil || !cmdutil.MemberMatches(m, user) {
			continue
		}
		if last.RemovedAt == nil || m.RemovedAt.After(*last.RemovedAt) {
			last = m
		}
	}
	return last
}

// flagsWithRole returns the flags that repeat this `room add` command with an explicit role, for use in a hint. until
// is the value of --expires, or nil.
func (o roomAddOptions) flagsWithRole(role bus.RoomRole, until *time.Time) []string {
	flags := cmdutil.MemberFlags(role, until, o.topics.Permissions())
	if o.allTopics {
		flags = append(flags, "--all-topics")
	}
	return flags
}
