package transition

import (
	"cmp"

	"unibus.internal/bus"
)

// This file has a user's former rights, from which a grant starts after a revoke or an expiry. They are the rights that would have
// lasted, and never those of an exception. A record keeps them as the last grant of its sequence. If that one has LimitsGroup, it
// gives nothing by itself: there are no former rights, and a command has to name some.

// lastingGrant returns what becomes of u's former rights if their access to the account ends now, or nil if they never had any.
func (c Change) lastingGrant(u bus.User, s grantState) *bus.AccountGrant {
	periods := u.GrantPeriods(s.account, c.At)
	if s.group == nil || s.revokedBy != "" || len(periods) == 0 {
		if s.last == nil {
			return nil
		}
		all := Sequence(*s.last)
		return &all[len(all)-1]
	}
	last := len(periods) - 1
	if last > 0 && periods[last].IsByGroup() && covers(periods[last].AccountGrant, periods[last-1].AccountGrant) {
		last-- // a revoke lifts no limit early
	}
	periods[last].LimitsGroup = false
	return &periods[last].AccountGrant
}

// lacksFormerRights reports whether the user has no access, and their record has only limits, which say what they may not do.
func (s grantState) lacksFormerRights() bool {
	return s.current == nil && s.last != nil && s.last.LimitsGroup
}

// keepFormerRights returns the sequence g. If its last grant is an exception, it adds one that gives no access, so that the exception
// does not become the former rights.
func (c Change) keepFormerRights(s grantState, g bus.AccountGrant) bus.AccountGrant {
	isTemporary := g.ExpiresAt != nil && g.EndedAt == nil && !g.LimitsGroup
	switch {
	case g.Afterwards != nil:
		g.Afterwards = new(c.keepFormerRights(s, *g.Afterwards))
	case !isTemporary, s.lasting == nil, covers(*s.lasting, g) && !s.lasting.LimitsGroup:
	case s.group != nil && s.revokedBy == "":
		g.Afterwards = c.noLimits(s.account)
	default:
		former := *s.lasting
		former.EndedAt = cmp.Or(former.EndedAt, &c.At)
		if s.revokedBy == "" && !covers(g, former) { // of two different temporary grants, nobody knows which one a renewal means
			former.LimitsGroup = true
		}
		g.Afterwards = &former
	}
	return g
}

// noLimits returns the grant that leaves an account to the user's groups: see bus.AccountGrant.FollowsGroups.
func (c Change) noLimits(account bus.AppAccount) *bus.AccountGrant {
	g := c.withNamed(fullGrant(account), bus.GrantChange{})
	g.LimitsGroup = true
	return &g
}

// IsOnlyHistory reports whether g, which follows another grant, neither gives nor withholds anything.
func IsOnlyHistory(g bus.AccountGrant) bool {
	return g.FollowsGroups() || hasLapsed(&g)
}

// hasLapsed reports whether g has ended without a revoke, so that the user's groups decide. g may be nil.
func hasLapsed(g *bus.AccountGrant) bool { return g != nil && g.EndedAt != nil && g.RevokedBy == "" }
