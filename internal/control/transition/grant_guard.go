package transition

import (
	"cmp"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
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

	mayOutlastGroups bool // the user may keep these permissions after leaving their single sign-on groups
	movesExpiry      bool // the request sets the expiry, so whatever was to follow the current grant may begin earlier
}

// An allowance is what a request may give at one time.
type allowance struct {
	rights      []bus.AccountRights // the user may get what any of them allows
	connections bus.ConnectionLimit
}

func (rs requestScope) isAfterException(t time.Time) bool { return !isLater(rs.exceptionEnd, &t) }

func (rs requestScope) at(t time.Time) allowance {
	if rs.isAfterException(t) {
		return rs.afterException
	}
	return rs.allowance
}

// An unrequestedGain is something that a change would give although the request didn't ask for it.
type unrequestedGain struct {
	what   string // such as "publish to orders.>"
	period record.GrantPeriod
}

// findUnrequestedGain guards against a grant command giving more than the admin asked for. old and next are the user's
// record before and after the command, and scope is what the command asks for.
//
// At every time from now on, whatever next allows in the account must come from either old or scope.
// findUnrequestedGain returns the first thing that doesn't, such as "publish to orders.>", or nil if all is well.
func findUnrequestedGain(old, next record.User, account bus.AppAccount, now time.Time, scope requestScope) *unrequestedGain {
	// Check each span of time in which next gives access and nothing changes. Every span is checked as it stands, and
	// again on the assumption that the user has left their single sign-on groups.
	for _, span := range comparePeriods(old, next, account, now, scope.until, scope.exceptionEnd) {
		permitted, connectionLimits := justifiedAccess(span, scope)
		coversNewLimit := func(l bus.ConnectionLimit) bool { return l.Includes(span.newPeriod.MaxConnections) }

		// Describe whatever the new record gives beyond that. If nothing is justified, even connecting is too much.
		excess := findExcess(span.newPeriod.AccountRights, permitted...)
		switch {
		case len(permitted) == 0 && span.assumesGroupsLeft:
			excess = "keep the account without their groups"
		case len(permitted) == 0:
			excess = cmp.Or(excess, "connect")
		case !slices.ContainsFunc(connectionLimits, coversNewLimit):
			excess = cmp.Or(excess, "open more connections")
		}
		if excess != "" {
			return &unrequestedGain{excess, span.newPeriod}
		}
	}
	return nil
}

// justifiedAccess returns the permissions and connection limits that a user may have during span: those that the grant
// command with scope asks for, and those that the user had anyway.
func justifiedAccess(span comparedPeriod, scope requestScope) (permitted []bus.AccountRights, limits []bus.ConnectionLimit) {
	// What the command asks for counts until the command's expiry. For a user who has left their groups, it counts only
	// if the command gives access that is independent of the groups.
	isBeforeRequestExpiry := isLater(scope.until, &span.newPeriod.From)
	requested := scope.at(span.newPeriod.From)
	if isBeforeRequestExpiry && len(requested.rights) > 0 && (scope.mayOutlastGroups || !span.assumesGroupsLeft) {
		permitted = slices.Clone(requested.rights)
		limits = append(limits, requested.connections)
	}

	// oldPeriods lists the old record's access from this span on. Normally only the period that has begun by now
	// counts. But moving an expiry from Friday to Monday also brings forward whatever was to follow it. So after a moved
	// expiry, the later periods count too.
	isAfterMovedExpiry := scope.movesExpiry && !isBeforeRequestExpiry
	for _, oldPeriod := range span.oldPeriods {
		hasBegun := !oldPeriod.From.After(span.newPeriod.From)
		if hasBegun || isAfterMovedExpiry {
			permitted = append(permitted, oldPeriod.AccountRights)
			limits = append(limits, oldPeriod.MaxConnections)
		}
	}
	return permitted, limits
}

// scopeOf works out the most that a grant request may give to a user, so that the result of applying the request can be
// checked against it. That is what the request specifies, plus defaults from the user's existing grants for whatever it
// leaves out.
//
// It deliberately shares no logic for these defaults with the code that applies the request. Otherwise it would allow
// whatever that code inherits by mistake.
func (c Change) scopeOf(grants grantState, request bus.GrantChange) requestScope {
	scope := requestScope{movesExpiry: request.Expires} // Expires is true if the request sets the expiry
	requested := grants.requestedRights(request)

	// Choose the source of the defaults.
	switch {
	case grants.effective != nil: // the user has access now, so use that
		scope.allowance = allowanceFor(request, requested, *grants.effective)
		scope.until = grants.effective.ExpiresAt
	case grants.lastDirect != nil: // the user's access has ended, so use their former grant
		scope.allowance = allowanceForEnded(request, requested, *grants.lastDirect)
	default: // a first grant defaults to full access
		scope.allowance = allowanceFor(request, requested, fullGrant(grants.account))
	}

	if request.Expires {
		scope.until = request.ExpiresAt
	}

	// The user may be in a temporary exception: say, full access until Friday (validDirect), and read-only as usual
	// after that (baseline). A request that sets permissions or a connection limit must not prolong the exception. So
	// from Friday on, its defaults come from the baseline. (A request that sets only an expiry does extend the
	// exception.)
	if grants.isException() && setsRightsOrLimit(request) {
		scope.exceptionEnd = grants.validDirect.ExpiresAt
		scope.afterException = allowanceFor(request, requested, *grants.baseline)
		if grants.baseline.EndedAt != nil || grants.baseline.LimitsGroup { // the baseline has ended, or only caps what groups give
			scope.afterException = allowanceForEnded(request, requested, *grants.baseline)
		}
	}

	// Decide whether the user may keep the access after leaving their single sign-on groups.
	exceedsGroups := grants.isByGroup() && len(requested) > 0 && !isWithin(requested[0], grants.fromGroups.AccountRights)
	setsOwnExpiry := request.Expires && !request.Temporary // an expiry, other than for a temporary exception
	scope.mayOutlastGroups = !grants.isByGroup() ||        // the access doesn't come from a group in the first place
		exceedsGroups || // the request gives more than the groups do
		setsOwnExpiry
	return scope
}

// allowanceFor returns what request may give: the requested permissions, plus the permissions and connection limit of
// base where the request leaves those as they are.
func allowanceFor(request bus.GrantChange, requested []bus.AccountRights, base record.AccountGrant) allowance {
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
func allowanceForEnded(request bus.GrantChange, requested []bus.AccountRights, former record.AccountGrant) allowance {
	if isOnlyLimit(request) {
		return allowance{} // a limit or a deny rule doesn't revive a grant that has ended
	}

	former.Owner = false // an ended grant never passes on ownership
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

// requestedRights returns the permissions that request explicitly asks for, without any defaults. The result has one
// element, or none if request names no permissions. It is a list so that callers can append the defaults.
//
// A request either replaces the user's permissions or amends them. For an amendment, the result is only the newly
// allowed subjects, minus those that the user is already denied. For example, allowing "orders.>" for a user who is
// denied "orders.eu.>" doesn't ask for "orders.eu.>".
func (s grantState) requestedRights(request bus.GrantChange) []bus.AccountRights {
	if request.Rights == nil {
		return nil
	}
	if !isAmendment(request) {
		return []bus.AccountRights{*request.Rights}
	}

	// Add the deny rules of the grant that is being amended: the current one, or else the user's last one, or else full
	// access.
	base := cmp.Or(s.effective, s.lastDirect, new(fullGrant(s.account)))
	requested := withDeniesOf(base.AccountRights, *request.Rights)

	// If an admin has capped what the user's single sign-on groups give, add the cap's deny rules too. The current
	// grant is the intersection of the cap and the groups' grant, and may not list them all.
	if s.validDirect != nil && s.validDirect.LimitsGroup {
		requested = withDeniesOf(s.validDirect.AccountRights, requested)
	}

	// An empty allow list normally means "everything". Here it must mean that nothing was requested.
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
