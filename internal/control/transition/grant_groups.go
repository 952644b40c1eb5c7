package transition

import (
	"encoding/json"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/natsperm"
	"unibus.internal/internal/control/record"
)

// This file has the transitions between a user's direct grants and those from their single sign-on groups.

// SetGroupGrants returns u with the grants from their single sign-on groups replaced by fromGroups. Their direct
// grants, limits and revocations are kept.
func (c Change) SetGroupGrants(u record.User, fromGroups []bus.AccountAccess) record.User {
	grants := slices.Clone(withoutGroups(u).AccountGrants())
	for _, access := range fromGroups {
		access.AccountRights = access.For(u.Handle) // fill in the username

		// Keep an unchanged grant as it is, with its original time.
		g, existed := u.GroupGrant(access.Account)
		if !existed || !g.Equal(access.AccountRights) {
			g = record.AccountGrant{AccountAccess: access, GrantedAt: c.At, GrantedBy: bus.SSOActor}
			grants = addOverlapsToLimits(grants, access) // keep the user's limits from hiding what both they and the group allow
		}
		grants = append(grants, g)
	}
	return withSortedGrants(u, grants)
}

// maxExpandedGrantBytes is the size of a user's grants beyond which addOverlapsToLimits adds nothing. A sign-in can't
// be rejected, and must not fill the record.
const maxExpandedGrantBytes = 6 << 10

// addOverlapsToLimits keeps a user's limits from taking away more than intended. A limit (LimitsGroup) is a grant that
// only caps what the user's single sign-on groups give, fromGroups. The user gets the intersection of the two, but that
// calculation drops patterns that overlap only partly.
//
// For example, a limit of orders.*.created and a group with orders.eu.> would leave nothing. So this function adds
// their overlap, orders.eu.created, to the limit's list, where the intersection finds it. The limit matched that
// subject already, so it allows nothing new.
//
// It returns an updated copy of grants, or grants itself if the copy would be too large.
func addOverlapsToLimits(grants []record.AccountGrant, fromGroups bus.AccountAccess) []record.AccountGrant {
	expanded := slices.Clone(grants)
	for i := range expanded {
		// For the groups' account, visit the grant and the chain of grants that take over when it expires (Afterwards).
		for grant := &expanded[i]; grant != nil && grant.Account == fromGroups.Account; grant = grant.Afterwards {
			if grant.LimitsGroup {
				grant.AccountRights = natsperm.WithOverlaps(grant.AccountRights, fromGroups.AccountRights)
			}

			// slices.Clone didn't copy the chain, which the cached user record shares. Copy the next link before the
			// next iteration modifies it.
			if grant.Afterwards != nil {
				grant.Afterwards = new(*grant.Afterwards)
			}
		}
	}

	if encoded, err := json.Marshal(expanded); err != nil || len(encoded) > maxExpandedGrantBytes {
		return grants
	}
	return expanded
}

// ReturnToGroups lets a user's single sign-on groups alone decide their access to an account. It drops whatever was set
// for the user directly: a grant, limits or a revocation.
func (c Change) ReturnToGroups(u record.User, account bus.AppAccount) record.User {
	if _, hasDirect := u.OwnGrant(account, c.At); !hasDirect {
		return u
	}

	// Drop the direct entry. Any grant that remains for the account is the one from the groups.
	grants := slices.Clone(withoutDirectGrant(u, account).AccountGrants())
	for i, g := range grants {
		// Make the groups' grant look new. A restore from backup revives the user's login tokens if GrantedAt is the
		// same as in the backup. It must not do so after a revocation, and the entry just dropped may have been one.
		if g.Account == account {
			grants[i].GrantedAt = c.At
		}
	}
	return u.WithAccountGrants(grants)
}

// HoldsGroupsBack reports whether u has a revocation or limits that keep them from getting everything that their single
// sign-on groups may give in an account, at now or later.
func HoldsGroupsBack(u record.User, account bus.AppAccount, now time.Time) bool {
	return slices.ContainsFunc(u.GroupLimits(now), func(l bus.GroupLimit) bool { return l.Account == account })
}

// AdoptGroupGrants converts the access that u has through single sign-on groups into direct grants, both now and after
// each expiry. It is for a user who is being unlinked from single sign-on. A revoked account stays revoked.
func (c Change) AdoptGroupGrants(u record.User) record.User {
	if !slices.ContainsFunc(u.AccountGrants(), record.AccountGrant.IsByGroup) {
		return u
	}

	adopted := withoutGroups(u)
	for _, g := range u.AccountGrants() {
		// Each group grant becomes a direct grant by the author of this change, combined with any direct grant or limit
		// that the user has.
		if s := c.grantsOf(u, g.Account); g.IsByGroup() && s.revokedBy == "" {
			g.GrantedBy = c.By
			adopted = withDirectGrant(adopted, c.detachFromGroups(s.validDirect, g))
		}
	}
	return adopted
}

// detachFromGroups returns a user's direct grant, changed so that it no longer depends on their single sign-on groups.
// Wherever it left the permissions to the groups, it gets those of group, the groups' current grant. direct may be nil.
func (c Change) detachFromGroups(direct *record.AccountGrant, group record.AccountGrant) record.AccountGrant {
	if direct == nil || hasLapsed(direct) {
		return group
	}

	g := *direct

	// A limit on the groups' grant becomes an ordinary grant for what both allow.
	if g.LimitsGroup {
		g.AccountRights = natsperm.Intersect(group.AccountRights, g.AccountRights)
		g.LimitsGroup = false
	}

	// Do the same for whatever applies after the expiry.
	if g.ExpiresAt != nil {
		g.Afterwards = new(c.detachFromGroups(g.Afterwards, group))
	}
	return g
}
