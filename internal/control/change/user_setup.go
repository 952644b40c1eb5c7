package change

import (
	"context"
	"fmt"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

// AddUserWith is like AddUser followed by PatchUser and GrantAccount, and applies their rules, but writes the user's
// record only once. If any part is rejected, no user is added.
func (s *Store) AddUserWith(ctx context.Context, key bus.UserKey, handle bus.Handle, role bus.Role, setup bus.UserSetup) (Result, error) {
	for _, g := range setup.Grants {
		if _, err := bus.ParseAppAccount(string(g.Account)); err != nil {
			return Result{}, err
		}
		if err := g.Change.Validate(s.core.now()); err != nil {
			return Result{}, err
		}
	}

	var added record.User
	res, err := s.register(ctx, func(a *Attempt) (_ record.User, err error) {
		u := a.newUser(key, handle, role)
		u.ExpiresAt = newUserExpiry(a.State(), a.caller, role, nil /* never */)
		added, err = withSetup(a.State(), a.caller, u, setup)
		return added, err
	}, key, handle, false /* invited */)

	res.NewUser = added
	res.What = fmt.Sprintf("added user %s as %s%s, with the key %s", handle, role, describeSetup(added, s.State()), key)
	return res, err
}

// withSetup returns the record of the new user u with the settings and grants of setup.
func withSetup(state access.State, caller Caller, u record.User, setup bus.UserSetup) (record.User, error) {
	u, err := patchedUser(state, caller, u, bus.UserPatch{Machine: &setup.Machine, DisableKey: setup.DisableKey})
	if err != nil {
		return u, err
	}

	for _, g := range setup.Grants {
		request := g.Change.WithDefaults(g.Account, access.GrantInfos(u, state.Now, access.CurrentAndEndedGrants)...)
		if u, err = grantAccount(state, caller.Name, u, g.Account, request); err != nil {
			return u, err
		}
	}
	return u, nil
}

// describeSetup describes what a new user has, as in ", a machine, with account shop (full)".
func describeSetup(u record.User, state access.State) (text string) {
	if u.ExpiresAt != nil {
		text += ", until " + formatExpiry(u.ExpiresAt)
	}
	if u.Machine {
		text += ", a machine"
	}
	for _, grant := range u.ValidGrants(state.Now) {
		text += fmt.Sprintf(", with account %s (%s)", grant.Account, describeGrantTerms(grant))
	}
	return text
}
