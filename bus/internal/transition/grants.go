package transition

import (
	"cmp"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// This file has the transitions that an admin's bus.GrantChange names.

// LaterGrantsLevel is the first level at which a user's own grant can limit that of their groups, or say what follows its
// expiry. A service of level 9 would take limits for a permanent grant, and drop what follows.
const LaterGrantsLevel = stream.Level10

// Grant returns u with the rights, the limit of connections and the expiry that asked names for an account. If u has these
// already, it returns u itself. If the expiry would otherwise widen access, the result uses the fields of LaterGrantsLevel
// even below that level, and the caller must then refuse it.
//
// It returns an error if the result would give anything that asked does not name.
func (c Change) Grant(u bus.User, account bus.AppAccount, asked bus.GrantChange) (bus.User, error) {
	s := c.grantsOf(u, account)
	asked.Temporary = asked.Temporary && asked.ExpiresAt != nil && c.Level >= LaterGrantsLevel
	if named := asked.Rights; named != nil {
		asked.Rights = new(named.For(u.Handle))
		if s.hasInbox(named.Inbox) { // it may be from before a rename, and programs still use it
			asked.Rights.Inbox = named.Inbox
		}
	}
	next := c.applyGrant(u, s, asked)
	m := c.mandateOf(s, asked)
	if gain := findUnnamedGain(u, next, account, c.At, m); gain != nil {
		return u, refuseGrant(u.Handle, s, m, *gain)
	}
	return next, nil
}

func (c Change) applyGrant(u bus.User, s grantState, asked bus.GrantChange) bus.User {
	next := c.withNamed(s.start(), asked)
	if isAmendment(asked) && s.isByGroup() && s.own != nil { // the grant of the group may hide denies of the user's limits
		next.AccountRights = amendRights(s.current.AccountRights, withDeniesOf(s.own.AccountRights, *asked.Rights))
	}
	keepsTerm := !asked.Expires || asked.Temporary
	if s.isByGroup() && keepsTerm && isWithin(next.AccountRights, s.group.AccountRights) {
		if c.Level >= LaterGrantsLevel {
			return c.limitGroup(u, s, asked)
		}
		if covers(next, *s.current) {
			return u
		}
	}
	return s.store(u, c.withAfterwards(s, next, asked))
}

// limitGroup puts limits on what a user's groups give, so the account still ends with the group. The limits have only what was
// named, and the rest goes on following the groups.
func (c Change) limitGroup(u bus.User, s grantState, asked bus.GrantChange) bus.User {
	limits := fullGrant(s.account)
	if s.own != nil {
		limits = *s.own
	}
	next := c.withNamed(limits, asked)
	if wanted := c.withNamed(*s.current, asked); asked.Rights != nil && takesUnnamed(next.AccountRights, wanted.AccountRights) {
		next.AccountRights = wanted.AccountRights
	}
	next.LimitsGroup = true
	next = c.withAfterwards(s, next, asked)
	switch limitsNothing := covers(next, fullGrant(s.account)) && next.Afterwards == nil; {
	case limitsNothing && s.own == nil:
		return u
	case limitsNothing:
		return withoutOwnGrant(u, s.account)
	}
	return s.store(u, next)
}

// withNamed returns a grant by the author of the change, with what asked names, and otherwise the terms of from.
func (c Change) withNamed(from bus.AccountGrant, asked bus.GrantChange) bus.AccountGrant {
	g := bus.AccountGrant{
		AccountAccess: from.AccountAccess, ExpiresAt: from.ExpiresAt, MaxConnections: from.MaxConnections, GrantedAt: c.At, GrantedBy: c.By,
	}
	switch {
	case asked.Rights == nil:
	case isAmendment(asked):
		g.AccountRights = amendRights(g.AccountRights, *asked.Rights)
	default:
		g.AccountRights = *asked.Rights
	}
	if asked.MaxConnections != nil {
		g.MaxConnections = *asked.MaxConnections
	}
	if asked.Expires {
		g.ExpiresAt = asked.ExpiresAt
	}
	return g
}

// withAfterwards returns next with the grant that applies after its expiry, chosen so that the expiry lifts no revoke and no limit.
func (c Change) withAfterwards(s grantState, next bus.AccountGrant, asked bus.GrantChange) bus.AccountGrant {
	if next.ExpiresAt == nil {
		return next
	}
	canStore := c.Level >= LaterGrantsLevel
	if canStore || s.usesSSO { // only groups could undo the revoke, so below that level only their users need it
		next.RevokedBy = s.revokedBy
	}
	namesOnlyExpiry := !namesTerms(asked)
	switch isException := asked.Temporary || (namesOnlyExpiry && canStore); {
	case asked.Expires:
		next.Afterwards = s.remainderOf(s.own, next, isException)
		if isException {
			next = c.keepFormerRights(s, next)
		}
	case canStore:
		next.Afterwards = c.limitLater(s, s.own.Afterwards, asked)
	}
	return next
}

// remainderOf returns what is left of the grant g, and of the grants that follow it, once next has expired. If isException is
// true, a grant that next exceeds applies again. Any other grant ends, but if it gave less than the user's groups do, it stays as
// a limit on the groups.
func (s grantState) remainderOf(g *bus.AccountGrant, next bus.AccountGrant, isException bool) *bus.AccountGrant {
	if hasLapsed(g) { // keepFormerRights decides anew
		return nil
	}
	if g == nil || g.EndedAt != nil { // any other ended grant is a revoke, which stays
		return g
	}
	left := *g
	left.Afterwards = s.remainderOf(g.Afterwards, next, isException)
	returnsToOwn := left.Afterwards != nil && !left.Afterwards.LimitsGroup
	switch {
	case !outlasts(g.ExpiresAt, next.ExpiresAt):
		return left.Afterwards
	case g.LimitsGroup, isException && !covers(*g, next):
		return &left
	case !returnsToOwn && s.groupExceeds(*g):
		left.LimitsGroup = true
		return &left
	}
	return left.Afterwards
}

// limitLater returns the grant g, and the grants that follow it, limited to what asked names. A nil g stands for what the
// groups give. Limits for which asked names no expiry are permanent.
func (c Change) limitLater(s grantState, g *bus.AccountGrant, asked bus.GrantChange) *bus.AccountGrant {
	if hasLapsed(g) && s.group != nil { // the user has joined a group since
		g = c.noLimits(s.account)
	}
	limits := c.withNamed(fullGrant(s.account), asked)
	from := g
	if g == nil || g.FollowsGroups() {
		from = s.group
	}
	if from != nil && asked.Rights != nil {
		if wanted := c.withNamed(*from, asked); takesUnnamed(limits.AccountRights, wanted.AccountRights) {
			limits.AccountRights = wanted.AccountRights
		}
	}
	if g == nil {
		if !s.groupExceeds(limits) {
			return nil
		}
		limits.LimitsGroup = true
		return &limits
	}
	limited := *g
	limited.AccountRights = g.Intersect(limits.AccountRights)
	if !limits.MaxConnections.Includes(g.MaxConnections) {
		limited.MaxConnections = limits.MaxConnections
	}
	if g.ExpiresAt != nil {
		limited.Afterwards = c.limitLater(s, g.Afterwards, asked)
	}
	return &limited
}

// RevokeGrant ends a user's access to an account by hand, so that no group and no invite gives it again. u must have a grant for
// it, which may have ended. The record keeps the rights that would have lasted, because a later grant starts from them.
func (c Change) RevokeGrant(u bus.User, account bus.AppAccount) bus.User {
	s := c.grantsOf(u, account)
	if s.revokedBy != "" && s.last.EndedAt != nil {
		return u
	}
	last := *cmp.Or(s.lasting, s.group)
	if last.IsByGroup() {
		last.GrantedBy = c.By
	}
	last.EndedAt = &c.At
	last.RevokedBy = c.By
	return withOwnGrant(u, last)
}
