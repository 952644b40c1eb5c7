package transition

import (
	"encoding/json"
	"slices"
	"time"

	"unibus.internal/bus"
)

// This file has the transitions between a user's direct grants and those from their single sign-on groups.

// SetGroupGrants returns u with the grants from their single sign-on groups replaced by fromGroups. Their direct
// grants, limits and revocations are kept.
func (c Change) SetGroupGrants(u bus.User, fromGroups []bus.AccountAccess) bus.User {
	grants := slices.Clone(withoutGroups(u).AccountGrants())
	for _, access := range fromGroups {
		access.AccountRights = access.For(u.Handle) // fill in the username

		// Keep an unchanged grant as it is, with its original time.
		g, existed := u.GroupGrant(access.Account)
		if !existed || !g.Equal(access.AccountRights) {
			g = bus.AccountGrant{AccountAccess: access, GrantedAt: c.At, GrantedBy: bus.SSOActor}
			grants = addOverlapsToLimits(grants, access) // keep the user's limits from hiding what both they and the group allow
		}
		grants = append(grants, g)
	}
	return withSortedGrants(u, grants)
}

// maxExpandedGrantBytes is the size of a user's grants beyond which addOverlapsToLimits adds nothing. A sign-in can't
// be rejected, and must not fill the record.
const maxExpandedGrantBytes = 6 << 10

// addOverlapsToLimits keeps a user's limits from taking away more than intended. A limit is a grant that only caps what
// single sign-on groups give (fromGroups), and the intersection of the two drops patterns that overlap only partly. So
// this function adds those overlaps to the limits for that account: for orders.*.created and orders.eu.>, it adds
// orders.eu.created.
//
// The limits allow no more than before. It returns grants unchanged if the result would be too large.
func addOverlapsToLimits(grants []bus.AccountGrant, fromGroups bus.AccountAccess) []bus.AccountGrant {
	expanded := slices.Clone(grants)
	for i := range expanded {
		for g := &expanded[i]; g != nil && g.Account == fromGroups.Account; g = g.Afterwards { // each grant, and those that follow its expiry
			if g.LimitsGroup {
				g.AccountRights = g.WithOverlaps(fromGroups.AccountRights)
			}
			if g.Afterwards != nil { // copy before modifying, because the cached record shares it
				g.Afterwards = new(*g.Afterwards)
			}
		}
	}

	if encoded, err := json.Marshal(expanded); err != nil || len(encoded) > maxExpandedGrantBytes {
		return grants
	}
	return expanded
}

// ReturnToGroups drops a user's direct grant, limits or revocation for an account, so that only their single sign-on
// groups decide.
func (c Change) ReturnToGroups(u bus.User, account bus.AppAccount) bus.User {
	if _, hasDirect := u.OwnGrant(account, c.At); !hasDirect {
		return u
	}

	grants := slices.Clone(withoutDirectGrant(u, account).AccountGrants())
	for i, g := range grants {
		// Set the time of the groups' grant to now. When a backup is restored, an unchanged time counts as proof that
		// no revocation came in between, and one may just have been dropped.
		if g.Account == account {
			grants[i].GrantedAt = c.At
		}
	}
	return u.WithAccountGrants(grants)
}

// HoldsGroupsBack reports whether u has a revocation or limits that keep them from getting everything that their single
// sign-on groups may give in an account, at now or later.
func HoldsGroupsBack(u bus.User, account bus.AppAccount, now time.Time) bool {
	return slices.ContainsFunc(u.GroupLimits(now), func(l bus.GroupLimit) bool { return l.Account == account })
}

// AdoptGroupGrants converts the access that u has through single sign-on groups into direct grants, both now and after
// each expiry. It is for a user who is being unlinked from single sign-on. A revoked account stays revoked.
func (c Change) AdoptGroupGrants(u bus.User) bus.User {
	if !slices.ContainsFunc(u.AccountGrants(), bus.AccountGrant.IsByGroup) {
		return u
	}

	adopted := withoutGroups(u)
	for _, g := range u.AccountGrants() {
		// Each group grant becomes a direct grant by the author of this change, combined with any direct grant or limit
		// that the user has.
		if s := c.grantsOf(u, g.Account); g.IsByGroup() && s.revokedBy == "" {
			g.GrantedBy = c.By
			adopted = withDirectGrant(adopted, c.detachFromGroups(s.direct, g))
		}
	}
	return adopted
}

// detachFromGroups returns a user's direct grant, changed so that it no longer depends on their single sign-on groups.
// Wherever it left the permissions to the groups, it gets those of group, the groups' current grant. direct may be nil.
func (c Change) detachFromGroups(direct *bus.AccountGrant, group bus.AccountGrant) bus.AccountGrant {
	if direct == nil || hasLapsed(direct) {
		return group
	}

	g := *direct

	// A limit on the groups' grant becomes an ordinary grant for what both allow.
	if g.LimitsGroup {
		g.AccountRights = group.Intersect(g.AccountRights)
		g.LimitsGroup = false
	}

	// Do the same for whatever applies after the expiry.
	if g.ExpiresAt != nil && c.Level >= LaterGrantsLevel {
		g.Afterwards = new(c.detachFromGroups(g.Afterwards, group))
	}
	return g
}
