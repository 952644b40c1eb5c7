package accesstest

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/transition"
	"unibus.internal/bus/stream"
)

// A GrantEvent is one thing that happens to a user's grants. The zero value records their expiries.
type GrantEvent struct {
	Account bus.AppAccount
	Grant   *bus.GrantChange
	Revoke  bool

	Groups []bus.AccountAccess // what the user's groups give, for SignIn and Rename
	SignIn bool
	Rename bus.Handle
}

// Apply returns u after the event, by the transitions that a cluster makes. It lets the tests of other modules reach them.
func (e GrantEvent) Apply(u bus.User, now time.Time) (bus.User, error) {
	c := transition.New("direct", now, stream.NewestLevel)
	switch {
	case e.Grant != nil && e.Grant.FollowGroups:
		return c.ReturnToGroups(u, e.Account), nil
	case e.Grant != nil:
		return c.Grant(u, e.Account, *e.Grant)
	case e.Revoke:
		return c.RevokeGrant(u, e.Account), nil
	case e.SignIn:
		return c.SetGroupGrants(u, e.Groups), nil
	case e.Rename != "":
		renamed := u
		renamed.Handle = e.Rename
		renamed = c.SetGroupGrants(renamed, e.Groups)
		return renamed, c.CheckRename(u, renamed)
	}
	u, _ = transition.ExpireGrants(u, now)
	return u, nil
}
