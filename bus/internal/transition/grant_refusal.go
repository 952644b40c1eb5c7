package transition

import (
	"slices"
	"strconv"
	"time"

	"unibus.internal/bus"
)

// This file builds the error message for a grant that the guard rejects.

// unrequestedGainError returns the error for a command that would give a user more than it asked for. s holds the
// user's current grants, scope what the command is entitled to give, and gain the excess. The hint shows the command
// that would grant the same access explicitly.
func unrequestedGainError(username bus.Handle, s grantState, scope requestScope, gain unrequestedGain) error {
	// Explain the cause if it is a known one. An exception is a temporary grant that overrides the usual one.
	reason := ""
	switch {
	case s.lacksBaseline():
		reason = ": they have no access now, and no lasting rights to return to"
	case len(scope.rights) == 0:
		reason = ": their grant has ended, and a limit does not bring it back"
	case scope.isAfterException(gain.period.From) && scope.movesExpiry:
		reason = ": their exception ends at " + scope.exceptionEnd.UTC().Format(time.RFC3339) + ", and the new expiry would prolong it"
	}

	// For example: "that would let bob publish to orders.> in account shop, which the command does not name".
	g := gain.period.AccountGrant
	return bus.E(bus.Conflict, "that would let %s %s in account %s, which the command does not name%s", username, gain.what, g.Account, reason).
		WithHint("if you intend to allow that, grant it explicitly: unibusctl account grant %s %s %s", g.Account, username, s.flagsFor(g))
}

// flagsFor returns the flags for "unibusctl account grant" that give exactly g to a user with the grants s.
func (s grantState) flagsFor(g bus.AccountGrant) []string {
	var flags []string
	add := func(flag string, values ...string) {
		for _, value := range values {
			flags = append(flags, "--"+flag, value)
		}
	}

	if g.Mode == bus.AccountSubscribeOnly {
		flags = append(flags, "--subscribe-only")
	} else {
		flags = append(flags, "--full") // next to patterns, this says that they are the whole grant
	}
	for _, p := range g.Presets {
		add("preset", string(p))
	}
	add("allow-publish", g.Publish.Allow...)
	add("deny-publish", g.Publish.Deny...)
	add("allow-subscribe", g.Subscribe.Allow...)
	add("deny-subscribe", g.Subscribe.Deny...)
	if !g.Responses.IsZero() {
		add("allow-responses", g.Responses.Text())
	}
	if g.Inbox != "" {
		flags = append(flags, "--private-inbox")
	}

	// A flag that is left out keeps its previous value, so an old connection limit or expiry must be cleared
	// explicitly.
	isLimited := func(grant bus.AccountGrant) bool { return grant.MaxConnections != 0 }
	switch {
	case isLimited(g):
		add("max-connections", strconv.Itoa(int(g.MaxConnections)))
	case s.lastDirect != nil && slices.ContainsFunc(Sequence(*s.lastDirect), isLimited): // an earlier or scheduled grant of the user has a limit
		add("max-connections", "unlimited")
	}

	leavesGroup := s.isByGroup() && !g.IsByGroup() // g replaces access that came from a single sign-on group
	wasTemporary := s.effective != nil && s.effective.ExpiresAt != nil
	switch {
	case g.ExpiresAt != nil:
		add("expires", g.ExpiresAt.UTC().Format(time.RFC3339))
	case leavesGroup, wasTemporary:
		add("expires", "never")
	}
	return flags
}
