package change

import (
	"cmp"
	"context"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
)

// This file writes the changes that single sign-on (OIDC) causes. Package access makes the decisions.
//
// The key of the SSO settings matches the same filter as the user keys. So every write of a user expects that the
// settings are unchanged, and a change of the settings waits for every in-flight decision. Once new settings are
// confirmed, no sign-in is accepted under the old ones.

const (
	// maxConcurrentReconciles is how many users are reconciled with new SSO settings at the same time.
	maxConcurrentReconciles = 8
	// ssoLevel is the first storage level that supports single sign-on.
	ssoLevel = stream.Level7
)

// ssoWriter writes the changes that single sign-on causes. It acts as a service rather than as the user, so that access can be
// refreshed even when non-admin users have used up their share of the bucket.
type ssoWriter struct{ store *Store }

func newSSOWriter(s *Store) ssoWriter {
	// a non-nil Check requires a valid lease
	return ssoWriter{s.As(Caller{Name: bus.SSOActor, Check: func(access.State) error { return nil }})}
}

// SignIn registers the user whom the OIDC token t identifies, or refreshes their access. handle may be empty. If replace is
// true, k replaces the key that the user has on another machine, and that key is revoked.
//
// SignIn first removes the rights that the user's groups no longer grant, then writes the user record, and then adds new
// rights. After an interruption, a call with the same token resumes.
func SignIn(ctx context.Context, s *Store, t access.Token, k bus.UserKey, handle bus.Handle, replace bool) (Result, error) {
	w := newSSOWriter(s)
	s = w.store
	if err := s.core.ensureCurrent(ctx); err != nil {
		return Result{}, err
	}
	admission, err := access.Admit(s.core.State(), t, k, replace)
	replacedKey := admission.Replaces
	if err == nil && admission.Replaces != (bus.UserKey{}) {
		if _, err := s.RotateUser(ctx, admission.Replaces, k); err != nil {
			return Result{}, err
		}
		admission, err = access.Admit(s.core.State(), t, k, false)
	}
	if err != nil {
		return Result{}, err
	}
	if admission.New {
		return w.registerUser(ctx, t, k, cmp.Or(handle, bus.HandleFrom(t.Name)))
	}
	// Whether a token without a groups claim removes memberships depends on the other users. Only the write of the user
	// record serializes that decision, so for such a token the user record is written first.
	if t.Groups != nil {
		if err := w.reconcileRooms(ctx, k, admission.User.Account, true); err != nil {
			return Result{}, err
		}
	}
	var missingGroupErr error
	groupsChanged := false
	res, err := s.updateUser(ctx, k, "signed_in", func(state access.State, u *bus.User) (bool, error) {
		latest, err := access.Admit(state, t, k, false)
		if err == nil && (latest.New || latest.Replaces != (bus.UserKey{})) {
			err = checkUserMutable(*u)
		}
		if err != nil {
			return false, err
		}
		latest.User = syncGroupGrants(state, latest.User, bus.SSOActor)
		changed := !reflect.DeepEqual(*u, latest.User)
		groupsChanged = groupsChanged || u.Account == nil || !slices.Equal(u.Account.Groups, latest.User.Account.Groups)
		*u = latest.User
		missingGroupErr = latest.Lacks
		return changed, nil
	})
	if err == nil && groupsChanged { // an older token may have just added a membership
		err = s.core.barrier(ctx)
	}
	if err == nil {
		err = w.reconcileRooms(ctx, k, nil, true)
	}
	res.Ended = replacedKey
	if err = cmp.Or(err, missingGroupErr); err != nil {
		return res, err
	}
	return res, w.reconcileRooms(ctx, k, nil, false)
}

// registerUser registers the key of a user who signs in for the first time.
func (w ssoWriter) registerUser(ctx context.Context, t access.Token, k bus.UserKey, handle bus.Handle) (Result, error) {
	if handle == "" {
		return Result{}, bus.E(bus.Invalid,
			"your single sign-on account has no name that is a valid unibus username, so you need to choose one").
			WithHint("unibusctl join ... --handle NAME")
	}
	a := w.store.newAttempt()
	handleErr := cmp.Or(bus.CheckReservedHandle(handle, false), a.checkChosenHandle(ctx, handle, k)) // the handle rules for users, not for services
	a.End()
	if bus.CodeOf(handleErr) == bus.Conflict {
		e := bus.E(bus.Conflict, "handle %s is taken", handle).
			WithHint("unibusctl join ... --handle %s-b", handle[:min(len(handle), 30)])
		e.Err = handleErr
		return Result{}, e
	}
	if handleErr != nil {
		return Result{}, handleErr
	}
	res, err := w.store.register(ctx, func(a *Attempt) (bus.User, error) {
		admission, err := access.Admit(a.State(), t, k, false)
		u := a.newUser(k, handle, bus.Member)
		u.Account = admission.User.Account
		u.ExpiresAt = admission.User.ExpiresAt
		return syncGroupGrants(a.State(), u, bus.SSOActor), err
	}, k, handle, false)
	if err != nil {
		return res, err
	}
	res.What = fmt.Sprintf("registered %s as %s, %s", k, handle, bus.Member)
	return res, w.reconcileRooms(ctx, k, nil, false)
}

// reconcileRooms brings user k's memberships in line with their SSO groups. If reduce is true, it makes only the changes that
// remove a right; otherwise it makes all the others. pending is the account that is about to be stored, or nil to use the
// stored one. Rooms are handled concurrently, because each removal closes connections, which is slow.
func (w ssoWriter) reconcileRooms(ctx context.Context, k bus.UserKey, pending *bus.Account, reduce bool) error {
	state := w.store.core.State()
	rooms := access.GroupMembershipChanges(state, withAccount(state, k, pending), reduce)
	failed := make([]error, len(rooms))
	var wg sync.WaitGroup
	for i, m := range rooms {
		wg.Go(func() { failed[i] = w.reconcileRoom(ctx, k, pending, m.Room, reduce) })
	}
	wg.Wait()
	return cmp.Or(failed...)
}

func withAccount(state access.State, k bus.UserKey, pending *bus.Account) bus.User {
	u, _, _ := state.User(k)
	if pending != nil {
		u.Account = pending
	}
	return u
}

// reconcileRoom makes the one change that user k's SSO groups call for in room id; pending and reduce are as for reconcileRooms. Each
// attempt works the change out again from the current state, so that it never writes what a newer token or provider has withdrawn. A
// new membership beyond the user's limits is logged and skipped. With reduce, it also closes the connections that have the old rights.
func (w ssoWriter) reconcileRoom(ctx context.Context, k bus.UserKey, pending *bus.Account, id bus.RoomID, reduce bool) error {
	_, err := w.store.withRetry(ctx, access.MemberKey(id, k), func(a *Attempt) (Result, error) {
		_, cond := a.beginMembershipWrite(ctx, id, k)
		release := a.view.Hold(k) // a newer token that removes the group waits for this decision
		defer release()
		state := a.State()
		u := withAccount(state, k, pending)
		_, ssoRevision := access.SSO(state)
		a.caller.Check = func(state access.State) error {
			if _, revision := access.SSO(state); revision != ssoRevision {
				return bus.E(bus.Conflict, "the identity provider was changed at the same moment")
			}
			return nil
		}
		due := access.GroupMembershipChanges(state, u, reduce)
		i := slices.IndexFunc(due, func(m bus.Membership) bool { return m.Room == id })
		if i < 0 {
			return Result{}, nil
		}
		if m, _, _ := state.Membership(id, k); m.Status != bus.Present {
			if err := cmp.Or(checkRoomLimit(state, k), checkPatternLimit(state, due[i])); err != nil {
				a.log.Warn("the groups of the account grant too many rooms", "user", u.Handle, "room", id, "err", err)
				return Result{}, nil
			}
		}
		res, err := a.putMembership(ctx, due[i], cond, release)
		if !reduce {
			return res, err
		}
		return a.closeStaleConnections(ctx, res, err, k)
	})
	return err
}

// SetSSO changes the single sign-on settings, and returns once they are applied to every user with an SSO account.
// After an interruption, the same call resumes.
func SetSSO(ctx context.Context, s *Store, to bus.SSOSettings) (Result, error) {
	if err := to.Validate(); err != nil {
		return Result{}, err
	}
	if to.Groups == nil {
		to.Groups = []bus.SSOGroup{}
	}
	res, err := s.withRetry(ctx, access.SSOKey, func(a *Attempt) (Result, error) {
		state, cond := a.beginUserWrite(ctx)
		if state.Level < ssoLevel {
			return Result{}, bus.E(bus.Conflict,
				"a service of an earlier release may run, and would not know company accounts").WithHint("unibusctl cluster rollout finish")
		}
		if len(state.Users()) == 0 { // Bootstrap requires that no record exists yet
			return Result{}, bus.E(bus.Conflict, "this cluster has no admin yet").
				WithHint("unibusctl --direct bootstrap --handle NAME --sign-pub KEY")
		}
		for _, g := range to.Groups {
			for _, r := range g.Rooms {
				if room, _, _ := state.Room(r.Room); room.Encrypted {
					return Result{}, bus.E(bus.Conflict,
						"room %s is encrypted, so a single sign-on group can't give access to it: only its owners can add members", r.Room)
				}
				if err := requireActiveRoom(state, r.Room); err != nil {
					return Result{}, err
				}
			}
		}
		current, _ := access.SSO(state)
		to := withOmittedSettings(to, current.SSOSettings)
		if err := to.Validate(); err != nil { // validate again, now with the omitted settings filled in
			return Result{}, err
		}
		if err := checkSSOLevel(state, to, current.SSOSettings); err != nil {
			return Result{}, err
		}
		if err := access.MayChangeProvider(state, to); err != nil {
			return Result{}, err
		}
		record := bus.SSO{V: bus.SSOVersion, SSOSettings: to, ChangedAt: a.timestamp(), ChangedBy: a.caller.Name}
		already := reflect.DeepEqual(current.SSOSettings, to)
		if !already && to.Issuer != "" { // the provider grants access that does not expire
			if err := access.MayDelegate(state, a.caller.Name, access.Delegation{}); err != nil {
				return Result{}, err
			}
		}
		if already && current.V != 0 {
			record = current
		}
		res, err := a.writeAndConfirm(ctx, access.SSOKey, record, cond)
		res.Already = already
		res.What = "changed the provider of accounts"
		if already {
			res.What = "already_so: the provider of accounts"
		}
		return res, retryOnConflict(err)
	})
	if err != nil {
		return res, err
	}
	if err := s.core.barrier(ctx); err != nil { // a sign-in under the old settings may have just been written
		return res, wrapPartialSSOError(err)
	}
	return res, wrapPartialSSOError(newSSOWriter(s).reconcileUsers(ctx))
}

// withOmittedSettings returns the new settings to, completed from the stored settings was. If the provider is
// unchanged, it copies each setting of levels 8 and 9 that the new settings omit. A client that does not know
// these settings therefore cannot erase them.
func withOmittedSettings(to, was bus.SSOSettings) bus.SSOSettings {
	sameProvider := to.Issuer == was.Issuer && to.Client == was.Client
	if to.Previous == nil && sameProvider {
		to.Previous = was.Previous
	}
	if to.Userinfo == nil && sameProvider {
		to.Userinfo = was.Userinfo
	}
	to.Groups = slices.Clone(to.Groups)
	for i, g := range to.Groups {
		stored := slices.IndexFunc(was.Groups, func(old bus.SSOGroup) bool { return old.Group == g.Group })
		switch {
		case g.Accounts == nil && sameProvider && stored >= 0:
			to.Groups[i].Accounts = was.Groups[stored].Accounts
		case len(g.Accounts) == 0:
			to.Groups[i].Accounts = nil
		}
		switch {
		case g.Role == "" && sameProvider && stored >= 0:
			to.Groups[i].Role = was.Groups[stored].Role
		case g.Role == bus.Member:
			to.Groups[i].Role = ""
		}
	}
	if len(to.Previous) == 0 || to.Issuer == "" {
		to.Previous = nil
	}
	if !to.UsesUserinfo() || to.Issuer == "" {
		to.Userinfo = nil
	}
	return to
}

// checkSSOLevel returns an error if an older service may run, and would misread the new settings to.
func checkSSOLevel(state access.State, to, was bus.SSOSettings) error {
	var accounts []bus.AccountAccess
	for _, g := range to.Groups {
		accounts = append(accounts, g.Accounts...)
	}
	switch {
	case len(accounts) > 0:
		return checkGrantableAccounts(state, accounts)
	case slices.ContainsFunc(to.Groups, func(g bus.SSOGroup) bool { return g.Role != "" }):
		return checkRoleLevel(state, bus.Auditor)
	case to.Previous != nil:
		return requireLevel(state, stream.Level8, "a list of previous providers needs")
	case to.UsesUserinfo():
		return requireLevel(state, stream.Level8, "reading groups from userinfo needs")
	case to.Claim != was.Claim && strings.Contains(to.Claim, ".") && !strings.Contains(to.Claim, "://"): // a URL is one name
		return requireLevel(state, stream.Level8, "a nested claim needs")
	}
	return nil
}

// wrapPartialSSOError wraps an error that occurred after new SSO settings were stored, but before they were applied to
// all users.
func wrapPartialSSOError(err error) error {
	if err == nil {
		return nil
	}
	return bus.E(bus.Unavailable, "the identity provider is changed, but not every user's access is updated yet: %w", err).
		WithHint("repeat the command")
}

// reconcileUsers applies the SSO settings to every user with an SSO account.
func (w ssoWriter) reconcileUsers(ctx context.Context) error {
	users := make(chan bus.User)
	var mu sync.Mutex
	var failed error
	var wg sync.WaitGroup
	for range maxConcurrentReconciles {
		wg.Go(func() {
			for u := range users {
				if err := w.reconcileUser(ctx, u); err != nil {
					mu.Lock()
					failed = cmp.Or(failed, err)
					mu.Unlock()
				}
			}
		})
	}
	for _, u := range w.store.core.State().Users() {
		if u.Kind().UsesSSO() && u.RotatedTo == nil {
			users <- u.User
		}
	}
	close(users)
	wg.Wait()
	return failed
}

func (w ssoWriter) reconcileUser(ctx context.Context, u bus.User) error {
	// A revoked user loses rooms and grants too, because an admin can give them a new key.
	if err := w.reconcileRooms(ctx, u.Key, nil, true); err != nil {
		return err
	}
	settle := func(state access.State, u bus.User) (_ bus.User, changed bool) {
		if !u.Kind().UsesSSO() { // an admin has just unlinked them
			return u, false
		}
		next := syncGroupGrants(state, access.WithSSOExpiry(state, u), bus.SSOActor)
		return next, !sameTime(next.ExpiresAt, u.ExpiresAt) || !reflect.DeepEqual(next.Grants, u.Grants)
	}
	if _, changed := settle(w.store.core.State(), u); changed {
		_, err := w.store.updateUser(ctx, u.Key, "settled", func(state access.State, u *bus.User) (changed bool, _ error) {
			*u, changed = settle(state, *u)
			return changed, nil
		})
		if err != nil {
			return err
		}
	}
	if u.Status == bus.Revoked {
		return nil
	}
	return w.reconcileRooms(ctx, u.Key, nil, false)
}
