package transition

import (
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// This file builds the error message for a grant that the guard rejects, and the flags of suggested grant commands.

// unrequestedGainError builds the error for a grant command that would give a user more than the admin asked for.
// grants holds the user's current grants, scope what the command asks for, and gain the excess. The hint shows the
// command that would grant the same access explicitly.
func unrequestedGainError(username bus.Handle, grants grantState, scope requestScope, gain unrequestedGain) error {
	// Add an explanation for the three known causes.
	reason := ""
	switch {
	// The user has no access, and their record only says what they may not do.
	case grants.hasOnlyLimitsLeft():
		reason = ": they have no access now, and no lasting rights to return to"
	// The command asks for no permissions at all. That happens if it only sets a limit on a grant that has ended.
	case len(scope.rights) == 0:
		reason = ": their grant has ended, and a limit does not bring it back"
	// The user has a temporary grant (an exception) that overrides the usual one. The excess begins only after that
	// grant was due to end, and the command sets a new expiry.
	case scope.isAfterException(gain.period.From) && scope.movesExpiry:
		reason = ": their exception ends at " + scope.exceptionEnd.UTC().Format(time.RFC3339) + ", and the new expiry would prolong it"
	}

	// For example: "that would let bob publish to orders.> in account shop, which the command does not name".
	g := gain.period.AccountGrant
	return bus.E(bus.Conflict, "that would let %s %s in account %s, which the command does not name%s", username, gain.what, g.Account, reason).
		WithHint("if you intend to allow that, grant it explicitly: unibusctl account grant %s %s %s", g.Account, username, grants.flagsFor(g))
}

// SuggestedFlags returns the flags of "unibusctl account grant" to suggest for a user who has no access to account. They
// repeat the user's former restrictions. If the user had none, they give read-only access, so that nobody gets full
// access by copying a hint.
func (c Change) SuggestedFlags(u record.User, account bus.AppAccount) []string {
	grants := c.grantsOf(u, account)
	former := grants.baseline
	if former == nil {
		return []string{"--read-only"}
	}

	flags := []string{"--read-only"}
	if former.Mode != bus.AccountFull && !former.LimitsGroup { // LimitsGroup only caps what groups give, so there is nothing to restore
		flags = grants.flagsFor(record.AccountGrant{AccountAccess: former.AccountAccess, MaxConnections: former.MaxConnections})
	}
	if former.ExpiresAt != nil { // the access was temporary, so the admin must choose a new expiry
		flags = append(flags, "--expires", "TIME")
	}
	return flags
}

// GrantFlags returns the flags of "unibusctl account grant" that name g's permissions, connection limit and expiry.
func GrantFlags(g record.AccountGrant) []string { return grantState{}.flagsFor(g) }

// flagsFor returns the flags with which "unibusctl account grant" gives a user exactly the grant wanted. s describes
// the user's existing grants, which matter because the command keeps any setting that has no flag.
func (s grantState) flagsFor(wanted record.AccountGrant) []string {
	var flags []string
	add := func(flag string, values ...string) {
		for _, value := range values {
			flags = append(flags, "--"+flag, value)
		}
	}

	// Read-only and subscribe-only access lift the user's restrictions only together with --full.
	if isNamedMode(wanted.AccountRights) && s.isRestrictedFrom(wanted.AccountRights) {
		flags = append(flags, "--full")
	}

	// Always name a mode. Without one, the patterns below would amend the user's existing permissions. With --full,
	// they start from full access instead, and narrow it.
	switch extra, isReadOnly := wanted.CutReadOnly(); {
	case isReadOnly:
		flags = append(flags, "--read-only")
		wanted.AccountRights = extra
	case wanted.IsSubscribeOnly():
		flags = append(flags, "--subscribe-only")
		if wanted.IsSubscribeOnlyWithQueueGroups() && !wanted.NeedsDefaults() {
			add("allow-subscribe", bus.AnyQueueGroup)
		}
		wanted.AccountRights = bus.AccountRights{}
	case wanted.Owner:
		flags = append(flags, "--owner")
	default:
		flags = append(flags, "--full")
	}
	for _, p := range wanted.Presets {
		add("preset", string(p))
	}
	add("allow-publish", wanted.Publish.Allow...)
	add("deny-publish", wanted.Publish.Deny...)
	add("allow-subscribe", wanted.Subscribe.Allow...)
	add("deny-subscribe", wanted.Subscribe.Deny...)
	if !wanted.Responses.IsZero() {
		add("allow-responses", wanted.Responses.Text())
	}
	if wanted.Inbox != "" {
		flags = append(flags, "--private-inbox")
	}

	// Set the connection limit. If wanted has none, clear any limit that could be inherited from the user's last direct
	// grant, or from the grants scheduled to follow that one.
	isLimited := func(grant record.AccountGrant) bool { return grant.MaxConnections != 0 }
	mayInheritLimit := s.lastDirect != nil && slices.ContainsFunc(Sequence(*s.lastDirect), isLimited)
	if isLimited(wanted) || mayInheritLimit {
		add("max-connections", formatConnectionLimit(wanted.MaxConnections))
	}

	// Set the expiry. A permanent grant needs "--expires never" in two cases.
	leavesGroup := s.isByGroup() && !wanted.IsByGroup()                // the access would otherwise stay tied to a single sign-on group
	wasTemporary := s.effective != nil && s.effective.ExpiresAt != nil // the current expiry would otherwise be kept
	if wanted.ExpiresAt != nil || leavesGroup || wasTemporary {
		add("expires", formatExpiryFlag(wanted.ExpiresAt))
	}
	return flags
}
