package change

import (
	"errors"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

// This file has the rules that apply to every write, whichever command, sign-in or rotation makes it.

// errUnstorable marks a bus.Conflict error that comes from these rules. It isn't a lost race, so a retry wouldn't help.
var errUnstorable = errors.New("the record can't be stored")

// prepareRecord returns a record as it is to be stored, or an error if it may not be.
func prepareRecord(state access.State, next any) (any, error) {
	var granted []bus.AccountAccess
	switch r := next.(type) {
	case record.User:
		return prepareUser(state, r)
	case bus.SSO:
		for _, group := range r.Groups {
			granted = append(granted, group.Accounts...)
		}
	case access.ReusableInvite:
		if r.Status == bus.InviteOpen {
			granted = r.Accounts
		}
	case invite:
		if r.Status == bus.InviteOpen && r.Home != "" {
			return next, requireLevel13(state)
		}
		if r.Status == bus.InviteOpen {
			granted = r.Accounts
		}
	}

	if slices.ContainsFunc(granted, func(a bus.AccountAccess) bool { return record.NeedsLevel13(a.AccountRights) }) {
		return next, requireLevel13(state)
	}
	return next, nil
}

// prepareUser returns u with its periods of ownership up to date. It returns an error if u is a home user with access outside
// their account, or gets something that the cluster can't store yet.
func prepareUser(state access.State, u record.User) (record.User, error) {
	old, _, _ := state.User(u.Key)
	if u.Becomes != "" { // the new key of a rotation, whose record is a copy of the old key's
		old = u
	}

	// A node can see a record before it learns of the level that allowed it, and must still be able to revoke its user.
	if u.UsesOwners() && !old.UsesOwners() {
		if err := requireLevel13(state); err != nil {
			return u, err
		}
	}
	if err := checkConfined(u, state.Now); err != nil {
		return u, err
	}
	return u.WithOwnershipsAfter(old, state.Now.UTC().Truncate(time.Millisecond)), nil
}

// requireLevel13 returns an error until no node runs a release that would drop owners and homes when it rewrites a record.
func requireLevel13(state access.State) error {
	if state.Level >= stream.Level13 {
		return nil
	}
	err := bus.E(bus.Conflict, "the cluster can't store account owners, home accounts, delegated grants or the preset "+
		"consume-shared until its upgrade is finished")
	err.Err = errUnstorable
	return err.WithReason(bus.ReasonOwnersNeedUpgrade).WithHint("unibusctl cluster rollout finish")
}
