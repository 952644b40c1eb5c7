package transition

import (
	"cmp"
	"slices"
	"time"

	"unibus.internal/bus"
)

// This file reads and writes the grants in a user's record.

// grantState is what a user's record says about one application account at one time. A direct grant is one that doesn't
// come from single sign-on groups. With LimitsGroup set, it only limits what the groups give. Any grant that the user
// doesn't have is nil.
type grantState struct {
	account    bus.AppAccount
	direct     *bus.AccountGrant // the direct grant or limits, if valid
	lastDirect *bus.AccountGrant // the direct grant or limits, even if ended
	fromGroups *bus.AccountGrant // what the user's single sign-on groups give
	effective  *bus.AccountGrant // what the user has as a result of direct and fromGroups
	baseline   *bus.AccountGrant // what a later grant would start from: see baselineGrant

	revokedBy string // who has revoked the account, even if a temporary grant overrides that revocation
	usesSSO   bool
}

// grantsOf collects u's grants for an application account at the time of the change: the direct grant, the grant from
// single sign-on groups, and the effective result of the two.
func (c Change) grantsOf(u bus.User, account bus.AppAccount) grantState {
	s := grantState{account: account, usesSSO: u.Kind().UsesSSO()}
	if direct, ok := u.OwnGrant(account, c.At); ok {
		s.lastDirect = &direct
		s.revokedBy = direct.RevokedBy
		if direct.IsValidAt(c.At) && !direct.IsRevokedAt(c.At) {
			s.direct = &direct
		}
	}

	if group, ok := u.GroupGrant(account); ok {
		s.fromGroups = &group
	}

	if effective, ok := u.GrantFor(account, c.At); ok {
		// LimitsGroup means that s.direct caps what the groups give. If that cap denies inboxes, express the result as
		// explicit patterns. Otherwise the deny rule would be mistaken for the one that subscribe-only mode implies,
		// which a preset can lift.
		if effective.LimitsGroup && slices.Contains(s.direct.Subscribe.Deny, anyInbox) {
			effective.AccountRights = asPatterns(effective.AccountRights)
		}
		s.effective = &effective
	}

	s.baseline = c.baselineGrant(u, s) // what a later grant would start from
	return s
}

func (s grantState) isByGroup() bool { return s.effective != nil && s.effective.IsByGroup() }

// isException reports whether the user's current grant is a temporary one that overrides another. The other grant may
// have ended.
func (s grantState) isException() bool {
	return s.effective != nil && s.direct != nil && s.direct.Afterwards != nil
}

// groupExceeds reports whether the user's single sign-on groups would give more than g, if g were gone.
func (s grantState) groupExceeds(g bus.AccountGrant) bool {
	return s.fromGroups != nil && s.revokedBy == "" && !covers(g, *s.fromGroups)
}

// startingGrant returns the grant that a command modifies: the one in effect. If there is none, it has the permissions
// and connection limit of the user's last direct grant, which has ended, or else full access.
func (s grantState) startingGrant() bus.AccountGrant {
	if s.effective != nil {
		return *s.effective
	}
	g := fullGrant(s.account)
	if s.lastDirect != nil {
		g.AccountRights = s.lastDirect.AccountRights
		g.MaxConnections = s.lastDirect.MaxConnections
	}
	return g
}

// hasInbox reports whether the user's direct grant, or one that follows it, has this private inbox.
func (s grantState) hasInbox(inbox string) bool {
	return s.direct != nil && slices.ContainsFunc(Sequence(*s.direct), func(g bus.AccountGrant) bool { return g.Inbox == inbox })
}

// store returns u with next as their direct grant, or u itself if that would change nothing but the author and the
// time.
func (s grantState) store(u bus.User, next bus.AccountGrant) bus.User {
	if s.direct != nil && slices.EqualFunc(Sequence(*s.direct), Sequence(next), hasSameTerms) {
		return u
	}
	return withDirectGrant(u, next)
}

func hasSameTerms(a, b bus.AccountGrant) bool {
	hasSameEnd := !outlasts(a.ExpiresAt, b.ExpiresAt) && !outlasts(b.ExpiresAt, a.ExpiresAt)
	return a.Equal(b.AccountRights) && a.MaxConnections == b.MaxConnections &&
		a.LimitsGroup == b.LimitsGroup && hasSameEnd
}

// Sequence returns g and the grants that follow it, in the order in which they apply.
func Sequence(g bus.AccountGrant) []bus.AccountGrant {
	all := []bus.AccountGrant{g}
	for next := g.Afterwards; next != nil; next = next.Afterwards {
		all = append(all, *next)
	}
	return all
}

func fullGrant(account bus.AppAccount) bus.AccountGrant {
	return bus.AccountGrant{AccountAccess: bus.AccountAccess{Account: account, AccountRights: bus.AccountRights{Mode: bus.AccountFull}}}
}

// covers reports whether g allows every subject that other allows, and as many connections.
func covers(g, other bus.AccountGrant) bool {
	return g.Includes(other.AccountRights) && g.MaxConnections.Includes(other.MaxConnections)
}

// outlasts reports whether the expiry a is later than b. nil means never.
func outlasts(a, b *time.Time) bool { return b != nil && (a == nil || a.After(*b)) }

// withDirectGrant returns u with g in place of their direct grant for that account.
func withDirectGrant(u bus.User, g bus.AccountGrant) bus.User {
	return withSortedGrants(u, append(withoutDirectGrant(u, g.Account).AccountGrants(), g))
}

func withoutDirectGrant(u bus.User, account bus.AppAccount) bus.User {
	isDirect := func(g bus.AccountGrant) bool { return g.Account == account && !g.IsByGroup() }
	return u.WithAccountGrants(slices.DeleteFunc(slices.Clone(u.AccountGrants()), isDirect))
}

func withoutGroups(u bus.User) bus.User {
	return u.WithAccountGrants(slices.DeleteFunc(slices.Clone(u.AccountGrants()), bus.AccountGrant.IsByGroup))
}

func withSortedGrants(u bus.User, grants []bus.AccountGrant) bus.User {
	slices.SortStableFunc(grants, func(a, b bus.AccountGrant) int {
		return cmp.Or(cmp.Compare(a.Account, b.Account), cmp.Compare(a.GrantedBy, b.GrantedBy))
	})
	return u.WithAccountGrants(grants)
}
