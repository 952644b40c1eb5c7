package transition

import (
	"cmp"

	"unibus.internal/bus"
	"unibus.internal/internal/control/natsperm"
	"unibus.internal/internal/control/record"
)

// This file has the transitions that an admin requests with a bus.GrantChange.

// Grant carries out an admin's request to give u access to an application account, or to change that access. It returns
// u with the requested permissions, connection limit and expiry, or u itself if nothing changes. It returns an error if
// the user would gain anything that wasn't requested.
func (c Change) Grant(u record.User, account bus.AppAccount, request bus.GrantChange) (record.User, error) {
	grants := c.grantsOf(u, account)

	// Temporary means "until the expiry, then back to the previous grant". Ignore that flag if there is no expiry.
	request.Temporary = request.Temporary && request.ExpiresAt != nil

	request = grants.withUsername(request, u.Handle)

	// Apply the request. As a safeguard, separate code then works out the most that the request asks for, and checks
	// the result against that.
	next := c.applyGrant(u, grants, request)
	requestedScope := c.scopeOf(grants, request)
	if gain := findUnrequestedGain(u, next, account, c.At, requestedScope); gain != nil {
		return u, unrequestedGainError(u.Handle, grants, requestedScope, *gain)
	}
	return next, nil
}

// withUsername returns request with the {handle} placeholder in its permissions replaced by username. It keeps a private
// inbox that the user already has, because that may date from before a rename, and applications still use it.
func (s grantState) withUsername(request bus.GrantChange, username bus.Handle) bus.GrantChange {
	if requested := request.Rights; requested != nil {
		request.Rights = new(requested.For(username))
		if s.hasInbox(requested.Inbox) {
			request.Rights.Inbox = requested.Inbox
		}
	}
	return request
}

// applyGrant returns u with an admin's grant request applied. s describes u's current grants for the account. The
// outcome is stored in one of two forms:
//   - A limit, if u has access through single sign-on groups and the request only narrows it. A limit gives nothing by
//     itself, so u still loses the account on leaving the groups.
//   - Otherwise a direct grant, which doesn't depend on any group.
//
// The caller must check that the result gives no more than was requested.
func (c Change) applyGrant(u record.User, s grantState, request bus.GrantChange) record.User {
	// Work out the access that u should have: their current access (or else their former access, or full access), with
	// request applied.
	next := c.applyRequest(s.startingGrant(), request)

	// For access through groups, validDirect is an existing limit. The effective grant, which is the intersection of
	// the two, may not list all of that limit's deny rules. An amendment must keep them, so redo it with those rules
	// added.
	if isAmendment(request) && s.isByGroup() && s.validDirect != nil {
		next.AccountRights = amendRights(s.effective.AccountRights, withDeniesOf(s.validDirect.AccountRights, *request.Rights))
	}

	// Store a limit if next stays within what the groups give. A request with an expiry of its own asks for a direct
	// grant instead, unless that expiry only ends a temporary change.
	keepsLongTermExpiry := !request.Expires || request.Temporary
	if s.isByGroup() && keepsLongTermExpiry && isWithin(next.AccountRights, s.fromGroups.AccountRights) {
		return c.storeGroupLimit(u, s, request)
	}

	// Store a direct grant, along with whatever is to follow its expiry.
	return s.store(u, c.withSuccessor(s, next, request))
}

// storeGroupLimit returns u with request stored as a limit on what u's single sign-on groups give. The user gets what
// both the groups and the limit allow, and so still loses the account on leaving the groups.
//
// A limit has the form of a grant with LimitsGroup set. It holds only what admins have specified, such as "deny
// orders.eu.>", so that everything else keeps following the groups.
func (c Change) storeGroupLimit(u record.User, s grantState, request bus.GrantChange) record.User {
	// Apply request to the existing limit, or else to one that allows everything.
	oldLimit := fullGrant(s.account)
	if s.validDirect != nil {
		oldLimit = *s.validDirect
	}

	limit := c.applyRequest(oldLimit, request)

	// That can restrict too much, because presets (named sets of permissions) count as part of the allow list. If the
	// groups give a preset and request allows only "orders.>", the limit would exclude the preset, which nobody asked
	// for. In that case, spell out the user's complete access in the limit.
	if wantedAccess := c.applyRequest(*s.effective, request); request.Rights != nil && removesUnmentioned(limit.AccountRights, wantedAccess.AccountRights) {
		limit.AccountRights = wantedAccess.AccountRights
	}

	limit.LimitsGroup = true
	limit = c.withSuccessor(s, limit, request) // add what is to follow if the limit expires

	// Don't store a limit that restricts nothing, and remove any earlier one.
	switch restrictsNothing := allowsAllOf(limit, fullGrant(s.account)) && limit.Afterwards == nil; {
	case restrictsNothing && s.validDirect == nil:
		return u
	case restrictsNothing:
		return withoutDirectGrant(u, s.account)
	}
	return s.store(u, limit)
}

// applyRequest returns a new grant with the permissions, connection limit and expiry that request specifies. Whatever
// request leaves out is copied from base. The grant records the author and time of c.
func (c Change) applyRequest(base record.AccountGrant, request bus.GrantChange) record.AccountGrant {
	g := record.AccountGrant{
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

// withSuccessor decides what happens when next, a user's new grant, expires. It returns next with Afterwards set to the
// grant that then takes over, if any. The aim is that an expiry never lifts a revocation or a limit. request is the
// command that produced next, and s holds the user's grants before it.
func (c Change) withSuccessor(s grantState, next record.AccountGrant, request bus.GrantChange) record.AccountGrant {
	if next.ExpiresAt == nil {
		return next
	}

	// If next gives a revoked user access for a while, carry over the revocation, so that it applies again at the
	// expiry.
	next.RevokedBy = s.revokedBy

	// If next has inherited its expiry from the user's direct grant, validDirect is set. Keep that grant's successor,
	// but apply the request's restrictions to it too.
	if !request.Expires {
		next.Afterwards = c.limitLaterGrants(s, s.validDirect.Afterwards, request)
		return next
	}

	// The request sets a new expiry, so work out what is left of the old grant by then. An exception overrides the
	// user's usual grant only for a while, whereas any other request replaces it. A request that sets only an expiry
	// names no replacement permissions, so it counts as an exception too.
	isException := request.Temporary || !setsRightsOrLimit(request)
	next.Afterwards = s.remainderOf(s.validDirect, next, isException)
	if isException {
		// Later commands start from the last grant in the record. Make sure that this is the usual grant, and not the
		// exception.
		next = c.preserveBaseline(s, next)
	}
	return next
}

// remainderOf works out what is left of a user's old grant once next, a new grant with an expiry, has expired. It
// returns nil if nothing is left. The grants that follow old (Afterwards) are treated in the same way.
//
// isException is true if next only overrides old for a while, and false if it replaces old. For example, if old is
// read-only and next is an exception of full access until Friday, read-only access returns on Friday.
//
// old may also be a limit (LimitsGroup), which gives nothing itself and only caps what single sign-on groups give.
func (s grantState) remainderOf(old *record.AccountGrant, next record.AccountGrant, isException bool) *record.AccountGrant {
	// A grant that has simply run out is dropped. One that was revoked stays, so that the revocation applies again.
	if hasLapsed(old) {
		return nil
	}
	if old == nil || old.EndedAt != nil {
		return old
	}

	remainder := *old
	remainder.Afterwards = s.remainderOf(old.Afterwards, next, isException)
	isFollowedByRealGrant := remainder.Afterwards != nil && !remainder.Afterwards.LimitsGroup
	switch {
	// old would have expired by then anyway.
	case !isLater(old.ExpiresAt, next.ExpiresAt):
		return remainder.Afterwards
	// A limit always returns. A real grant returns only after an exception that gave something extra. If next gave
	// nothing beyond old, bringing old back would make next's expiry prolong or widen the access instead of ending it.
	case old.LimitsGroup, isException && !allowsAllOf(*old, next):
		return &remainder
	// Otherwise old ends with next. But if the user would then fall back to groups that give more than old did, keep
	// old as a limit on them.
	case !isFollowedByRealGrant && s.groupExceeds(*old):
		remainder.LimitsGroup = true
		return &remainder
	}
	return remainder.Afterwards
}

// limitLaterGrants keeps a new restriction in force after the user's current grant expires. For example, a user has
// full access until Friday and read-only access after that, and request denies "orders.>". The read-only grant must
// then deny "orders.>" too.
//
// successor is the grant that takes over at the expiry, or nil if only the user's single sign-on groups would decide
// from then on. limitLaterGrants returns a narrowed replacement for it, or nil if none is needed.
func (c Change) limitLaterGrants(s grantState, successor *record.AccountGrant, request bus.GrantChange) *record.AccountGrant {
	// A successor that is marked as ended only records the user's former permissions. If the user has a group, that
	// group would decide after the expiry. So start from an empty limit: a grant that gives nothing itself, and lets
	// through all that the groups give.
	if hasLapsed(successor) && s.fromGroups != nil {
		successor = c.noLimits(s.account)
	}

	// Express the restrictions as a grant: full access with request applied.
	restrictions := c.applyRequest(fullGrant(s.account), request)

	// That can restrict too much. For example, an allow list excludes the successor's presets (named sets of
	// permissions), although request doesn't mention them. In that case, use the successor's actual access with request
	// applied.
	successorAccess := successor
	if successor == nil || successor.FollowsGroups() { // no successor, or an empty limit
		successorAccess = s.fromGroups
	}
	if successorAccess != nil && request.Rights != nil {
		if wanted := c.applyRequest(*successorAccess, request); removesUnmentioned(restrictions.AccountRights, wanted.AccountRights) {
			restrictions.AccountRights = wanted.AccountRights
		}
	}

	// Without a successor, add one that caps the groups' access, unless the groups stay within the restrictions anyway.
	if successor == nil {
		if !s.groupExceeds(restrictions) {
			return nil
		}
		restrictions.LimitsGroup = true
		return &restrictions
	}

	// Otherwise narrow the successor's permissions and connection limit. If it expires too, do the same for what
	// follows it.
	narrowed := *successor
	narrowed.AccountRights = natsperm.Intersect(successor.AccountRights, restrictions.AccountRights)
	if request.Rights == nil {
		narrowed.Owner = successor.Owner // the request says nothing about permissions
	}
	if !restrictions.MaxConnections.Includes(successor.MaxConnections) {
		narrowed.MaxConnections = restrictions.MaxConnections
	}
	if successor.ExpiresAt != nil {
		narrowed.Afterwards = c.limitLaterGrants(s, successor.Afterwards, request)
	}
	return &narrowed
}

// RevokeGrant manually revokes a user's access to an application account, so that no single sign-on group or invite
// gives it again. u must have a grant for the account, which may have ended.
func (c Change) RevokeGrant(u record.User, account bus.AppAccount) record.User {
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
	revoked.Owner = false
	revoked.EndedAt = &c.At
	revoked.RevokedBy = c.By
	return withDirectGrant(u, revoked)
}
