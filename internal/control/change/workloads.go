package change

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/secrets"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

// SetWorkloadLogin gives a machine user a workload login, which lets pods or jobs connect as that user with their
// platform's token. If the login exists with another rule, the rule is changed only if replace is true, and the
// connections that the old rule has admitted are closed.
func (s *Store) SetWorkloadLogin(ctx context.Context, userKey bus.UserKey, name string, rule bus.WorkloadRule, replace bool) (Result, error) {
	if _, err := bus.ParseWorkloadName(name); err != nil {
		return Result{}, err
	}
	if err := rule.Validate(); err != nil {
		return Result{}, err
	}

	// Convert the claims to the sorted form in which they are stored, so that the rule can be compared with an existing
	// one.
	rule.Claims = rule.StoredClaims()

	return s.updateLogins(ctx, userKey, func(state access.State, user record.User) (loginChange, error) {
		if owner, isOwner := actingOwner(state, s.caller.Name); isOwner {
			if err := checkOwnerMayAddLogin(state, owner, user, rule.Account); err != nil {
				return loginChange{}, err
			}
		}

		old, exists := workloadNamed(user, name)
		isActive := exists && user.WorkloadEnd(old, state.Now) == "" // WorkloadEnd says why a login has stopped working
		description := fmt.Sprintf("workload login %s of %s", name, user.Handle)

		switch {
		// The login exists with this rule, so this is a repeated command. With replace, the first command may have
		// changed the rule and been interrupted, so look for the old rule's connections again.
		case isActive && old.Equal(rule):
			summary := "already_created: " + description + " already has these settings"
			return loginChange{user: user, alreadySummary: summary, disconnect: replace}, nil
		case isActive && !replace:
			return loginChange{}, bus.E(bus.Conflict, "%s exists already, with a different rule", description).
				WithHint("add --replace to change the rule; this closes the login's existing connections")
		}

		updated, err := withWorkloadLogin(state, s.caller.Name, user, name, rule)
		if isActive {
			return loginChange{user: updated, summary: "updated " + description, disconnect: true}, err
		}
		return loginChange{user: updated, summary: "created " + description}, err
	})
}

func workloadNamed(u record.User, name string) (bus.WorkloadLogin, bool) {
	i := slices.IndexFunc(u.WorkloadLogins(), func(w bus.WorkloadLogin) bool { return w.Name == name })
	if i < 0 {
		return bus.WorkloadLogin{}, false
	}
	return u.WorkloadLogins()[i], true
}

// withWorkloadLogin returns user with a new workload login, which replaces any login with that name. A workload login
// lets applications connect with tokens from a platform such as Kubernetes. It accepts a token that matches rule, has
// the login's Audience, and was issued after its NotBefore time. creator is who adds it.
func withWorkloadLogin(state access.State, creator string, user record.User, name string, rule bus.WorkloadRule) (record.User, error) {
	if err := checkNewWorkloadLogin(state, creator, user, rule); err != nil {
		return user, err
	}

	issuer, _ := state.Issuer(rule.Issuer)
	now := *timestampOf(state)
	login := bus.WorkloadLogin{
		ID: secrets.NewID(), Name: name, WorkloadRule: rule, Audience: issuer.Audience(user.Handle, name), CreatedAt: now, CreatedBy: creator,
		// By default, accept only tokens from now on, allowing for the issuer's clock. An older token could belong to a
		// revoked login that the record doesn't show, because the record comes from a backup or has dropped that login.
		NotBefore: now.Add(-record.IssuerClockTolerance),
	}

	// If a login with this name exists, keep its audience, because that is what the applications request, even if the
	// user has been renamed.
	//
	// To see whether it still works, first bring its Ended field up to date. markEndedWorkloads compares a user before
	// and after a change, and here there is no change.
	switch sameName, exists := workloadNamed(markEndedWorkloads(user, user, now), name); {
	case exists && sameName.Ended == "": // it works, so tokens that also match the new rule stay valid
		login.Audience, login.NotBefore = sameName.Audience, sameName.NotBefore
	case exists: // it has ended, so the tokens issued until then must stay invalid
		login.Audience = sameName.Audience
		login.NotBefore = rejectTokensUntil(sameName, login.NotBefore)
	}

	// The audience identifies the login, so no other user's working login may have it.
	if holder, other, isTaken := state.WorkloadByAudience(login.Audience); isTaken && holder.Key != user.Key &&
		holder.WorkloadEnd(other, now) == "" {
		holderName := string(holder.Handle)
		if _, isOwner := actingOwner(state, creator); isOwner {
			holderName = "another user"
		}
		return user, bus.E(bus.Conflict, "%s already uses the token audience %s: choose another name", holderName, login.Audience)
	}

	// At the limit, make room by forgetting a login that ended long ago. That is safe once the default NotBefore would
	// reject all its tokens anyway.
	logins := slices.DeleteFunc(slices.Clone(user.WorkloadLogins()), func(old bus.WorkloadLogin) bool { return old.Name == name })
	if len(logins) >= record.MaxWorkloadLogins {
		defaultNotBefore := now.Add(-record.IssuerClockTolerance)
		i := slices.IndexFunc(logins, func(old bus.WorkloadLogin) bool {
			// rejectTokensUntil returns the later of the login's end and its second argument, so equality means that
			// the end is no later.
			return old.Ended != "" && rejectTokensUntil(old, defaultNotBefore).Equal(defaultNotBefore)
		})
		if i < 0 {
			return user, bus.E(bus.Conflict, "%s has %d workload logins, the most a user may have", user.Handle, len(logins)).
				WithHint("unibusctl workload list --user %s", user.Handle)
		}
		logins = slices.Delete(logins, i, i+1)
	}

	logins = append(logins, login)
	slices.SortFunc(logins, func(a, b bus.WorkloadLogin) int { return cmp.Compare(a.Name, b.Name) })
	return user.WithWorkloadLogins(logins), nil
}

// rejectTokensUntil returns the latest issue time that a token from before the end of a workload login can have,
// allowing for an issuer whose clock is ahead. It returns atLeast if that is later, or if the login has not ended.
func rejectTokensUntil(login bus.WorkloadLogin, atLeast time.Time) time.Time {
	if login.EndedAt == nil || login.EndedAt.Add(record.IssuerClockTolerance).Before(atLeast) {
		return atLeast
	}
	return login.EndedAt.Add(record.IssuerClockTolerance)
}

// checkNewWorkloadLogin returns an error if creator can't give user a workload login with this rule. The user
// must be a machine user with a grant for the rule's account, and the rule's token issuer must be registered.
func checkNewWorkloadLogin(state access.State, creator string, user record.User, rule bus.WorkloadRule) error {
	if err := checkUserMutable(user); err != nil {
		return err
	}

	issuer, isRegistered := state.Issuer(rule.Issuer)
	_, hasGrant := user.GrantFor(rule.Account, state.Now)
	switch {
	case !user.Kind().IsMachine():
		return bus.E(bus.Conflict, "%s is a person, but workload logins are only for machine users", user.Handle).
			WithHint("if this user is an application, make it a machine user: unibusctl user set %s --machine", user.Handle)
	case !isRegistered:
		return issuerNotFoundError(rule.Issuer)
	case !hasGrant:
		return bus.E(bus.Conflict, "%s has no grant for account %s", user.Handle, rule.Account).
			WithHint("unibusctl account grant %s %s %s", rule.Account, user.Handle, suggestedGrantFlags(state, user, rule.Account))
	}

	if err := rule.CheckFor(issuer.URL); err != nil {
		return err
	}

	// The login doesn't expire, so the creator must be able to grant access for as long as the user has it.
	return access.MayDelegate(state, creator, accountDelegation(user, rule.Account, nil))
}

// RevokeWorkloadLogin revokes a workload login of the machine user k, and closes the connections that it has admitted.
func (s *Store) RevokeWorkloadLogin(ctx context.Context, k bus.UserKey, name string) (Result, error) {
	return s.updateLogins(ctx, k, func(state access.State, u record.User) (loginChange, error) {
		logins := slices.Clone(u.WorkloadLogins())
		i := slices.IndexFunc(logins, func(w bus.WorkloadLogin) bool { return w.Name == name })
		owner, isOwner := actingOwner(state, s.caller.Name)
		if isOwner && !access.IsKnownToOwner(state, owner.Key, u) {
			return loginChange{}, state.UserNotFoundError(k)
		}
		if i < 0 || (isOwner && !access.Owns(state, owner.Key, logins[i].Account)) {
			return loginChange{}, bus.E(bus.NotFound, "%s has no workload login %.32s", u.Handle, name).WithHint("unibusctl workload list")
		}

		if logins[i].Ended != bus.TokenRevoked {
			logins[i].Ended = bus.TokenRevoked
			logins[i].EndedAt = timestampOf(state)
		}
		summary := fmt.Sprintf("revoked workload login %s of %s", name, u.Handle)
		return loginChange{user: u.WithWorkloadLogins(logins), summary: summary, disconnect: true}, nil
	})
}

// markEndedWorkloads returns newUser, a user's updated record, with the workload logins that have stopped working
// marked as ended, so that no later change makes them work again. A workload login lets pods or jobs connect with their
// platform's token.
//
// A login counts as stopped if either record says so. It may have stopped under oldUser without being marked, because
// an expiry writes nothing.
func markEndedWorkloads(oldUser, newUser record.User, now time.Time) record.User {
	logins := slices.Clone(newUser.WorkloadLogins())
	for i, login := range logins {
		_, existed := oldUser.WorkloadLogin(login.ID)

		// WorkloadEnd returns why the login has stopped working, or "". Logins that this change adds, or that are
		// already marked, stay as they are.
		if endReason := cmp.Or(oldUser.WorkloadEnd(login, now), newUser.WorkloadEnd(login, now)); existed && login.Ended == "" && endReason != "" {
			logins[i].Ended = endReason
			logins[i].EndedAt = truncateTime(&now)
		}
	}
	return newUser.WithWorkloadLogins(logins)
}

// hasLostWorkloadLogin reports whether a workload login that works under the record oldUser doesn't work under newUser.
func hasLostWorkloadLogin(oldUser, newUser record.User, now time.Time) bool {
	return slices.ContainsFunc(oldUser.WorkloadLogins(), func(old bus.WorkloadLogin) bool {
		w, exists := newUser.WorkloadLogin(old.ID)
		return oldUser.WorkloadEnd(old, now) == "" && (!exists || newUser.WorkloadEnd(w, now) != "")
	})
}
