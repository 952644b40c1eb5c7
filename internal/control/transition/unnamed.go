package transition

import (
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/natsperm"
	"unibus.internal/internal/control/record"
)

// This file rejects a grant request that gives access without naming it. The guard (grant_guard.go) only makes sure that
// a transition stays within the request and its defaults. Here, the defaults themselves must not give anything: at every
// time, the user may only do what they could have done anyway, and what the request lists.

// unnamedAccess is something that a request would give without naming it.
type unnamedAccess struct {
	text   string              // follows "the user would"
	advice string              // how to name it, for those who don't use the command line
	period *record.GrantPeriod // that has the unnamed permissions; nil if the access outlasts the user's groups instead
}

// GrantNamed is like [Change.Grant], but also rejects a request that gives access which it doesn't name. The error's
// hint has a command for each thing that the admin may have meant.
func (c Change) GrantNamed(u record.User, account bus.AppAccount, request bus.GrantChange) (record.User, error) {
	return c.grantOrSuggest(u, account, request, func(a alternative) string { return a.commands(u.Handle, account) })
}

// GrantNamedToNewUser is like [Change.GrantNamed], for a user who doesn't exist yet. Several commands add users, so the
// error's hint has only their permission flags. username may be [bus.HandlePlaceholder].
func (c Change) GrantNamedToNewUser(username bus.Handle, account bus.AppAccount, request bus.GrantChange) (record.User, error) {
	return c.grantOrSuggest(record.User{Handle: username}, account, request, func(a alternative) string {
		return bus.Command("use the flags %s", a.flags())
	})
}

// grantOrSuggest applies request to u, or returns an error whose hint lists the alternatives as worded by describe.
func (c Change) grantOrSuggest(u record.User, account bus.AppAccount, request bus.GrantChange, describe func(alternative) string) (record.User, error) {
	next, unnamed, err := c.tryGrant(u, account, request)
	if err != nil || unnamed == nil {
		return next, err
	}

	name := string(u.Handle)
	if u.Handle == bus.HandlePlaceholder {
		name = "the new user"
	}
	return u, bus.E(bus.Conflict, "no access was granted, because in account %s, %s would %s, which the request doesn't name. %s",
		account, name, unnamed.text, unnamed.advice).
		WithReason(bus.ReasonUnnamedAccess).WithHint("%s", joinAlternatives(c.alternatives(u, account, request, *unnamed), describe))
}

// tryGrant returns u with request applied, and the first access that this gives without naming it, or nil.
func (c Change) tryGrant(u record.User, account bus.AppAccount, request bus.GrantChange) (record.User, *unnamedAccess, error) {
	toStore := request
	if !keepsRights(request) {
		toStore.Rights = new(request.Rights.WithImplicitAllowAll())
	}
	next, err := c.Grant(u, account, toStore)
	if err != nil {
		return u, nil, err
	}

	// A request without any restriction names the whole account.
	if !setsRightsOrLimit(request) && request.ExpiresAt == nil {
		return next, nil, nil
	}

	grants := c.grantsOf(u, account)
	if unnamed := c.findUnnamedRights(u, next, grants, grants.withUsername(request, u.Handle)); unnamed != nil {
		return next, unnamed, nil
	}

	// A request that sets the expiry has said how long the access lasts.
	_, hasAccessWithoutGroups := withoutGroups(next).GrantFor(account, c.At)
	if grants.isByGroup() && hasAccessWithoutGroups && !request.Expires {
		return next, &unnamedAccess{
			text:   "keep access after leaving their single sign-on group",
			advice: "Give the group these permissions instead, or say when the access expires, which can be never",
		}, nil
	}
	return next, nil, nil
}

// findUnnamedRights returns the first permission that next gives, now or later, and that comes from neither old nor
// request. It returns nil if there is none. grants describes old.
func (c Change) findUnnamedRights(old, next record.User, grants grantState, request bus.GrantChange) *unnamedAccess {
	named := grants.namedRights(request)

	for _, span := range comparePeriods(old, next, grants.account, c.At, request.ExpiresAt) {
		if span.assumesGroupsLeft {
			continue // the caller reports access that outlasts the groups
		}

		start := span.newPeriod.From
		isBeforeExpiry := isLater(request.ExpiresAt, &start)
		var expected []bus.AccountRights
		if isBeforeExpiry {
			expected = slices.Clone(named)
		}
		if len(span.oldPeriods) > 0 && !span.oldPeriods[0].From.After(start) {
			expected = append(expected, span.oldPeriods[0].AccountRights)
		}

		rights := span.newPeriod.AccountRights
		excess := findExcess(rights, expected...)
		if excess == "" {
			continue
		}

		unnamed := &unnamedAccess{text: "be able to " + describeExcess(rights, excess, expected), advice: adviceFor(request), period: &span.newPeriod}
		if start.After(c.At) {
			unnamed.text += " from " + start.UTC().Format(time.RFC3339)
		}
		if !isBeforeExpiry {
			unnamed.advice = "An earlier expiry also brings forward the permissions that follow it"
		}
		return unnamed
	}
	return nil
}

// adviceFor says how to name the permissions that request gives.
func adviceFor(request bus.GrantChange) string {
	switch {
	case request.Rights == nil:
		return "Say which permissions they get"
	case !keepsRights(request) && isNamedMode(*request.Rights):
		return "Their earlier permissions didn't allow that, so say whether to lift those restrictions (in the API, with replace)"
	}
	return "For both publishing and subscribing, allow some subjects, or allow or deny the pattern >"
}

// DescribeUnnamedRights describes what rights allows without naming it, apart from what held allows. It returns "" if
// there is nothing. Use it for permissions that have no history, such as a single sign-on group's.
func DescribeUnnamedRights(rights bus.AccountRights, held ...bus.AccountRights) string {
	expected := append([]bus.AccountRights{listedRights(rights)}, held...)
	if excess := findExcess(rights, expected...); excess != "" {
		return describeExcess(rights, excess, expected)
	}
	return ""
}

// isNamedMode reports whether r is read-only or subscribe-only access.
func isNamedMode(r bus.AccountRights) bool { return r.IsReadOnly() || r.IsSubscribeOnly() }

// listedRights returns r without any direction that is only open because it has no allow list.
func listedRights(r bus.AccountRights) bus.AccountRights {
	if r.Mode != bus.AccountPatterns || isNamedMode(r) {
		return r
	}
	return onlyAllowed(r, "" /* inbox */)
}

// namedRights returns the permissions that an admin who makes request has certainly chosen to give.
func (s grantState) namedRights(request bus.GrantChange) []bus.AccountRights {
	named := s.requestedRights(request)
	if !keepsRights(request) {
		named = []bus.AccountRights{s.namedByReplacement(request)}
	}

	// A new expiry asks to prolong the permissions that the user has now, unless the request lists narrower ones.
	if request.Expires && s.effective != nil {
		if keepsRights(request) || isNamedMode(*request.Rights) || natsperm.Includes(*request.Rights, s.effective.AccountRights) {
			named = append(named, s.effective.AccountRights)
		}
	}
	return named
}

// namedByReplacement returns the permissions that request names, if it replaces the user's permissions.
func (s grantState) namedByReplacement(request bus.GrantChange) bus.AccountRights {
	rights := *request.Rights
	if !isNamedMode(rights) || request.Replace {
		return listedRights(rights)
	}

	// For a user who is subscribe-only already, a request that lists the queue groups adds nothing else.
	if s.effective != nil && s.effective.IsSubscribeOnly() && rights.IsSubscribeOnlyWithQueueGroups() && !rights.NeedsDefaults() {
		return rights
	}

	// Read-only and subscribe-only access sound like restrictions, so an admin may not expect them to add anything, or to
	// drop a deny rule.
	switch extra, isReadOnly := rights.CutReadOnly(); {
	case s.effective != nil && isReadOnly:
		return s.namedExtras(extra, rights.Inbox)
	case s.effective != nil:
		return onlyAllowed(bus.AccountRights{Mode: bus.AccountPatterns}, "" /* inbox */) // nothing
	case s.lastDirect != nil:
		return withDeniesOf(explicitDenies(s.lastDirect.AccountRights), asPatterns(rights))
	}
	return rights
}

// isRestrictedFrom reports whether a request for rights needs bus.GrantChange.Replace, because of the user's current or
// former permissions.
func (s grantState) isRestrictedFrom(rights bus.AccountRights) bool {
	expected := []bus.AccountRights{s.namedByReplacement(bus.GrantChange{Rights: &rights})}
	if s.effective != nil {
		expected = append(expected, s.effective.AccountRights)
	}
	return findExcess(rights, expected...) != ""
}

// namedExtras returns the permissions that a request for read-only access lists beyond that access, without those that
// the user is denied now. inbox is the user's private inbox, which gives nothing by itself.
func (s grantState) namedExtras(extra bus.AccountRights, inbox string) bus.AccountRights {
	listed := bus.AccountRights{
		Mode: bus.AccountPatterns, Presets: extra.Presets, Inbox: inbox, Subscribe: bus.SubjectPatterns{Allow: extra.Subscribe.Allow},
	}
	return onlyAllowed(withDeniesOf(explicitDenies(s.effective.AccountRights), listed), inbox)
}

// explicitDenies returns only the deny rules that an admin has written in r, without those that its mode implies.
func explicitDenies(r bus.AccountRights) bus.AccountRights {
	if r.IsSubscribeOnly() {
		return bus.AccountRights{Mode: bus.AccountPatterns}
	}
	r, _ = r.CutReadOnly()
	return bus.AccountRights{
		Mode: bus.AccountPatterns, Publish: bus.SubjectPatterns{Deny: r.Publish.Deny}, Subscribe: bus.SubjectPatterns{Deny: r.Subscribe.Deny},
	}
}

// describeExcess turns excess, the first thing that rights allows beyond expected, into words for an admin.
func describeExcess(rights bus.AccountRights, excess string, expected []bus.AccountRights) string {
	_, subscribe := rights.Permissions()
	var expectedSubscribe []bus.SubjectPatterns
	for _, r := range expected {
		_, patterns := r.Permissions()
		expectedSubscribe = append(expectedSubscribe, patterns)
	}
	opensSubscribing := findExcessPattern(subscribe, expectedSubscribe) == ">"

	switch {
	case rights.Owner:
		return excess
	case rights.Mode == bus.AccountFull:
		return "use every subject and delete any stream"
	case rights.IsReadOnly() && strings.HasPrefix(excess, "publish"): // these subjects are JetStream's read requests
		return "read every stream in the account"
	case excess == "publish to >" && opensSubscribing:
		return "publish and subscribe to every subject that isn't denied"
	case strings.HasSuffix(excess, " to >"):
		return strings.TrimSuffix(excess, ">") + "every subject that isn't denied"
	}
	return excess
}
