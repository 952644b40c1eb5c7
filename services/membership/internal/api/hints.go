package api

import (
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

// This file adapts suggested commands, which are written for an admin, to the caller who reads them.

const askOwner = "Ask an owner of the account, or an admin."

// suggestion is a command that would help with a problem of a user in an application account. Either may be unknown.
type suggestion struct {
	command string
	user    record.User
	account bus.AppAccount
}

func (s suggestion) isOneOf(commands ...string) bool {
	return slices.ContainsFunc(commands, func(command string) bool { return strings.HasPrefix(s.command, "unibusctl "+command) })
}

// isOpenToOwners reports whether an owner of the account could make the change that s suggests.
func (s suggestion) isOpenToOwners() bool {
	isHomeUser := s.account != "" && s.user.Home == s.account
	hasLeafToken := slices.ContainsFunc(s.user.LoginTokens(), func(t record.LoginToken) bool { return t.Leaf })
	switch {
	case s.account == "", hasLeafToken, strings.Contains(s.command, " --leaf"):
		return false
	case s.isOneOf("token create", "token rotate"):
		return isHomeUser && s.user.Kind().IsMachine()
	case s.isOneOf("account grant"): // owners can't widen or restore what an admin has granted
		return !access.HasOrHadGrant(s.user, s.account) || s.user.IsDelegated(s.account)
	}
	return s.isOneOf("token revoke")
}

// commandFor returns the suggested command in the form in which the caller may run it. If they may not, it returns
// whom they can ask instead.
func (c *caller) commandFor(s suggestion) (command, referral string) {
	isSelf := s.user.Key == c.key
	isOtherPerson := !isSelf && s.user.Handle != "" && !s.user.Kind().IsMachine()
	isForLeaf := strings.Contains(s.command, " --leaf")
	standing := c.standingIn(s.account)
	inAccount := s.command + bus.Command(" --account %s", s.account)

	switch {
	case s.isOneOf("token create") && isOtherPerson && !isForLeaf: // not even an admin can make a person's token
		return "", "Ask " + string(s.user.Handle) + " to do this."
	case s.isOneOf("conn list --account") && !c.isAdminOrAuditor() && standing < viewer:
		return "", askOwner
	case s.command == "", c.isAdmin(), s.isOneOf("help", "status", "token list", "conn list", "conn problems"):
		return s.command, ""
	case s.isOneOf("user show", "workload list", "acl explain", "issuer list", "audit list") && c.isAdminOrAuditor(),
		s.isOneOf("user show", "workload list", "acl explain") && isSelf,
		s.isOneOf("token create", "token rotate", "token revoke") && isSelf && !isForLeaf,
		s.isOneOf("issuer list", "workload test") && standing == owner,
		s.isOpenToOwners() && standing == owner:
		return s.command, ""
	case s.isOneOf("user show", "workload list") && standing >= viewer:
		return inAccount, ""
	case s.isOneOf("token rotate") && isOtherPerson:
		return "", "Ask " + string(s.user.Handle) + " to rotate the token."
	case s.isOpenToOwners(), s.isOneOf("workload test") && s.account != "":
		return "", askOwner
	case s.isOneOf("room add"):
		return "", "Ask an owner of the room, or an admin."
	}
	return "", "Ask an admin."
}

// nextStepFor returns the next step for an attention item: the suggested command, or else whom to ask.
func (c *caller) nextStepFor(command string, user bus.Handle, account bus.AppAccount) string {
	u, _, _ := c.state.UserByHandle(user)
	command, referral := c.commandFor(suggestion{command, u, account})
	return command + referral // one of them is empty
}

// withHintsFor adapts the advice in events to the caller, in place.
func (c *caller) withHintsFor(events []bus.ConnectionEvent) []bus.ConnectionEvent {
	for i, e := range events {
		u, _, _ := c.state.Find(e.NKey) // unknown credentials have no user
		command, referral := c.commandFor(suggestion{e.Next, u, e.Account})
		events[i].Next = command
		events[i].Advice = strings.TrimSpace(e.Advice + " " + referral)
	}
	return events
}
