package transition

import (
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
)

// This file finds the access that a request gives without naming it. The guard (grant_guard.go) rejects a change that
// gives more than the request and the documented defaults. What is found here comes from those defaults, so it is
// allowed, but an admin should see it first.

// ImpliedByGrant lists what request gives a user in an application account without naming it. old and next are the
// user's record before and after the request.
func (c Change) ImpliedByGrant(old, next bus.User, account bus.AppAccount, request bus.GrantChange) []bus.ImpliedAccess {
	implied := []bus.ImpliedAccess{}

	// A request without any restriction simply asks for the account, and FollowGroups for whatever the groups give.
	if !setsRightsOrLimit(request) && request.ExpiresAt == nil {
		return implied
	}

	grants := c.grantsOf(old, account)
	if text := c.describeUnnamedRights(old, next, grants, grants.withUsername(request, old.Handle)); text != "" {
		implied = append(implied, bus.ImpliedAccess{Kind: bus.ImpliedPermissions, Text: text})
	}

	// A request that sets the expiry has said how long the access lasts.
	_, hasAccessWithoutGroups := withoutGroups(next).GrantFor(account, c.At)
	if grants.isByGroup() && hasAccessWithoutGroups && !request.Expires {
		implied = append(implied, outlastsGroup())
	}
	return implied
}

func outlastsGroup() bus.ImpliedAccess {
	return bus.ImpliedAccess{Kind: bus.ImpliedOutlastsGroup, Text: "keep this access after leaving their single sign-on group"}
}

// describeUnnamedRights describes the first permission that next gives, now or later, and that comes from neither old
// nor request. It returns "" if there is none. grants describes old.
func (c Change) describeUnnamedRights(old, next bus.User, grants grantState, request bus.GrantChange) string {
	named := grants.namedRights(request)

	for _, span := range comparePeriods(old, next, grants.account, c.At, request.ExpiresAt) {
		if span.assumesGroupsLeft {
			continue // the caller reports access that outlasts the groups
		}

		start := span.newPeriod.From
		var expected []bus.AccountRights
		if isLater(request.ExpiresAt, &start) {
			expected = slices.Clone(named)
		}
		if len(span.oldPeriods) > 0 && !span.oldPeriods[0].From.After(start) {
			expected = append(expected, span.oldPeriods[0].AccountRights)
		}

		rights := span.newPeriod.AccountRights
		if excess := findExcess(rights, expected...); excess != "" {
			text := "be able to " + describeExcess(rights, excess, expected)
			if start.After(c.At) {
				text += " from " + start.UTC().Format(time.RFC3339)
			}
			return text
		}
	}
	return ""
}

// namedRights returns the permissions that an admin who makes request has certainly chosen to give.
func (s grantState) namedRights(request bus.GrantChange) []bus.AccountRights {
	named := s.requestedRights(request)

	// Read-only and subscribe-only access replace the user's permissions. They sound like restrictions, so an admin may
	// not expect them to add anything, or to drop a deny rule.
	if !keepsRights(request) {
		extra, isReadOnly := request.Rights.CutReadOnly()
		switch {
		case !isReadOnly && request.Rights.Mode != bus.AccountSubscribeOnly: // the request states the whole result
		case s.effective != nil:
			named = []bus.AccountRights{s.namedExtras(extra, request.Rights.Inbox)}
		case s.lastDirect != nil:
			named = []bus.AccountRights{withDeniesOf(explicitDenies(s.lastDirect.AccountRights), asPatterns(*request.Rights))}
		}
	}

	// A new expiry asks to prolong the permissions that the user has now.
	if request.Expires && s.effective != nil {
		named = append(named, s.effective.AccountRights)
	}
	return named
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
	case rights.Mode == bus.AccountFull:
		return "use every subject, and delete any stream"
	case rights.IsReadOnly() && strings.HasPrefix(excess, "publish"): // these subjects are JetStream's read requests
		return "read every stream in the account"
	case excess == "publish to >" && opensSubscribing:
		return "publish and subscribe to every subject that isn't denied"
	case strings.HasSuffix(excess, " to >"):
		return strings.TrimSuffix(excess, ">") + "every subject that isn't denied"
	}
	return excess
}

// ImpliedByMembership lists what a request for a role in a room gives without naming it: a request without an expiry
// makes the role permanent, and independent of single sign-on groups. old and next are the membership before and after.
func ImpliedByMembership(old, next bus.Membership, request bus.MemberGrant) []bus.ImpliedAccess {
	switch gain := Compare(old, next); {
	case old.Status != bus.Present: // a new member is permanent by default, and has no earlier terms to lose
	case gain.LeavesGroup:
		return []bus.ImpliedAccess{outlastsGroup()}
	case gain.PermanentRole && old.ExpiresAt != nil && next.PermanentRole() != request.Afterwards:
		return []bus.ImpliedAccess{{Kind: bus.ImpliedPermanent, Text: "keep the role " + string(next.PermanentRole()) + " permanently"}}
	}
	return []bus.ImpliedAccess{}
}
