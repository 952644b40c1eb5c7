package consequence

import (
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/wording"
)

// This file finds what is lost for good through a change that looks reversible.

// CountEnded returns a phrase such as "2 login tokens and 1 invite" for the credentials that a change ends, or "" if
// there are none. The user's own key isn't counted, because only a change that is meant to end it does so.
func CountEnded(ended bus.Credentials) string {
	var parts []string
	add := func(count int, noun string) {
		if count > 0 {
			parts = append(parts, wording.Pluralize(count, noun))
		}
	}
	add(len(ended.Tokens), "login token")
	add(len(ended.Workloads), "workload login")
	add(len(ended.Hooks), "read token")
	add(len(ended.Invites), "invite")

	if len(parts) < 2 {
		return strings.Join(parts, "")
	}
	last := len(parts) - 1
	return strings.Join(parts[:last], ", ") + " and " + parts[last]
}

// EarlierEnd returns when all the access in a preview ends after the change, or nil unless that is sooner than before.
func EarlierEnd(preview bus.AccessPreview) *time.Time {
	if len(preview.Before) == 0 || len(preview.After) == 0 {
		return nil
	}

	oldEnd := preview.Before[len(preview.Before)-1].ExpiresAt
	newEnd := preview.After[len(preview.After)-1].ExpiresAt
	if !record.ExpiresLater(oldEnd, newEnd) {
		return nil
	}
	return newEnd
}

// IsEverOwner reports whether the user owns the account in any of the periods of a preview.
func IsEverOwner(periods []bus.AccessPeriod) bool {
	return slices.ContainsFunc(periods, func(p bus.AccessPeriod) bool { return p.Rights != nil && p.Rights.Owner })
}

// OwnDemotion is the warning for an admin who is about to give up that role.
const OwnDemotion = "you are giving up your own admin role, and only another admin can give it back"

// DescribeRoleExpiry returns the warning for an admin who gives a user an expiry, and may think that only their role ends then.
func DescribeRoleExpiry(user string) string {
	return "at the expiry, " + user + " loses all access, not just this role. Their login tokens then end permanently"
}
