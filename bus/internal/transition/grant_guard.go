package transition

import (
	"cmp"
	"slices"
	"time"

	"unibus.internal/bus"
)

// This file has the guard, which makes sure that no command adds a permission or a period of access that it didn't
// request. The guard compares two records without knowing how the second was made. It therefore rejects any transition
// that gives too much, including transitions that are added later.

// A requestScope is what an admin's grant request is entitled to give: what it specifies, plus the documented defaults.
// The zero value allows nothing.
type requestScope struct {
	allowance
	until *time.Time // nil: permanently

	exceptionEnd   *time.Time // if set, afterException replaces the allowance from this time on
	afterException allowance

	outlastsGroups bool // the user may keep these permissions after leaving their single sign-on groups
	movesExpiry    bool // the request sets the expiry, so whatever was to follow the current grant may begin earlier
}

// An allowance is what a request may give at one time.
type allowance struct {
	rights      []bus.AccountRights // the user may get what any of them allows
	connections bus.ConnectionLimit
}

func (rs requestScope) isAfterException(t time.Time) bool { return !outlasts(rs.exceptionEnd, &t) }

func (rs requestScope) at(t time.Time) allowance {
	if rs.isAfterException(t) {
		return rs.afterException
	}
	return rs.allowance
}

// An unrequestedGain is something that a change would give although the request didn't ask for it.
type unrequestedGain struct {
	what   string // such as "publish to orders.>"
	period bus.GrantPeriod
}

// findUnrequestedGain guards against a grant command giving more than the admin asked for. It compares a user's old and
// next records for an application account, at all times from now on. It returns the first thing that next allows
// although neither old nor scope (what the request is entitled to give) does, or nil if there is none.
func findUnrequestedGain(old, next bus.User, account bus.AppAccount, now time.Time, scope requestScope) *unrequestedGain {
	for _, period := range comparePeriods(old, next, account, now, scope.until, scope.exceptionEnd) {
		// Collect what the request permits in this period. It permits nothing after its expiry. Nor does it in a period
		// that assumes that the user has left their single sign-on groups, unless it may outlast those groups.
		var permitted []bus.AccountRights
		var connectionLimits []bus.ConnectionLimit
		isInTerm := outlasts(scope.until, &period.after.From) // the period begins before the request's expiry
		allowed := scope.at(period.after.From)
		if isInTerm && len(allowed.rights) > 0 && (scope.outlastsGroups || !period.isWithoutGroups) {
			permitted = slices.Clone(allowed.rights)
			connectionLimits = append(connectionLimits, allowed.connections)
		}

		// Add what the old record gives at the same time. period.before also has the old record's later periods. If the
		// request moved the expiry, those may begin earlier, so they count too once the new expiry has passed.
		for _, oldPeriod := range period.before {
			if !oldPeriod.From.After(period.after.From) || (scope.movesExpiry && !isInTerm) {
				permitted = append(permitted, oldPeriod.AccountRights)
				connectionLimits = append(connectionLimits, oldPeriod.MaxConnections)
			}
		}

		// Describe whatever the new record gives beyond that.
		excess := findExcess(period.after.AccountRights, permitted...)
		switch {
		case len(permitted) == 0 && period.isWithoutGroups:
			excess = "keep the account without their groups"
		case len(permitted) == 0:
			excess = cmp.Or(excess, "connect")
		case !slices.ContainsFunc(connectionLimits, func(l bus.ConnectionLimit) bool { return l.Includes(period.after.MaxConnections) }):
			excess = cmp.Or(excess, "open more connections")
		}
		if excess != "" {
			return &unrequestedGain{excess, period.after}
		}
	}
	return nil
}

// scopeOf returns what request is entitled to give to a user with the grants s, so that the result of the change can be
// checked against it. Anything that the request leaves out defaults to the current grant, or else to the user's former
// permissions, or else, for a first grant, to everything.
//
// It deliberately works out these defaults independently of the code that applies the request. Otherwise it would allow
// whatever that code inherits by mistake.
func (c Change) scopeOf(s grantState, request bus.GrantChange) requestScope {
	scope := requestScope{movesExpiry: request.Expires} // Expires is true if the request sets the expiry
	requested := s.requestedRights(request)

	switch {
	case s.effective != nil:
		scope.allowance = allowanceFor(request, requested, *s.effective)
		scope.until = s.effective.ExpiresAt
	case s.lastDirect != nil:
		scope.allowance = allowanceForEnded(request, requested, *s.lastDirect)
	default:
		scope.allowance = allowanceFor(request, requested, fullGrant(s.account))
	}

	if request.Expires {
		scope.until = request.ExpiresAt
	}

	// An exception is a temporary grant that overrides the usual one, the baseline. If the request changes only the
	// expiry, it extends the exception. If it sets permissions or a limit, then from the exception's expiry on, what it
	// leaves out defaults to the baseline.
	if s.isException() && setsRightsOrLimit(request) {
		scope.exceptionEnd = s.direct.ExpiresAt
		scope.afterException = allowanceFor(request, requested, *s.baseline)
		if s.baseline.EndedAt != nil || s.baseline.LimitsGroup { // the baseline gives no access by itself
			scope.afterException = allowanceForEnded(request, requested, *s.baseline)
		}
	}

	// Access through a single sign-on group keeps depending on the group, unless the request gives more than the group
	// does or sets an expiry of its own. Older storage format levels can't store a limit on a group.
	exceedsGroups := s.isByGroup() && len(requested) > 0 && !isWithin(requested[0], s.fromGroups.AccountRights)
	setsOwnTerm := request.Expires && !request.Temporary
	scope.outlastsGroups = !s.isByGroup() || exceedsGroups || setsOwnTerm || c.Level < LaterGrantsLevel
	return scope
}

// allowanceFor returns what request may give: the requested permissions, plus the permissions and connection limit of
// base where the request leaves those as they are.
func allowanceFor(request bus.GrantChange, requested []bus.AccountRights, base bus.AccountGrant) allowance {
	a := allowance{rights: requested, connections: base.MaxConnections}
	if request.MaxConnections != nil {
		a.connections = *request.MaxConnections
	}
	if keepsRights(request) {
		a.rights = append(slices.Clip(requested), base.AccountRights)
	}
	return a
}

// allowanceForEnded returns what request may give to a user whose former grant no longer gives access. As in
// allowanceFor, that is the requested permissions, plus those of former that the request leaves as they are.
func allowanceForEnded(request bus.GrantChange, requested []bus.AccountRights, former bus.AccountGrant) allowance {
	if isOnlyLimit(request) {
		return allowance{} // a limit or a deny rule doesn't revive a grant that has ended
	}

	a := allowanceFor(request, requested, former)
	if former.LimitsGroup { // former only restricted what a single sign-on group gave, so there are no permissions to inherit
		a.rights = requested
	}
	return a
}

func setsRightsOrLimit(request bus.GrantChange) bool {
	return request.Rights != nil || request.MaxConnections != nil
}

func keepsRights(request bus.GrantChange) bool { return request.Rights == nil || isAmendment(request) }

// isOnlyLimit reports whether request changes a grant without specifying any subject to allow. It has only deny rules,
// a private inbox, or a number of connections or responses.
func isOnlyLimit(request bus.GrantChange) bool {
	if !isAmendment(request) {
		return request.Rights == nil && request.MaxConnections != nil
	}
	r := request.Rights
	return len(r.Presets)+len(r.Publish.Allow)+len(r.Subscribe.Allow) == 0
}

// requestedRights returns the permissions that request explicitly allows, as a list of at most one element. A request
// either replaces the user's permissions or amends them. For an amendment, the result is only what it adds, subject to
// the existing deny rules.
func (s grantState) requestedRights(request bus.GrantChange) []bus.AccountRights {
	if request.Rights == nil {
		return nil
	}
	if !isAmendment(request) {
		return []bus.AccountRights{*request.Rights}
	}

	// The amendment applies to the current grant, or else the last one, or else to full access.
	base := cmp.Or(s.effective, s.lastDirect, new(fullGrant(s.account)))
	requested := withDeniesOf(base.AccountRights, *request.Rights)

	// The user's own grant may only restrict what their single sign-on groups give. The effective grant may then lack
	// some of its deny rules, so add those too.
	if s.direct != nil && s.direct.LimitsGroup {
		requested = withDeniesOf(s.direct.AccountRights, requested)
	}
	return []bus.AccountRights{onlyAllowed(requested, base.Inbox)}
}

// withDeniesOf returns amendment, a set of permissions to add to existing, with the deny rules of existing that still
// override it. Two rules don't: a deny of ">", which only says that nothing was allowed so far, and the deny of all
// inboxes if the amendment allows them.
func withDeniesOf(existing, amendment bus.AccountRights) bus.AccountRights {
	publish, subscribe := existing.Permissions()
	if opensInbox(existing, amendment) {
		subscribe.Deny = without(subscribe.Deny, anyInbox)
	}
	amendment.Publish.Deny = slices.Concat(amendment.Publish.Deny, without(publish.Deny, ">"))
	amendment.Subscribe.Deny = slices.Concat(amendment.Subscribe.Deny, without(subscribe.Deny, ">"))
	return amendment
}

// onlyAllowed turns amendment into permissions that allow only what it explicitly lists. An empty allow list would
// allow everything, so publishing or subscribing is denied completely if its list is empty. inbox is the user's private
// inbox prefix, or "".
func onlyAllowed(amendment bus.AccountRights, inbox string) bus.AccountRights {
	// A preset is a named set of permissions, which already restricts the subjects. It needs the user's inbox for
	// responses.
	if len(amendment.Presets) > 0 {
		amendment.Inbox = cmp.Or(amendment.Inbox, inbox)
		return amendment
	}

	if len(amendment.Publish.Allow) == 0 {
		amendment.Publish.Deny = []string{">"}
	}
	if len(amendment.Subscribe.Allow) == 0 && amendment.Inbox == "" { // a private inbox counts as an allowed subscription
		amendment.Subscribe.Deny = []string{">"}
	}
	return amendment
}
