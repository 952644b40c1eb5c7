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

// findUnrequestedGain compares a user's old and next records for an application account, at all times from now on. It
// returns the first thing that next allows although neither old nor the request's scope does, or nil if there is none.
func findUnrequestedGain(old, next bus.User, account bus.AppAccount, now time.Time, scope requestScope) *unrequestedGain {
	for _, period := range comparePeriods(old, next, account, now, scope.until, scope.exceptionEnd) {
		// Collect what the request permits in this period.
		var permitted []bus.AccountRights
		var connectionLimits []bus.ConnectionLimit
		isInTerm := outlasts(scope.until, &period.after.From)
		allowed := scope.at(period.after.From)
		if isInTerm && len(allowed.rights) > 0 && (scope.outlastsGroups || !period.isWithoutGroups) {
			permitted = slices.Clone(allowed.rights)
			connectionLimits = append(connectionLimits, allowed.connections)
		}

		// Add what the old record gives at the same time. If the request moved the expiry, then after the new expiry
		// also add what the old record would have given later.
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

// scopeOf returns what request is entitled to give to a user with the grants s. Anything that it leaves out defaults to
// the current grant, or else to the user's former permissions, or else, for a first grant, to everything.
//
// It deliberately doesn't ask the transitions which grant they start from, because it would then allow whatever they
// inherit.
func (c Change) scopeOf(s grantState, request bus.GrantChange) requestScope {
	scope := requestScope{movesExpiry: request.Expires}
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

	// The permissions of an exception (a temporary grant that overrides the usual one) are extended only if the request
	// specifies them, or sets nothing but the expiry. Otherwise the baseline applies once the exception expires.
	if s.isException() && setsRightsOrLimit(request) {
		scope.exceptionEnd = s.direct.ExpiresAt
		scope.afterException = allowanceFor(request, requested, *s.baseline)
		if s.baseline.EndedAt != nil || s.baseline.LimitsGroup {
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

// allowanceForEnded is like allowanceFor, but for a former grant that no longer gives access.
func allowanceForEnded(request bus.GrantChange, requested []bus.AccountRights, former bus.AccountGrant) allowance {
	if isOnlyLimit(request) {
		return allowance{} // a limit or a deny rule doesn't revive a grant that has ended
	}

	a := allowanceFor(request, requested, former)
	if former.LimitsGroup { // it only says what the user may not do, so there are no permissions to inherit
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

// requestedRights returns the permissions that request explicitly allows, as a list of at most one element. For an
// amendment to the existing permissions, that is only what the amendment adds, subject to the existing deny rules.
func (s grantState) requestedRights(request bus.GrantChange) []bus.AccountRights {
	if request.Rights == nil {
		return nil
	}
	if !isAmendment(request) {
		return []bus.AccountRights{*request.Rights}
	}

	base := cmp.Or(s.effective, s.lastDirect, new(fullGrant(s.account)))
	requested := withDeniesOf(base.AccountRights, *request.Rights)
	if s.direct != nil && s.direct.LimitsGroup { // the grant from the user's groups may hide some deny rules of their limits
		requested = withDeniesOf(s.direct.AccountRights, requested)
	}
	return []bus.AccountRights{onlyAllowed(requested, base.Inbox)}
}

// withDeniesOf adds to amendment the deny rules of existing that still override it. That is all of them, except a rule
// that denies everything, and the rule for inboxes if the amendment opens them.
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
// allow everything, so such a direction is denied completely. Presets already restrict the subjects, and use inbox, the
// user's private inbox, if there is one.
func onlyAllowed(amendment bus.AccountRights, inbox string) bus.AccountRights {
	if len(amendment.Presets) > 0 {
		amendment.Inbox = cmp.Or(amendment.Inbox, inbox)
		return amendment
	}

	if len(amendment.Publish.Allow) == 0 {
		amendment.Publish.Deny = []string{">"}
	}
	if len(amendment.Subscribe.Allow) == 0 && amendment.Inbox == "" {
		amendment.Subscribe.Deny = []string{">"}
	}
	return amendment
}
