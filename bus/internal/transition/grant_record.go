package transition

import (
	"cmp"
	"slices"
	"time"

	"unibus.internal/bus"
)

// This file reads and writes the grants in a user's record.

// grantState is what a user's record says about one account at one time. What the user lacks is nil.
type grantState struct {
	account bus.AppAccount
	own     *bus.AccountGrant // their own grant or limits, if valid
	last    *bus.AccountGrant // their own grant or limits, even if ended
	group   *bus.AccountGrant // what their groups give
	current *bus.AccountGrant // what the user has as a result of own and group
	lasting *bus.AccountGrant // see lastingGrant

	revokedBy string // who has revoked the account, even if a temporary grant sets that revoke aside
	usesSSO   bool
}

func (c Change) grantsOf(u bus.User, account bus.AppAccount) grantState {
	s := grantState{account: account, usesSSO: u.Kind().UsesSSO()}
	if own, ok := u.OwnGrant(account, c.At); ok {
		s.last = &own
		s.revokedBy = own.RevokedBy
		if own.IsValidAt(c.At) && !own.IsRevokedAt(c.At) {
			s.own = &own
		}
	}
	if group, ok := u.GroupGrant(account); ok {
		s.group = &group
	}
	if current, ok := u.GrantFor(account, c.At); ok {
		if current.LimitsGroup && slices.Contains(s.own.Subscribe.Deny, anyInbox) { // or it would pass for the deny of subscribe-only
			current.AccountRights = asPatterns(current.AccountRights)
		}
		s.current = &current
	}
	s.lasting = c.lastingGrant(u, s)
	return s
}

func (s grantState) isByGroup() bool { return s.current != nil && s.current.IsByGroup() }

// isException reports whether the user's present grant sets another one aside for a time, which may be one that has ended.
func (s grantState) isException() bool {
	return s.current != nil && s.own != nil && s.own.Afterwards != nil
}

// groupExceeds reports whether the user's groups would give more than g, if g were gone.
func (s grantState) groupExceeds(g bus.AccountGrant) bool {
	return s.group != nil && s.revokedBy == "" && !covers(g, *s.group)
}

// start returns the grant from which a command starts. Its terms stay unless the command names others.
func (s grantState) start() bus.AccountGrant {
	if s.current != nil {
		return *s.current
	}
	g := fullGrant(s.account)
	if s.last != nil {
		g.AccountRights = s.last.AccountRights
		g.MaxConnections = s.last.MaxConnections
	}
	return g
}

// hasInbox reports whether the user's own grant, or one that follows it, has this private inbox.
func (s grantState) hasInbox(inbox string) bool {
	return s.own != nil && slices.ContainsFunc(Sequence(*s.own), func(g bus.AccountGrant) bool { return g.Inbox == inbox })
}

// store returns u with next as their own grant, or u itself if that changes nothing but the author and the time.
func (s grantState) store(u bus.User, next bus.AccountGrant) bus.User {
	if s.own != nil && slices.EqualFunc(Sequence(*s.own), Sequence(next), hasSameTerms) {
		return u
	}
	return withOwnGrant(u, next)
}

func hasSameTerms(a, b bus.AccountGrant) bool {
	hasSameEnd := !outlasts(a.ExpiresAt, b.ExpiresAt) && !outlasts(b.ExpiresAt, a.ExpiresAt)
	return a.Equal(b.AccountRights) && a.MaxConnections == b.MaxConnections && a.LimitsGroup == b.LimitsGroup && hasSameEnd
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

// withOwnGrant returns u with g in place of their own grant for that account.
func withOwnGrant(u bus.User, g bus.AccountGrant) bus.User {
	return withSortedGrants(u, append(withoutOwnGrant(u, g.Account).AccountGrants(), g))
}

func withoutOwnGrant(u bus.User, account bus.AppAccount) bus.User {
	isOwn := func(g bus.AccountGrant) bool { return g.Account == account && !g.IsByGroup() }
	return u.WithAccountGrants(slices.DeleteFunc(slices.Clone(u.AccountGrants()), isOwn))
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
