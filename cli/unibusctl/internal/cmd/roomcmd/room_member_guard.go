package roomcmd

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
)

// checkOnlyLimits refuses a room add with topics and without a role, if it would bring back a membership that has ended, or prolong
// a role above the permanent one. The cluster cannot decide that, because every request has a role. until is that of --expires.
func (o roomAddOptions) checkOnlyLimits(members []bus.MemberInfo, user string, until *time.Time) error {
	namesTopics := o.allTopics || o.topics.Permissions() != nil
	if o.roleIsSet || !namesTopics {
		return nil
	}
	current := cmdutil.FindMember(members, user)
	former := findFormerMember(members, user)
	isException := current.ExpiresAt != nil && current.Afterwards != ""
	switch {
	case current.Status == "" && former.Status != "":
		role := bus.Reader // their last role may have been a temporary one
		if o.topics.Permissions().Validate(role) != nil {
			role = bus.Writer
		}
		return bus.E(bus.Conflict, "the membership of user %s in room %s has ended. Add the user to the room again to change which topics they can use",
			user, o.room).
			WithHint("to add them again: unibusctl room add %s %s %s", o.room, user, o.flagsWith(role, until))
	case isException && until != nil && until.After(*current.ExpiresAt):
		return bus.E(bus.Conflict, "user %s is a temporary %s of room %s until %s. Your command does not name that role. To extend the "+
			"temporary role, specify it with --role",
			user, current.Role, o.room, current.ExpiresAt.UTC().Format(time.RFC3339)).
			WithHint("to extend the role with their current topics: unibusctl room add %s %s --role %s --expires %s",
				o.room, user, current.Role, until.UTC().Format(time.RFC3339))
	}
	return nil
}

// findFormerMember returns the membership of user that has ended last, with any of their keys, or zero.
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

// flagsWith returns the flags of the command, with a role.
func (o roomAddOptions) flagsWith(role bus.RoomRole, until *time.Time) []string {
	flags := []string{"--role", string(role)}
	if until != nil {
		flags = append(flags, "--expires", until.UTC().Format(time.RFC3339))
	}
	if o.allTopics {
		return append(flags, "--all-topics")
	}
	topics := o.topics.Permissions()
	for _, pattern := range topics.Subscribe {
		flags = append(flags, "--subscribe", pattern)
	}
	for _, pattern := range topics.Publish {
		flags = append(flags, "--publish", pattern)
	}
	return flags
}
