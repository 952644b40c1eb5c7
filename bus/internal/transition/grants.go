package transition

import (
	"cmp"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
)

// This file has the transitions that an admin requests with a bus.GrantChange.

// LaterGrantsLevel is the first storage format level at which a user's direct grant can limit that of their single
// sign-on groups, or say what follows its expiry. A service of level 9 would mistake limits for a permanent grant, and
// drop what follows.
const LaterGrantsLevel = stream.Level10

// Grant returns u with the permissions, connection limit and expiry that request specifies for an application account.
// If u already has these, it returns u itself. It returns an error if the result would give anything that wasn't
// requested.
//
// If the expiry would otherwise widen access, the result uses fields that need LaterGrantsLevel even below that level.
// The caller must then reject it.
func (c Change) Grant(u bus.User, account bus.AppAccount, request bus.GrantChange) (bus.User, error) {
	s := c.grantsOf(u, account)
	request.Temporary = request.Temporary && request.ExpiresAt != nil && c.Level >= LaterGrantsLevel

	// Fill in the username, but keep a private inbox that the user already has. It may date from before a rename, and
	// applications still use it.
	if requested := request.Rights; requested != nil {
		request.Rights = new(requested.For(u.Handle))
		if s.hasInbox(requested.Inbox) {
			request.Rights.Inbox = requested.Inbox
		}
	}

	// Apply the request, and then check the result independently.
	next := c.applyGrant(u, s, request)
	scope := c.scopeOf(s, request)
	if gain := findUnrequestedGain(u, next, account, c.At, scope); gain != nil {
		return u, unrequestedGainError(u.Handle, s, scope, *gain)
	}
	return next, nil
}

// applyGrant returns u with request applied to their grants s, without checking the result for unrequested access.
func (c Change) applyGrant(u bus.User, s grantState, request bus.GrantChange) bus.User {
	next := c.applyRequest(s.startingGrant(), request)

	// The effective grant of a user with single sign-on groups may hide deny rules of the user's limits, so add those
	// back.
	if isAmendment(request) && s.isByGroup() && s.direct != nil {
		next.AccountRights = amendRights(s.effective.AccountRights, withDeniesOf(s.direct.AccountRights, *request.Rights))
	}

	// If the user has access through a group and the request stays within it, store only a limit, so that the access
	// still depends on the group.
	keepsTerm := !request.Expires || request.Temporary
	if s.isByGroup() && keepsTerm && isWithin(next.AccountRights, s.fromGroups.AccountRights) {
		if c.Level >= LaterGrantsLevel {
			return c.limitGroup(u, s, request)
		}

		// Limits can't be stored at this level. Avoid creating a direct grant if the request takes nothing away.
		if covers(next, *s.effective) {
			return u
		}
	}

	return s.store(u, c.withAfterwards(s, next, request))
}

// limitGroup applies request as a limit on what u's single sign-on groups give, so that u still loses the account on
// leaving the groups. The limits contain only what commands have specified, and everything else keeps following the
// groups.
func (c Change) limitGroup(u bus.User, s grantState, request bus.GrantChange) bus.User {
	limits := fullGrant(s.account)
	if s.direct != nil {
		limits = *s.direct
	}

	next := c.applyRequest(limits, request)

	// If storing only the specified parts would take away other permissions, store the complete permissions instead.
	if wanted := c.applyRequest(*s.effective, request); request.Rights != nil && removesUnmentioned(next.AccountRights, wanted.AccountRights) {
		next.AccountRights = wanted.AccountRights
	}
	next.LimitsGroup = true
	next = c.withAfterwards(s, next, request)

	// Don't store limits that have no effect.
	switch restrictsNothing := covers(next, fullGrant(s.account)) && next.Afterwards == nil; {
	case restrictsNothing && s.direct == nil:
		return u
	case restrictsNothing:
		return withoutDirectGrant(u, s.account)
	}
	return s.store(u, next)
}

// applyRequest returns a new grant, made by the author of the change, with the permissions, connection limit and expiry
// that request specifies. The rest is copied from base.
func (c Change) applyRequest(base bus.AccountGrant, request bus.GrantChange) bus.AccountGrant {
	g := bus.AccountGrant{
		AccountAccess: base.AccountAccess, ExpiresAt: base.ExpiresAt, MaxConnections: base.MaxConnections, GrantedAt: c.At, GrantedBy: c.By,
	}

	switch {
	case request.Rights == nil: // keep the permissions of base
	case isAmendment(request):
		g.AccountRights = amendRights(g.AccountRights, *request.Rights)
	default:
		g.AccountRights = *request.Rights
	}

	if request.MaxConnections != nil {
		g.MaxConnections = *request.MaxConnections
	}
	if request.Expires {
		g.ExpiresAt = request.ExpiresAt
	}
	return g
}

// withAfterwards returns next with Afterwards set to the grant that applies once next expires. That grant is chosen so
// that the expiry lifts no revocation and no limit. s holds the user's grants before request.
func (c Change) withAfterwards(s grantState, next bus.AccountGrant, request bus.GrantChange) bus.AccountGrant {
	if next.ExpiresAt == nil {
		return next
	}

	canStoreLater := c.Level >= LaterGrantsLevel

	// Make an earlier revocation apply again at the expiry. Only single sign-on groups could undo it, so at older
	// storage format levels only single sign-on users need this.
	if canStoreLater || s.usesSSO {
		next.RevokedBy = s.revokedBy
	}

	setsOnlyExpiry := !setsRightsOrLimit(request)

	// An exception is a temporary grant after which the previous one applies again.
	switch isException := request.Temporary || (setsOnlyExpiry && canStoreLater); {
	case request.Expires:
		next.Afterwards = s.remainderOf(s.direct, next, isException)
		if isException {
			next = c.preserveBaseline(s, next)
		}
	case canStoreLater: // the expiry is unchanged, so keep what follows it, within the requested limits
		next.Afterwards = c.limitLaterGrants(s, s.direct.Afterwards, request)
	}
	return next
}

// remainderOf returns what is left of the user's old grant g, and of the grants that follow it, once the new temporary
// grant next has expired. It returns nil if nothing is left. isException says that next only overrides g for a while.
func (s grantState) remainderOf(g *bus.AccountGrant, next bus.AccountGrant, isException bool) *bus.AccountGrant {
	if hasLapsed(g) { // ended without a revocation; preserveBaseline decides again what to keep
		return nil
	}
	if g == nil || g.EndedAt != nil { // any other ended grant is a revocation, which stays
		return g
	}

	remainder := *g
	remainder.Afterwards = s.remainderOf(g.Afterwards, next, isException)
	returnsToDirect := remainder.Afterwards != nil && !remainder.Afterwards.LimitsGroup
	switch {
	// g expires no later than next, so nothing of it is left.
	case !outlasts(g.ExpiresAt, next.ExpiresAt):
		return remainder.Afterwards
	// A limit stays, and so does a grant that the exception exceeds.
	case g.LimitsGroup, isException && !covers(*g, next):
		return &remainder
	// Any other grant ends. But if it gave less than the user's single sign-on groups do, it stays as a limit on them.
	case !returnsToDirect && s.groupExceeds(*g):
		remainder.LimitsGroup = true
		return &remainder
	}
	return remainder.Afterwards
}

// limitLaterGrants applies the limits in request to g, the grant that takes over when the current one expires, and to
// the grants that follow g. A nil g stands for what the user's single sign-on groups give. Limits for which request
// specifies no expiry are permanent.
func (c Change) limitLaterGrants(s grantState, g *bus.AccountGrant, request bus.GrantChange) *bus.AccountGrant {
	if hasLapsed(g) && s.fromGroups != nil { // the user has joined a group since g ended
		g = c.noLimits(s.account)
	}

	// Work out the limits. If the specified parts alone would take away other permissions, use the complete
	// permissions.
	limits := c.applyRequest(fullGrant(s.account), request)
	base := g
	if g == nil || g.FollowsGroups() {
		base = s.fromGroups
	}
	if base != nil && request.Rights != nil {
		if wanted := c.applyRequest(*base, request); removesUnmentioned(limits.AccountRights, wanted.AccountRights) {
			limits.AccountRights = wanted.AccountRights
		}
	}

	// If only the groups' grant follows, add a limit on it where needed.
	if g == nil {
		if !s.groupExceeds(limits) {
			return nil
		}
		limits.LimitsGroup = true
		return &limits
	}

	// Otherwise narrow g and its successors.
	limited := *g
	limited.AccountRights = g.Intersect(limits.AccountRights)
	if !limits.MaxConnections.Includes(g.MaxConnections) {
		limited.MaxConnections = limits.MaxConnections
	}
	if g.ExpiresAt != nil {
		limited.Afterwards = c.limitLaterGrants(s, g.Afterwards, request)
	}
	return &limited
}

// RevokeGrant manually revokes a user's access to an application account, so that no single sign-on group or invite
// gives it again. u must have a grant for the account, which may have ended.
func (c Change) RevokeGrant(u bus.User, account bus.AppAccount) bus.User {
	s := c.grantsOf(u, account)
	if s.revokedBy != "" && s.lastDirect.EndedAt != nil {
		return u // already revoked
	}

	// Keep the long-term permissions in the record, because a later grant starts from them.
	revoked := *cmp.Or(s.baseline, s.fromGroups)
	if revoked.IsByGroup() {
		revoked.GrantedBy = c.By // the revocation is stored as a direct grant
	}
	revoked.EndedAt = &c.At
	revoked.RevokedBy = c.By
	return withDirectGrant(u, revoked)
}
