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
// Keeping an expiry from widening access can take fields that the cluster can store only from LaterGrantsLevel on.
// Grant sets them even at a lower storage format level, and the caller must then reject the result.
func (c Change) Grant(u bus.User, account bus.AppAccount, request bus.GrantChange) (bus.User, error) {
	s := c.grantsOf(u, account)

	// A temporary exception needs an expiry, and a storage format that can record what follows it.
	request.Temporary = request.Temporary && request.ExpiresAt != nil && c.Level >= LaterGrantsLevel

	// Replace the {handle} placeholder in the permissions with the username, but keep a private inbox that the user
	// already has. It may date from before a rename, and applications still use it.
	if requested := request.Rights; requested != nil {
		request.Rights = new(requested.For(u.Handle))
		if s.hasInbox(requested.Inbox) {
			request.Rights.Inbox = requested.Inbox
		}
	}

	// Apply the request. As a safeguard, then check with separate code that the user gains nothing beyond its scope.
	next := c.applyGrant(u, s, request)
	scope := c.scopeOf(s, request)
	if gain := findUnrequestedGain(u, next, account, c.At, scope); gain != nil {
		return u, unrequestedGainError(u.Handle, s, scope, *gain)
	}
	return next, nil
}

// applyGrant returns u with request applied. s describes u's current grants for the account. It doesn't check whether
// the result gives access that wasn't requested; Grant does that.
func (c Change) applyGrant(u bus.User, s grantState, request bus.GrantChange) bus.User {
	next := c.applyRequest(s.startingGrant(), request)

	// If the access comes from single sign-on groups, s.direct holds the limits that an admin has put on it. Their deny
	// rules may not show in the effective grant, so include them when amending it.
	if isAmendment(request) && s.isByGroup() && s.validDirect != nil {
		next.AccountRights = amendRights(s.effective.AccountRights, withDeniesOf(s.validDirect.AccountRights, *request.Rights))
	}

	// If the user has access through a group and the request stays within it, store only a limit, so that the access
	// still depends on the group.
	keepsTerm := !request.Expires || request.Temporary // the request sets no expiry, or only one for a temporary exception
	if s.isByGroup() && keepsTerm && isWithin(next.AccountRights, s.fromGroups.AccountRights) {
		if c.Level >= LaterGrantsLevel {
			return c.limitGroup(u, s, request)
		}

		// The cluster's storage format is too old for limits. If the request takes nothing away, change nothing rather
		// than create a direct grant, which would be independent of the group.
		if allowsAllOf(next, *s.effective) {
			return u
		}
	}

	return s.store(u, c.withAfterwards(s, next, request))
}

// limitGroup returns u with request stored as a cap on what u's single sign-on groups give. Unlike a direct grant, a
// cap gives nothing by itself, so u still loses the account on leaving the groups. It contains only what admins have
// specified, and everything else keeps following the groups.
func (c Change) limitGroup(u bus.User, s grantState, request bus.GrantChange) bus.User {
	// Start from the existing cap, or else from one that allows everything.
	limits := fullGrant(s.account)
	if s.validDirect != nil {
		limits = *s.validDirect
	}

	next := c.applyRequest(limits, request)

	// A cap that holds only the specified parts can drop permissions that nobody mentioned, such as presets. In that
	// case, store the user's complete permissions with request applied.
	if wanted := c.applyRequest(*s.effective, request); request.Rights != nil && removesUnmentioned(next.AccountRights, wanted.AccountRights) {
		next.AccountRights = wanted.AccountRights
	}
	next.LimitsGroup = true
	next = c.withAfterwards(s, next, request)

	// Don't store a cap that has no effect, and remove any earlier one.
	switch restrictsNothing := allowsAllOf(next, fullGrant(s.account)) && next.Afterwards == nil; {
	case restrictsNothing && s.validDirect == nil:
		return u
	case restrictsNothing:
		return withoutDirectGrant(u, s.account)
	}
	return s.store(u, next)
}

// applyRequest returns a new grant with the permissions, connection limit and expiry that request specifies. Whatever
// request leaves out is copied from base. The grant records the author and time of c.
func (c Change) applyRequest(base bus.AccountGrant, request bus.GrantChange) bus.AccountGrant {
	g := bus.AccountGrant{
		AccountAccess: base.AccountAccess, ExpiresAt: base.ExpiresAt, MaxConnections: base.MaxConnections, GrantedAt: c.At, GrantedBy: c.By,
	}

	switch {
	case request.Rights == nil: // keep the permissions of base
	case isAmendment(request): // the request edits the permissions of base instead of replacing them
		g.AccountRights = amendRights(g.AccountRights, *request.Rights)
	default:
		g.AccountRights = *request.Rights
	}

	if request.MaxConnections != nil {
		g.MaxConnections = *request.MaxConnections
	}
	if request.Expires { // the request sets the expiry; a nil ExpiresAt means never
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

	canStoreLater := c.Level >= LaterGrantsLevel // the storage format supports Afterwards

	// If next overrides an earlier revocation, keep RevokedBy, so that the revocation applies again at the expiry.
	// Without it, the user's single sign-on groups could then give the account back. At older storage format levels, it
	// is therefore kept only for single sign-on users.
	if canStoreLater || s.usesSSO {
		next.RevokedBy = s.revokedBy
	}

	setsOnlyExpiry := !setsRightsOrLimit(request)

	// An exception is a temporary grant after which the previous one applies again.
	switch isException := request.Temporary || (setsOnlyExpiry && canStoreLater); {
	case request.Expires: // the request sets a new expiry
		next.Afterwards = s.remainderOf(s.validDirect, next, isException)
		if isException {
			// Keep a later grant from taking the exception's permissions as its starting point.
			next = c.preserveBaseline(s, next)
		}
	case canStoreLater: // the expiry is unchanged, so keep what follows it, within the requested limits
		next.Afterwards = c.limitLaterGrants(s, s.validDirect.Afterwards, request)
	}
	return next
}

// remainderOf returns the part of the user's old grant g that applies again once the new temporary grant, next, has
// expired. It treats the grants chained to g through Afterwards in the same way, and returns nil if nothing is left.
// isException is true if next only overrides g for a while, and false if next replaces g.
//
// A "limit" (LimitsGroup) is a grant that gives nothing, and only caps what the user's single sign-on groups give.
func (s grantState) remainderOf(g *bus.AccountGrant, next bus.AccountGrant, isException bool) *bus.AccountGrant {
	if hasLapsed(g) { // ended without a revocation; preserveBaseline decides again what to keep
		return nil
	}
	if g == nil || g.EndedAt != nil { // any other ended grant is a revocation, which stays
		return g
	}

	remainder := *g
	remainder.Afterwards = s.remainderOf(g.Afterwards, next, isException)
	returnsToDirect := remainder.Afterwards != nil && !remainder.Afterwards.LimitsGroup // g is followed by a grant that isn't just a limit
	switch {
	// g expires no later than next, so nothing of it is left.
	case !isLater(g.ExpiresAt, next.ExpiresAt):
		return remainder.Afterwards
	// A limit stays. So does a grant if next is an exception that allows something more.
	case g.LimitsGroup, isException && !allowsAllOf(*g, next):
		return &remainder
	// Any other grant ends. But if the user would then fall back to groups that give more than g did, g stays as a
	// limit on them.
	case !returnsToDirect && s.groupExceeds(*g):
		remainder.LimitsGroup = true
		return &remainder
	}
	return remainder.Afterwards
}

// limitLaterGrants narrows the grants that apply after the user's current one expires, so that the expiry doesn't lift
// the restrictions in request. g is the first of these grants, and the others are chained to it through Afterwards. A
// nil g stands for what the user's single sign-on groups give. It returns g's replacement. Restrictions for which
// request specifies no expiry are permanent.
func (c Change) limitLaterGrants(s grantState, g *bus.AccountGrant, request bus.GrantChange) *bus.AccountGrant {
	if hasLapsed(g) && s.fromGroups != nil { // the user has joined a group since g ended
		g = c.noLimits(s.account)
	}

	// Express the restrictions as a grant: full access, with request applied. That can drop permissions that request
	// doesn't mention, such as presets. In that case, apply request to the permissions that g would give instead.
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

	// If only the groups' grant follows, cap it with the restrictions, unless the groups give no more anyway.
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

	// Store the revocation as an ended grant. It keeps the user's long-term permissions (or else those from their
	// groups), because a later grant starts from them.
	revoked := *cmp.Or(s.baseline, s.fromGroups)
	if revoked.IsByGroup() {
		revoked.GrantedBy = c.By // the revocation is stored as a direct grant
	}
	revoked.EndedAt = &c.At
	revoked.RevokedBy = c.By
	return withDirectGrant(u, revoked)
}
