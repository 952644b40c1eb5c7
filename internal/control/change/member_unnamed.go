package change

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/control/transition"
)

// This file rejects a request for a role in a room that would leave the member with access for longer than it says.

// checkTermIsNamed returns an error if the membership next, the result of grant, lasts longer than grant says. old is
// the membership before.
func checkTermIsNamed(state access.State, grant grantCommand, old, next record.Membership) error {
	// Replace states all of a member's roles. An access request only asks for at least a role, for at least a time.
	if grant.Replace || grant.Asked {
		return nil
	}

	old, _ = state.Invitation(old) // an invitation that is no longer valid counts as declined
	gain := transition.Compare(old, next)
	switch isMember := old.Status == bus.Present; {
	case !isMember && old.Status != bus.Invited: // a new member has no earlier term to lose
	case grant.ExpiresAt != nil:
		if isMember && old.PermanentRole().Rank() >= grant.Role.Rank() {
			return ineffectiveExpiryError(state, grant, old)
		}
	case gain.LeavesGroup:
		return unnamedTermError(state, grant, old, "after leaving their single sign-on group")
	case gain.PermanentRole && old.ExpiresAt != nil:
		return unnamedTermError(state, grant, old, "permanently instead of until "+formatExpiry(old.ExpiresAt))
	}
	return nil
}

// unnamedTermError returns the error for a grant without an expiry that would let a member keep a role for longer than
// they would have kept old. howLong describes the new term.
func unnamedTermError(state access.State, grant grantCommand, old record.Membership, howLong string) error {
	hint := "to make the role permanent: " + roomAddCommand(state, grant, "never")
	if isPromotion := grant.Role.Rank() > old.PermanentRole().Rank(); isPromotion {
		expires := "8h"
		if old.ExpiresAt != nil {
			expires = old.ExpiresAt.UTC().Format(time.RFC3339Nano) // the exact time counts as keeping the expiry
		}
		hint = "for a temporary role: " + roomAddCommand(state, grant, expires) + "; " + hint
	}

	return bus.E(bus.Conflict, "no role was given, because %s would be %s of room %s %s, which the request doesn't name. "+
		"Say how long the role lasts (in the API, with expires_at or replace)", state.NameOf(grant.user), grant.Role, grant.room, howLong).
		WithReason(bus.ReasonUnnamedAccess).WithHint("%s", bus.ShellLiteral(hint))
}

// ineffectiveExpiryError returns the error for a temporary grant of a role that old includes permanently.
func ineffectiveExpiryError(state access.State, grant grantCommand, old record.Membership) error {
	name := state.NameOf(grant.user)
	return bus.E(bus.Conflict, "the expiry was not set, because %s is a permanent %s of room %s, and would stay so after the expiry. "+
		"Only a higher role can be temporary, unless you remove the member first (or set replace in the API)", name, old.PermanentRole(), grant.room).
		WithReason(bus.ReasonUnnamedAccess).
		WithHint("to make the membership temporary: unibusctl room remove %s %s && %s", grant.room, name,
			bus.ShellLiteral(roomAddCommand(state, grant, grant.ExpiresAt.UTC().Format(time.RFC3339))))
}

// roomAddCommand returns the command that repeats grant, with expires as the value of --expires.
func roomAddCommand(state access.State, grant grantCommand, expires string) string {
	flags := append([]string{"--role", string(grant.Role), "--expires", expires}, topicFlags(grant.Topics)...)
	if grant.AllTopics {
		flags = append(flags, "--all-topics")
	}
	return bus.Command("unibusctl room add %s %s %s", grant.room, state.NameOf(grant.user), flags)
}
