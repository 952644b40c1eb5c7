package accesstest

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/control/transition"
)

// A GrantEvent is one change to a user's application account grants. The zero value records the expiry of grants that
// have run out.
type GrantEvent struct {
	Account bus.AppAccount
	Grant   *bus.GrantChange
	Revoke  bool

	Groups []bus.AccountAccess // what the user's groups give, for SignIn and Rename
	SignIn bool
	Rename bus.Handle
}

// Apply returns u after the event, using the same transitions as a real cluster. It exists so that tests in other
// modules can reach the internal transition package.
func (e GrantEvent) Apply(u record.User, now time.Time) (record.User, error) {
	change := transition.New("direct", now) // "direct" is the actor name of an operator
	switch {
	case e.Grant != nil && e.Grant.FollowGroups:
		return change.ReturnToGroups(u, e.Account), nil
	case e.Grant != nil:
		return change.Grant(u, e.Account, *e.Grant)
	case e.Revoke:
		return change.RevokeGrant(u, e.Account), nil
	case e.SignIn:
		return change.SetGroupGrants(u, e.Groups), nil
	case e.Rename != "":
		renamed := u
		renamed.Handle = e.Rename
		renamed = change.SetGroupGrants(renamed, e.Groups)
		return renamed, change.CheckRename(u, renamed)
	}

	// An event without any of those fields means that time has passed.
	u, _ = transition.ExpireGrants(u, now)
	return u, nil
}
