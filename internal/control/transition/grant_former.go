package transition

import (
	"cmp"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// This file handles a user's baseline grant: the former permissions from which a new grant starts after a revocation or
// an expiry. The baseline is what would have lasted, and never an exception (a temporary grant that overrides the usual
// one). A record stores it as the last grant in its sequence. If that grant has LimitsGroup set, it gives nothing by
// itself, so there is no baseline and a command has to specify the permissions.

// baselineGrant returns u's long-term permissions in an application account, ignoring temporary exceptions. If u lost
// access now, a later grant would start from these. For example, a read-only user with a day of full access has a
// read-only baseline. It returns nil if u never had any permissions.
//
// grants describes the two sources of u's access: direct grants, such as an admin's, and single sign-on groups.
func (c Change) baselineGrant(u record.User, grants grantState) *record.AccountGrant {
	periods := u.GrantPeriods(grants.account, c.At) // u's current and future access from both sources, in time order

	// The groups don't count if they give nothing, if an admin has revoked the account, or if u has no current or
	// future access. The baseline is then the final direct grant, even if it has ended.
	if grants.fromGroups == nil || grants.revokedBy != "" || len(periods) == 0 {
		if grants.lastDirect == nil {
			return nil
		}
		chain := Sequence(*grants.lastDirect) // the direct grant, and those that take over as each expires
		return &chain[len(chain)-1]
	}

	// Otherwise the baseline is u's final period of access, with one exception. Say that the groups give full access,
	// but an admin has limited u to read-only until Friday. The final period is then the groups' wider access from
	// Friday on. Use the limited period before it, or revoking and granting again would lift the limit early.
	last := len(periods) - 1
	if last > 0 && periods[last].IsByGroup() && allowsAllOf(periods[last].AccountGrant, periods[last-1].AccountGrant) {
		last--
	}

	// The period may be marked as a mere cap on the groups' access. The baseline must be a grant in its own right.
	periods[last].LimitsGroup = false
	return &periods[last].AccountGrant
}

// hasOnlyLimitsLeft reports whether the user has no access, and their record has only limits, which say what they may not
// do.
func (s grantState) hasOnlyLimitsLeft() bool {
	return s.effective == nil && s.lastDirect != nil && s.lastDirect.LimitsGroup
}

// preserveBaseline keeps a temporary grant from becoming the user's new normal. A later grant command starts from the
// last grant in the user's record. So if a former read-only user gets a day of full access, the record must still end
// with "read-only". Those long-term permissions are s.baseline.
//
// g is the first of a chain of grants, in which Afterwards takes over when a grant expires. preserveBaseline returns
// the chain, if necessary with one more grant at the end. That grant gives no access by itself.
func (c Change) preserveBaseline(s grantState, g record.AccountGrant) record.AccountGrant {
	isTemporary := g.ExpiresAt != nil && g.EndedAt == nil && !g.LimitsGroup // LimitsGroup would make g a mere cap on what groups give
	switch {
	case g.Afterwards != nil: // go on to the end of the chain
		g.Afterwards = new(c.preserveBaseline(s, *g.Afterwards))
	// Nothing needs to be appended in any of three cases.
	case !isTemporary,
		s.baseline == nil, // there is nothing to preserve
		allowsAllOf(*s.baseline, g) && !s.baseline.LimitsGroup: // g stays within a baseline that is a real grant
	// The user has the account through single sign-on groups, and isn't revoked. After g, the groups decide again.
	case s.fromGroups != nil && s.revokedBy == "":
		g.Afterwards = c.noLimits(s.account)
	default:
		// Append the baseline, marked as ended. It then gives no access, but the next grant command still finds it.
		baseline := *s.baseline
		baseline.EndedAt = cmp.Or(baseline.EndedAt, &c.At)

		// If g lacks some of the baseline's permissions, a later "grant again" could mean either of the two. So store
		// the baseline as a mere cap. A cap has no permissions to inherit, so that command will have to spell them out.
		if s.revokedBy == "" && !allowsAllOf(g, baseline) {
			baseline.LimitsGroup = true
		}
		g.Afterwards = &baseline
	}
	return g
}

// noLimits returns a limit that limits nothing, which leaves an account to the user's single sign-on groups: see
// record.AccountGrant.FollowsGroups.
func (c Change) noLimits(account bus.AppAccount) *record.AccountGrant {
	g := c.applyRequest(fullGrant(account), bus.GrantChange{})
	g.LimitsGroup = true
	return &g
}

// IsOnlyHistory reports whether g, which follows another grant, neither gives nor withholds anything.
func IsOnlyHistory(g record.AccountGrant) bool {
	return g.FollowsGroups() || hasLapsed(&g)
}

// hasLapsed reports whether g has ended without being revoked, so that the user's single sign-on groups decide. g may
// be nil.
func hasLapsed(g *record.AccountGrant) bool { return g != nil && g.EndedAt != nil && g.RevokedBy == "" }
