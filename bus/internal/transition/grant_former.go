package transition

import (
	"cmp"

	"unibus.internal/bus"
)

// This file handles a user's baseline grant: the former permissions from which a new grant starts after a revocation or
// an expiry. The baseline is what would have lasted, and never an exception (a temporary grant that overrides the usual
// one). A record stores it as the last grant in its sequence. If that grant has LimitsGroup set, it gives nothing by
// itself, so there is no baseline and a command has to specify the permissions.

// baselineGrant returns the permissions that a later grant would start from if u lost access to the account now. Those
// are u's long-term permissions, ignoring temporary exceptions. s is what u's record says about the account. It returns
// nil if u never had any permissions.
func (c Change) baselineGrant(u bus.User, s grantState) *bus.AccountGrant {
	periods := u.GrantPeriods(s.account, c.At)

	// Single sign-on groups play no part if they give nothing, if an admin has revoked the account, or if u has no
	// current or future access. Then use the last grant in the sequence of u's direct grants, even if it has ended.
	if s.fromGroups == nil || s.revokedBy != "" || len(periods) == 0 {
		if s.lastDirect == nil {
			return nil
		}
		sequence := Sequence(*s.lastDirect)
		return &sequence[len(sequence)-1]
	}

	// Otherwise use the last period of access. But if that period merely lifts a limit on the groups' grant, use the
	// one before it, so that a revocation doesn't lift the limit early.
	last := len(periods) - 1
	if last > 0 && periods[last].IsByGroup() && covers(periods[last].AccountGrant, periods[last-1].AccountGrant) {
		last--
	}
	periods[last].LimitsGroup = false // return a real grant, and not a limit on the groups' grant
	return &periods[last].AccountGrant
}

// lacksBaseline reports whether the user has no access, and their record has only limits, which say what they may not
// do.
func (s grantState) lacksBaseline() bool {
	return s.effective == nil && s.lastDirect != nil && s.lastDirect.LimitsGroup
}

// preserveBaseline returns the sequence of grants that starts with g, each linked to the next by Afterwards. s.baseline
// is the user's long-term permissions, from which later grants start. If the sequence ends with a temporary exception,
// preserveBaseline appends a grant that gives no access by itself, so that the exception doesn't become the new
// baseline.
func (c Change) preserveBaseline(s grantState, g bus.AccountGrant) bus.AccountGrant {
	isTemporary := g.ExpiresAt != nil && g.EndedAt == nil && !g.LimitsGroup
	switch {
	case g.Afterwards != nil: // only the last grant matters
		g.Afterwards = new(c.preserveBaseline(s, *g.Afterwards))
	// The grant isn't temporary, there is no baseline to preserve, or the grant stays within the baseline.
	case !isTemporary, s.baseline == nil, covers(*s.baseline, g) && !s.baseline.LimitsGroup:
	case s.fromGroups != nil && s.revokedBy == "":
		g.Afterwards = c.noLimits(s.account) // return to what the single sign-on groups give
	default:
		// Append the baseline as a grant that has already ended.
		baseline := *s.baseline
		baseline.EndedAt = cmp.Or(baseline.EndedAt, &c.At)

		// If g doesn't include the baseline, nobody knows which of the two a later renewal means. Marking the baseline
		// as only a limit (LimitsGroup) forces the next command to specify the permissions.
		if s.revokedBy == "" && !covers(g, baseline) {
			baseline.LimitsGroup = true
		}
		g.Afterwards = &baseline
	}
	return g
}

// noLimits returns a limit that limits nothing, which leaves an account to the user's single sign-on groups: see
// bus.AccountGrant.FollowsGroups.
func (c Change) noLimits(account bus.AppAccount) *bus.AccountGrant {
	g := c.applyRequest(fullGrant(account), bus.GrantChange{})
	g.LimitsGroup = true
	return &g
}

// IsOnlyHistory reports whether g, which follows another grant, neither gives nor withholds anything.
func IsOnlyHistory(g bus.AccountGrant) bool {
	return g.FollowsGroups() || hasLapsed(&g)
}

// hasLapsed reports whether g has ended without being revoked, so that the user's single sign-on groups decide. g may
// be nil.
func hasLapsed(g *bus.AccountGrant) bool { return g != nil && g.EndedAt != nil && g.RevokedBy == "" }
