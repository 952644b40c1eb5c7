package transition

import (
	"cmp"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/natsperm"
	"unibus.internal/internal/control/record"
)

// This file reads and writes the grants in a user's record.

// grantState is what a user's record says about one application account at one time. A direct grant is one that doesn't
// come from single sign-on groups. With LimitsGroup set, it only limits what the groups give. Any grant that the user
// doesn't have is nil.
type grantState struct {
	account     bus.AppAccount
	validDirect *record.AccountGrant // the direct grant or limits, if valid
	lastDirect  *record.AccountGrant // the direct grant or limits, even if ended
	fromGroups  *record.AccountGrant // what the user's single sign-on groups give
	effective   *record.AccountGrant // what the user has as a result of validDirect and fromGroups
	baseline    *record.AccountGrant // what a later grant would start from: see baselineGrant

	revokedBy string // who has revoked the account, even if a temporary grant overrides that revocation
}

// grantsOf collects what u's record says about one application account, at the time of the change. Access has two
// sources: a direct grant, such as an admin's, and single sign-on groups. The result describes each source, and the
// effective access that they give together.
func (c Change) grantsOf(u record.User, account bus.AppAccount) grantState {
	s := grantState{account: account}
	if direct, ok := u.OwnGrant(account, c.At); ok {
		s.lastDirect = &direct // set even if the grant has ended
		s.revokedBy = direct.RevokedBy
		if direct.IsValidAt(c.At) && !direct.IsRevokedAt(c.At) {
			s.validDirect = &direct
		}
	}

	if group, ok := u.GroupGrant(account); ok {
		s.fromGroups = &group
	}

	if effective, ok := u.GrantFor(account, c.At); ok {
		// LimitsGroup means that the effective access is the groups' grant, capped by a valid direct grant. So
		// validDirect is set.
		//
		// If the admin's cap denies reply inboxes, that rule must survive later changes. Subscribe-only mode has the
		// same rule built in, but there, adding a preset (a named set of permissions) lifts it. So replace the mode
		// with its explicit allow and deny patterns, which a preset doesn't lift.
		if effective.LimitsGroup && slices.Contains(s.validDirect.Subscribe.Deny, anyInbox) {
			effective.AccountRights = asPatterns(effective.AccountRights)
		}
		s.effective = &effective
	}

	s.baseline = c.baselineGrant(u, s) // the long-term permissions, ignoring temporary exceptions
	return s
}

func (s grantState) isByGroup() bool { return s.effective != nil && s.effective.IsByGroup() }

// isException reports whether the user's current grant is a temporary one that overrides another. The other grant may
// have ended.
func (s grantState) isException() bool {
	return s.effective != nil && s.validDirect != nil && s.validDirect.Afterwards != nil
}

// groupExceeds reports whether the user's single sign-on groups would give more than g, if g were gone.
func (s grantState) groupExceeds(g record.AccountGrant) bool {
	return s.fromGroups != nil && s.revokedBy == "" && !allowsAllOf(g, *s.fromGroups)
}

// startingGrant returns the grant that a command modifies: the one in effect. If there is none, it has the permissions
// and connection limit of the user's last direct grant, which has ended, or else full access.
func (s grantState) startingGrant() record.AccountGrant {
	if s.effective != nil {
		return *s.effective
	}
	g := fullGrant(s.account)
	if s.lastDirect != nil {
		g.AccountRights = s.lastDirect.AccountRights
		g.Owner = false // restoring somebody's access must not promote them
		g.MaxConnections = s.lastDirect.MaxConnections
	}
	return g
}

// hasInbox reports whether the user's direct grant, or one that follows it, has this private inbox.
func (s grantState) hasInbox(inbox string) bool {
	return s.validDirect != nil && slices.ContainsFunc(Sequence(*s.validDirect), func(g record.AccountGrant) bool { return g.Inbox == inbox })
}

// store returns u with next as their direct grant, or u itself if that would change nothing but the author and the
// time.
func (s grantState) store(u record.User, next record.AccountGrant) record.User {
	if s.validDirect != nil && slices.EqualFunc(Sequence(*s.validDirect), Sequence(next), hasSameTerms) {
		return u
	}
	return withDirectGrant(u, next)
}

func hasSameTerms(a, b record.AccountGrant) bool {
	hasSameEnd := !isLater(a.ExpiresAt, b.ExpiresAt) && !isLater(b.ExpiresAt, a.ExpiresAt)
	return a.Equal(b.AccountRights) && a.MaxConnections == b.MaxConnections &&
		a.LimitsGroup == b.LimitsGroup && hasSameEnd
}

// Sequence returns g and the grants that follow it, in the order in which they apply.
func Sequence(g record.AccountGrant) []record.AccountGrant {
	all := []record.AccountGrant{g}
	for next := g.Afterwards; next != nil; next = next.Afterwards {
		all = append(all, *next)
	}
	return all
}

func fullGrant(account bus.AppAccount) record.AccountGrant {
	return record.AccountGrant{Account: account, Mode: bus.AccountFull}
}

// allowsAllOf reports whether g allows every subject that other allows, and as many connections.
func allowsAllOf(g, other record.AccountGrant) bool {
	return natsperm.Includes(g.AccountRights, other.AccountRights) && g.MaxConnections.Includes(other.MaxConnections)
}

// isLater reports whether the expiry a is later than b. nil means never.
func isLater(a, b *time.Time) bool { return b != nil && (a == nil || a.After(*b)) }

// withDirectGrant returns u with g in place of their direct grant for that account.
func withDirectGrant(u record.User, g record.AccountGrant) record.User {
	return withSortedGrants(u, append(withoutDirectGrant(u, g.Account).AccountGrants(), g))
}

func withoutDirectGrant(u record.User, account bus.AppAccount) record.User {
	isDirect := func(g record.AccountGrant) bool { return g.Account == account && !g.IsByGroup() }
	return u.WithAccountGrants(slices.DeleteFunc(slices.Clone(u.AccountGrants()), isDirect))
}

func withoutGroups(u record.User) record.User {
	return u.WithAccountGrants(slices.DeleteFunc(slices.Clone(u.AccountGrants()), record.AccountGrant.IsByGroup))
}

func withSortedGrants(u record.User, grants []record.AccountGrant) record.User {
	slices.SortStableFunc(grants, func(a, b record.AccountGrant) int {
		return cmp.Or(cmp.Compare(a.Account, b.Account), cmp.Compare(a.GrantedBy, b.GrantedBy))
	})
	return u.WithAccountGrants(grants)
}
