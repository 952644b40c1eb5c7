package transition

import (
	"encoding/json"
	"slices"
	"time"

	"unibus.internal/bus"
)

// This file has the transitions between a user's own grants and those of their single sign-on groups.

// SetGroupGrants returns u with given as what their groups grant. Their own grants, limits and revokes stay.
func (c Change) SetGroupGrants(u bus.User, given []bus.AccountAccess) bus.User {
	grants := slices.Clone(withoutGroups(u).AccountGrants())
	for _, access := range given {
		access.AccountRights = access.For(u.Handle)
		g, had := u.GroupGrant(access.Account)
		if !had || !g.Equal(access.AccountRights) {
			g = bus.AccountGrant{AccountAccess: access, GrantedAt: c.At, GrantedBy: bus.SSOActor}
			grants = spellOutLimits(grants, access)
		}
		grants = append(grants, g)
	}
	return withSortedGrants(u, grants)
}

// maxSpelledOutBytes is the size of a user's grants beyond which spellOutLimits adds nothing. A sign-in cannot be refused, and must
// not fill the record.
const maxSpelledOutBytes = 6 << 10

// spellOutLimits returns grants in which the limits for the account of given name their overlaps with it, so that the user has all
// that both allow. The limits allow no more than before.
func spellOutLimits(grants []bus.AccountGrant, given bus.AccountAccess) []bus.AccountGrant {
	spelled := slices.Clone(grants)
	for i := range spelled {
		for g := &spelled[i]; g != nil && g.Account == given.Account; g = g.Afterwards {
			if g.LimitsGroup {
				g.AccountRights = g.WithOverlaps(given.AccountRights)
			}
			if g.Afterwards != nil { // the view shares it
				g.Afterwards = new(*g.Afterwards)
			}
		}
	}
	if encoded, err := json.Marshal(spelled); err != nil || len(encoded) > maxSpelledOutBytes {
		return grants
	}
	return spelled
}

// ReturnToGroups drops a user's own grant, limits or revoke for an account, so that only their groups decide.
func (c Change) ReturnToGroups(u bus.User, account bus.AppAccount) bus.User {
	if _, hasOwn := u.OwnGrant(account, c.At); !hasOwn {
		return u
	}
	grants := slices.Clone(withoutOwnGrant(u, account).AccountGrants())
	for i, g := range grants {
		if g.Account == account { // renew the time: a restore takes an unchanged time as proof that no revoke came in between
			grants[i].GrantedAt = c.At
		}
	}
	return u.WithAccountGrants(grants)
}

// HoldsGroupsBack reports whether u has a revoke or limits that keep them from getting all that their groups may
// give in an account, at now or later.
func HoldsGroupsBack(u bus.User, account bus.AppAccount, now time.Time) bool {
	return slices.ContainsFunc(u.GroupLimits(now), func(l bus.GroupLimit) bool { return l.Account == account })
}

// AdoptGroupGrants makes what a user has through groups their own, now and after each expiry. It is for a user who is unlinked
// from single sign-on.
func (c Change) AdoptGroupGrants(u bus.User) bus.User {
	if !slices.ContainsFunc(u.AccountGrants(), bus.AccountGrant.IsByGroup) {
		return u
	}
	adopted := withoutGroups(u)
	for _, g := range u.AccountGrants() {
		if s := c.grantsOf(u, g.Account); g.IsByGroup() && s.revokedBy == "" {
			g.GrantedBy = c.By
			adopted = withOwnGrant(adopted, c.adopt(s.own, g))
		}
	}
	return adopted
}

// adopt returns the user's own grant, changed so that it no longer depends on their groups: wherever it left the
// rights to the groups, it now has those of group. own may be nil.
func (c Change) adopt(own *bus.AccountGrant, group bus.AccountGrant) bus.AccountGrant {
	if own == nil || hasLapsed(own) {
		return group
	}
	g := *own
	if g.LimitsGroup {
		g.AccountRights = group.Intersect(g.AccountRights)
		g.LimitsGroup = false
	}
	if g.ExpiresAt != nil && c.Level >= LaterGrantsLevel {
		g.Afterwards = new(c.adopt(g.Afterwards, group))
	}
	return g
}
