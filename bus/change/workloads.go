package change

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/internal/secrets"
	"unibus.internal/bus/stream"
)

// SetWorkloadLogin gives machine k a workload login. If the login exists with another rule, the rule is changed only if replace
// is true, and the connections that the old rule has admitted are closed.
func (s *Store) SetWorkloadLogin(ctx context.Context, k bus.UserKey, name string, r bus.WorkloadRule, replace bool) (Result, error) {
	_, err := bus.ParseWorkloadName(name)
	if err = cmp.Or(err, r.Validate()); err != nil {
		return Result{}, err
	}
	r.Claims = r.StoredClaims()
	return s.updateLogins(ctx, k, func(state access.State, u bus.User) (loginChange, error) {
		old, exists := workloadNamed(u, name)
		isLive := exists && u.WorkloadEnd(old, state.Now) == ""
		subject := fmt.Sprintf("workload login %s of %s", name, u.Handle)
		switch {
		case isLive && old.Equal(r):
			return loginChange{u, "created " + subject, replace}, nil
		case isLive && !replace:
			return loginChange{}, bus.E(bus.Conflict, "%s exists already, with a different rule", subject).
				WithHint("add --replace to change the rule; this closes the login's existing connections")
		}
		next, err := withWorkloadLogin(state, s.caller.Name, u, name, r)
		if isLive {
			return loginChange{next, "changed " + subject, true}, err
		}
		return loginChange{next, "created " + subject, false}, err
	})
}

func workloadNamed(u bus.User, name string) (bus.WorkloadLogin, bool) {
	i := slices.IndexFunc(u.WorkloadLogins(), func(w bus.WorkloadLogin) bool { return w.Name == name })
	if i < 0 {
		return bus.WorkloadLogin{}, false
	}
	return u.WorkloadLogins()[i], true
}

// withWorkloadLogin returns u with a new workload login, which replaces any login with that name. by is the admin who gives it.
func withWorkloadLogin(state access.State, by string, u bus.User, name string, r bus.WorkloadRule) (bus.User, error) {
	if err := checkNewWorkloadLogin(state, by, u, r); err != nil {
		return u, err
	}
	issuer, _ := state.Issuer(r.Issuer)
	now := *timestampOf(state)
	w := bus.WorkloadLogin{
		ID: secrets.NewID(), Name: name, WorkloadRule: r, Audience: issuer.Audience(u.Handle, name), CreatedAt: now, CreatedBy: by,
		// Older tokens are refused even if the record shows no earlier revoke: it may come from a backup, or may have
		// dropped the revoked login to make room for a newer one.
		NotBefore: now.Add(-bus.IssuerClockTolerance),
	}
	switch old, exists := workloadNamed(withEndedWorkloads(u, u, now), name); {
	case exists && old.Ended == "": // programs that also match the new rule may keep using their token
		w.Audience, w.NotBefore = old.Audience, old.NotBefore
	case exists:
		w.Audience = old.Audience // the pods request this audience, even if their machine has been renamed
		w.NotBefore = latestIssueTime(old, w.NotBefore)
	}
	if holder, other, isTaken := state.WorkloadByAudience(w.Audience); isTaken && holder.Key != u.Key && holder.WorkloadEnd(other, now) == "" {
		return u, bus.E(bus.Conflict, "%s already uses the token audience %s: choose another name", holder.Handle, w.Audience)
	}
	logins := slices.DeleteFunc(slices.Clone(u.WorkloadLogins()), func(old bus.WorkloadLogin) bool { return old.Name == name })
	if len(logins) >= bus.MaxWorkloadLogins {
		fresh := now.Add(-bus.IssuerClockTolerance)
		i := slices.IndexFunc(logins, func(old bus.WorkloadLogin) bool { return old.Ended != "" && latestIssueTime(old, fresh).Equal(fresh) })
		if i < 0 {
			return u, bus.E(bus.Conflict, "%s has %d workload logins, the most a user may have", u.Handle, len(logins)).
				WithHint("unibusctl workload list --user %s", u.Handle)
		}
		logins = slices.Delete(logins, i, i+1)
	}
	logins = append(logins, w)
	slices.SortFunc(logins, func(a, b bus.WorkloadLogin) int { return cmp.Compare(a.Name, b.Name) })
	return u.WithWorkloadLogins(logins), nil
}

// latestIssueTime returns the latest time of issue that a token from before the end of w can have, if its issuer's
// clock is ahead. It returns atLeast if that is later, or if w has not ended.
func latestIssueTime(w bus.WorkloadLogin, atLeast time.Time) time.Time {
	if w.EndedAt == nil || w.EndedAt.Add(bus.IssuerClockTolerance).Before(atLeast) {
		return atLeast
	}
	return w.EndedAt.Add(bus.IssuerClockTolerance)
}

func checkNewWorkloadLogin(state access.State, by string, u bus.User, r bus.WorkloadRule) error {
	if err := cmp.Or(requireLevel(state, stream.Level10, "workload logins need"), checkUserMutable(u)); err != nil {
		return err
	}
	issuer, isRegistered := state.Issuer(r.Issuer)
	_, hasGrant := u.GrantFor(r.Account, state.Now)
	switch {
	case !u.Kind().IsMachine():
		return bus.E(bus.Conflict, "%s is a person, but workload logins are only for machine users", u.Handle).
			WithHint("if this user is an application, make it a machine user: unibusctl user set %s --machine", u.Handle)
	case !isRegistered:
		return issuerNotFoundError(r.Issuer)
	case !hasGrant:
		return bus.E(bus.Conflict, "%s has no grant for account %s", u.Handle, r.Account).
			WithHint("unibusctl account grant %s %s", r.Account, u.Handle)
	}
	return cmp.Or(r.CheckFor(issuer.URL), access.MayDelegate(state, by, access.Delegation{To: u}))
}

// RevokeWorkloadLogin ends a workload login of machine k, and closes the connections that it has admitted.
func (s *Store) RevokeWorkloadLogin(ctx context.Context, k bus.UserKey, name string) (Result, error) {
	return s.updateLogins(ctx, k, func(state access.State, u bus.User) (loginChange, error) {
		logins := slices.Clone(u.WorkloadLogins())
		i := slices.IndexFunc(logins, func(w bus.WorkloadLogin) bool { return w.Name == name })
		if i < 0 {
			return loginChange{}, bus.E(bus.NotFound, "%s has no workload login %.32s", u.Handle, name).WithHint("unibusctl workload list")
		}
		if logins[i].Ended != bus.TokenRevoked {
			logins[i].Ended = bus.TokenRevoked
			logins[i].EndedAt = timestampOf(state)
		}
		return loginChange{u.WithWorkloadLogins(logins), fmt.Sprintf("revoked workload login %s of %s", name, u.Handle), true}, nil
	})
}

// withEndedWorkloads is like markEndedLogins, for workload logins.
func withEndedWorkloads(was, u bus.User, now time.Time) bus.User {
	logins := slices.Clone(u.WorkloadLogins())
	for i, w := range logins {
		_, existed := was.WorkloadLogin(w.ID)
		if end := cmp.Or(was.WorkloadEnd(w, now), u.WorkloadEnd(w, now)); existed && w.Ended == "" && end != "" {
			logins[i].Ended = end
			logins[i].EndedAt = truncateTime(&now)
		}
	}
	return u.WithWorkloadLogins(logins)
}

// hasLostWorkloadLogin reports whether a workload login has ended between the records was and u.
func hasLostWorkloadLogin(was, u bus.User, now time.Time) bool {
	return slices.ContainsFunc(was.WorkloadLogins(), func(old bus.WorkloadLogin) bool {
		w, exists := u.WorkloadLogin(old.ID)
		return was.WorkloadEnd(old, now) == "" && (!exists || u.WorkloadEnd(w, now) != "")
	})
}
