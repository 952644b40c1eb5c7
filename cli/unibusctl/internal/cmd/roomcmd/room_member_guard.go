package roomcmd

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
)

// checkTopicOnlyChange checks a `room add` that changes a member's topics and has no --role. Such a command must not
// grant more by accident, so two cases are rejected:
//   - The user's membership has ended, and the command would bring it back.
//   - The user has a temporary promotion, such as a reader who is a writer until Friday, and newExpiry (--expires)
//     would prolong it.
//
// The cluster can't check this itself, because every request that it receives includes a role.
func (o roomAddOptions) checkTopicOnlyChange(members []bus.MemberInfo, user string, newExpiry *time.Time) error {
	changesTopics := o.allTopics || o.topics.Permissions() != nil
	if o.roleIsSet || !changesTopics {
		return nil
	}

	// Both lookups return the zero value, whose Status is empty, if they find nothing.
	current := cmdutil.FindMember(members, user)
	former := findFormerMember(members, user)
	isTemporarilyPromoted := current.ExpiresAt != nil && current.Afterwards != "" // Afterwards is the permanent role to return to
	switch {
	case current.Status == "" && former.Status != "": // no current membership, only one that has ended
		// Suggest the lowest role that fits the topics, because the user's last role may have been a temporary one.
		role := bus.Reader
		if o.topics.Permissions().Validate(role) != nil {
			role = bus.Writer
		}
		return bus.E(bus.Conflict, "the membership of user %s in room %s has ended. Add the user to the room again to change which topics they can use",
			user, o.room).
			WithHint("to add them again: unibusctl room add %s %s %s", o.room, user, o.flagsWithRole(role, newExpiry))
	case isTemporarilyPromoted && newExpiry != nil && newExpiry.After(*current.ExpiresAt):
		return bus.E(bus.Conflict, "user %s is a temporary %s of room %s until %s. Your command does not name that role. To extend the "+
			"temporary role, specify it with --role",
			user, current.Role, o.room, current.ExpiresAt.UTC().Format(time.RFC3339)).
			WithHint("to extend the role with their current topics: unibusctl room add %s %s --role %s --expires %s",
				o.room, user, current.Role, newExpiry.UTC().Format(time.RFC3339))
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
