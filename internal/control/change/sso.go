package change

import (
	"cmp"
	"context"
	"fmt"
	"reflect"
	"slices"
	"sync"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

// This file writes the changes that single sign-on (OIDC) causes. Package access makes the decisions.
//
// The key of the SSO settings matches the same filter as the user keys. So every write of a user expects that the
// settings are unchanged, and a change of the settings waits for every in-flight decision. Once new settings are
// confirmed, no sign-in is accepted under the old ones.

// maxConcurrentReconciles is how many users are reconciled with new SSO settings at the same time.
const maxConcurrentReconciles = 8

// ssoWriter writes the changes that single sign-on causes. It acts as a service rather than as the user, so that access can be
// refreshed even when non-admin users have used up their share of the bucket.
type ssoWriter struct{ store *Store }

func newSSOWriter(s *Store) ssoWriter {
	// The check always passes, but having one makes every write require a valid lease.
	return ssoWriter{s.As(Caller{Name: bus.SSOActor, Check: func(access.State) error { return nil }})}
}

// SignIn handles a single sign-on. It registers the user whom the OIDC token identifies, or brings their access in line
// with the groups in the token. handle is the username for a new user, and may be empty. If replace is true, key
// replaces the key that the user has on another host, and that key is revoked.
//
// For an existing user, access is taken away before any is added:
//
//  1. Remove the rooms that their groups no longer grant.
//  2. Write the user record.
//  3. Remove rooms again, according to the record as it is stored.
//  4. Add the rooms that their groups grant.
//
// After an interruption, a call with the same token resumes.
func SignIn(ctx context.Context, s *Store, token access.Token, key bus.UserKey, handle bus.Handle, replace bool) (Result, error) {
	writer := newSSOWriter(s)
	s = writer.store
	if err := s.core.ensureCurrent(ctx); err != nil {
		return Result{}, err
	}

	// Admit decides the sign-in without writing anything. If it calls for a key replacement, make that and ask again.
	admission, err := access.Admit(s.core.State(), token, key, replace)
	if err != nil {
		return Result{}, err
	}
	replacedKey := admission.Replaces
	if replacedKey != (bus.UserKey{}) {
		if _, err := s.RotateUser(ctx, replacedKey, key); err != nil {
			return Result{}, err
		}
		admission, err = access.Admit(s.core.State(), token, key, false /* replace */)
		if err != nil {
			return Result{}, err
		}
	}

	if admission.New {
		return writer.registerUser(ctx, token, key, cmp.Or(handle, bus.HandleFrom(token.Name)))
	}

	// Remove rooms in advance only if the token has a groups claim. Whether its absence means "no groups" or a broken
	// provider depends on how many other users have just had the same. That count is reliable only in the write of the
	// user record, whose compare-and-set covers all user records.
	if token.Groups != nil {
		if err := writer.reconcileRooms(ctx, key, admission.User.Account, access.ReducingPass); err != nil {
			return Result{}, err
		}
	}

	stored, err := writer.storeSignIn(ctx, token, key)
	res := stored.result
	res.Ended = replacedKey // the key that this sign-in has revoked, if any
	if err != nil {
		return res, err
	}

	// The second removal covers a token without a groups claim, and a concurrent sign-in with an older token that has
	// just added a membership. The barrier waits until such writes are visible here.
	if stored.groupsChanged {
		if err := s.core.barrier(ctx); err != nil {
			return res, err
		}
	}
	if err := writer.removeUngrantedRooms(ctx, key); err != nil {
		return res, err
	}

	if stored.missingGroupErr != nil {
		return res, stored.missingGroupErr
	}
	return res, writer.addGrantedRooms(ctx, key)
}

// storedSignIn is the outcome of writing a sign-in to the user's record.
type storedSignIn struct {
	result          Result
	groupsChanged   bool
	missingGroupErr error // not nil if the user is in no group that gives access
}

// storeSignIn updates the record of the existing user key from token. It decides the sign-in once more, on the state on
// which the write is based.
func (w ssoWriter) storeSignIn(ctx context.Context, token access.Token, key bus.UserKey) (stored storedSignIn, err error) {
	stored.result, err = w.store.updateUser(ctx, key, "signed_in", func(state access.State, user *record.User) (bool, error) {
		decision, err := access.Admit(state, token, key, false /* replace */)
		if err != nil {
			return false, err
		}

		// If the key no longer counts as this user's, it has been revoked or replaced meanwhile. checkUserMutable says
		// which.
		if decision.New || decision.Replaces != (bus.UserKey{}) {
			if err := checkUserMutable(*user); err != nil {
				return false, err
			}
		}

		updated := syncGroupGrants(state, decision.User, bus.SSOActor)
		if user.Account == nil || !slices.Equal(user.Account.Groups, updated.Account.Groups) {
			stored.groupsChanged = true
		}
		stored.missingGroupErr = decision.Lacks

		changed := !reflect.DeepEqual(*user, updated)
		*user = updated
		return changed, nil
	})
	return stored, err
}

// removeUngrantedRooms takes from user k the permissions in rooms that their stored groups no longer grant.
func (w ssoWriter) removeUngrantedRooms(ctx context.Context, k bus.UserKey) error {
	return w.reconcileRooms(ctx, k, nil /* stored identity */, access.ReducingPass)
}

// addGrantedRooms makes the changes of user k's memberships that their stored groups call for, and that remove nothing.
func (w ssoWriter) addGrantedRooms(ctx context.Context, k bus.UserKey) error {
	return w.reconcileRooms(ctx, k, nil /* stored identity */, access.GrantingPass)
}

// registerUser registers the key of a user who signs in for the first time, under the username handle, and adds them to
// the rooms that their groups grant.
func (w ssoWriter) registerUser(ctx context.Context, token access.Token, key bus.UserKey, handle bus.Handle) (Result, error) {
	if handle == "" {
		return Result{}, bus.E(bus.Invalid,
			"your single sign-on account has no name that is a valid unibus username, so you need to choose one").
			WithHint("unibusctl join ... --handle NAME")
	}

	// This writer is a service, which may choose usernames that a user may not. So apply the stricter rules for users
	// here.
	a := w.store.newAttempt()
	handleErr := a.checkNewUserHandle(ctx, handle, key)
	a.End()
	if bus.CodeOf(handleErr) == bus.Conflict {
		takenErr := bus.E(bus.Conflict, "handle %s is taken", handle).
			WithHint("unibusctl join ... --handle %s-b", handle[:min(len(handle), 30)])
		takenErr.Err = handleErr
		return Result{}, takenErr
	}
	if handleErr != nil {
		return Result{}, handleErr
	}

	res, err := w.store.register(ctx, func(a *Attempt) (record.User, error) {
		admission, err := access.Admit(a.State(), token, key, false /* replace */)
		user := a.newUser(key, handle, bus.Member)
		user.Account = admission.User.Account // the user's identity at the single sign-on provider
		user.ExpiresAt = admission.User.ExpiresAt
		return syncGroupGrants(a.State(), user, bus.SSOActor), err
	}, key, handle, false /* invited */)
	if err != nil {
		return res, err
	}

	res.What = fmt.Sprintf("registered %s as %s, %s", key, handle, bus.Member)
	return res, w.addGrantedRooms(ctx, key)
}

// reconcileRooms brings user k's memberships in line with their single sign-on groups. It makes only the changes of
// the given pass. pending is the SSO identity that is about to be stored for the user, or nil to use the stored one.
func (w ssoWriter) reconcileRooms(ctx context.Context, k bus.UserKey, pending *bus.Account, pass access.GroupPass) error {
	state := w.store.core.State()
	changes := access.GroupMembershipChanges(state, userWithIdentity(state, k, pending), pass)

	// Handle the rooms concurrently, because each removal closes connections, which is slow.
	errs := make([]error, len(changes))
	var wg sync.WaitGroup
	for i, m := range changes {
		wg.Go(func() { errs[i] = w.reconcileRoom(ctx, k, pending, m.Room, pass) })
	}
	wg.Wait()
	return cmp.Or(errs...)
}

// userWithIdentity returns user k's record, with its single sign-on identity replaced by pending unless that is nil.
func userWithIdentity(state access.State, k bus.UserKey, pending *bus.Account) record.User {
	u, _, _ := state.User(k)
	if pending != nil {
		u.Account = pending
	}
	return u
}

// reconcileRoom brings user k's membership of room id in line with their single sign-on groups. In the reducing pass, it
// makes only a change that removes a permission, and closes the connections that still have it. Otherwise it makes only
// other changes. pending is the user's identity and groups as they are about to be stored, or nil to use the stored
// ones.
func (w ssoWriter) reconcileRoom(ctx context.Context, k bus.UserKey, pending *bus.Account, id bus.RoomID, pass access.GroupPass) error {
	_, err := w.store.withRetry(ctx, access.MemberKey(id, k), func(a *Attempt) (Result, error) {
		_, cond := a.beginMembershipWrite(ctx, id, k)

		// Hold makes any concurrent change to this user, such as a sign-in that removes the group, wait for this
		// decision. Only a state that is read after it is protected, which is why the one from above is discarded.
		releaseHold := a.view.Hold(k)
		defer releaseHold() // for the early returns; putMembership calls it right after its write
		state := a.State()
		user := userWithIdentity(state, k, pending)

		// The decision also depends on the single sign-on settings. The Attempt calls caller.Check just before it
		// writes, so use that to abort if they have changed.
		_, ssoRevision := access.SSO(state)
		a.caller.Check = func(state access.State) error {
			if _, revision := access.SSO(state); revision != ssoRevision {
				return bus.E(bus.Conflict, "the identity provider was changed at the same moment")
			}
			return nil
		}

		// Work the change out again on each attempt, so that nothing is written that a newer token or provider has
		// withdrawn.
		changes := access.GroupMembershipChanges(state, user, pass)
		i := slices.IndexFunc(changes, func(m record.Membership) bool { return m.Room == id })
		if i < 0 {
			return Result{}, nil
		}

		// A membership that would be new must fit within the user's limits. If it doesn't, log and skip it.
		if m, _, _ := state.Membership(id, k); m.Status != bus.Present {
			if err := cmp.Or(checkRoomLimit(state, k), checkPatternLimit(state, changes[i])); err != nil {
				a.log.Warn("the groups of the account grant too many rooms", "user", user.Handle, "room", id, "err", err)
				return Result{}, nil
			}
		}

		res, err := a.putMembership(ctx, changes[i], cond, releaseHold)
		if pass == access.GrantingPass {
			return res, err
		}
		return a.closeStaleConnections(ctx, res, err, k)
	})
	return err
}

// SetSSO changes the single sign-on settings, and returns once they are applied to every user with an SSO identity.
// After an interruption, the same call resumes.
func SetSSO(ctx context.Context, s *Store, requested bus.SSOSettings) (Result, error) {
	res, err := writeSSO(ctx, s, requested)
	if err != nil {
		return res, err
	}

	// Apply the settings to all users. Catch up first, because a sign-in under the old settings may have just been
	// written.
	if err := s.core.barrier(ctx); err != nil {
		return res, wrapPartialSSOError(err)
	}
	return res, wrapPartialSSOError(newSSOWriter(s).reconcileUsers(ctx))
}

// writeSSO checks and stores new single sign-on settings, without applying them to any user.
func writeSSO(ctx context.Context, s *Store, requested bus.SSOSettings) (Result, error) {
	if err := requested.Validate(); err != nil {
		return Result{}, err
	}
	if requested.Groups == nil {
		requested.Groups = []bus.SSOGroup{}
	}

	return s.withRetry(ctx, access.SSOKey, func(a *Attempt) (Result, error) {
		state, cond := a.beginUserWrite(ctx)
		if !state.HasUsers() { // Bootstrap requires that no record exists yet
			return Result{}, bus.E(bus.Conflict, "this cluster has no admin yet").
				WithHint("unibusctl --direct bootstrap --handle NAME --sign-pub KEY")
		}

		// Groups may grant only rooms that are active and not encrypted.
		for _, g := range requested.Groups {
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
		settings := withOmittedSettings(requested, current.SSOSettings)
		if err := settings.Validate(); err != nil { // validate again, now with the omitted settings filled in
			return Result{}, err
		}
		for i, g := range settings.Groups {
			if err := checkGrantableAccounts(g.Accounts); err != nil {
				return Result{}, err
			}
			accounts, err := namedGroupAccounts(g, current.SSOSettings)
			if err != nil {
				return Result{}, err
			}
			settings.Groups[i].Accounts = accounts
		}
		if err := access.MayChangeProvider(state, settings); err != nil {
			return Result{}, err
		}

		// Unchanged settings are written too, which confirms them again.
		record := bus.SSO{V: bus.SSOVersion, SSOSettings: settings, ChangedAt: a.timestamp(), ChangedBy: a.caller.Name}
		isUnchanged := reflect.DeepEqual(current.SSOSettings, settings)

		// The provider grants access that does not expire, so the caller must be able to grant permanent access.
		if !isUnchanged && settings.Issuer != "" {
			if err := access.MayDelegate(state, a.caller.Name, access.Delegation{}); err != nil {
				return Result{}, err
			}
		}

		// Keep the existing record, if there is one, with its time and author.
		if isUnchanged && current.V != 0 {
			record = current
		}

		res, err := a.writeAndConfirm(ctx, access.SSOKey, record, cond)
		res.Already = isUnchanged
		res.What = "updated single sign-on"
		if isUnchanged {
			res.What = "already_so: single sign-on already has these settings"
		}
		return res, retryOnConflict(err)
	})
}

// withOmittedSettings returns the new single sign-on settings, completed from the stored ones. A client may not know
// the optional settings, and must not erase them. So if the provider is unchanged, each one that the new settings omit
// is copied from stored.
func withOmittedSettings(settings, stored bus.SSOSettings) bus.SSOSettings {
	sameProvider := settings.Issuer == stored.Issuer && settings.Client == stored.Client
	if settings.Previous == nil && sameProvider {
		settings.Previous = stored.Previous
	}
	if settings.Userinfo == nil && sameProvider {
		settings.Userinfo = stored.Userinfo
	}

	// In a group, nil accounts and an empty role mean "omitted". An empty list and the member role clear the setting.
	settings.Groups = slices.Clone(settings.Groups)
	for i, g := range settings.Groups {
		storedIdx := slices.IndexFunc(stored.Groups, func(old bus.SSOGroup) bool { return old.Group == g.Group })
		switch {
		case g.Accounts == nil && sameProvider && storedIdx >= 0:
			settings.Groups[i].Accounts = stored.Groups[storedIdx].Accounts
		case len(g.Accounts) == 0:
			settings.Groups[i].Accounts = nil
		}
		switch {
		case g.Role == "" && sameProvider && storedIdx >= 0:
			settings.Groups[i].Role = stored.Groups[storedIdx].Role
		case g.Role == bus.Member:
			settings.Groups[i].Role = ""
		}
	}

	// Store settings that have no effect as nil.
	if len(settings.Previous) == 0 || settings.Issuer == "" {
		settings.Previous = nil
	}
	if !settings.UsesUserinfo() || settings.Issuer == "" {
		settings.Userinfo = nil
	}
	return settings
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

// reconcileUsers applies the single sign-on settings to every user with an SSO identity, several users at a time. It
// continues after an error, and returns the first one.
func (w ssoWriter) reconcileUsers(ctx context.Context) error {
	users := make(chan record.User)
	var mu sync.Mutex
	var firstErr error
	var wg sync.WaitGroup
	for range maxConcurrentReconciles {
		wg.Go(func() {
			for u := range users {
				if err := w.reconcileUser(ctx, u); err != nil {
					mu.Lock()
					firstErr = cmp.Or(firstErr, err)
					mu.Unlock()
				}
			}
		})
	}

	for _, u := range w.store.core.State().Users() {
		if followsSSOSettings(u.User) {
			users <- u.User
		}
	}
	close(users)
	wg.Wait()
	return firstErr
}

// followsSSOSettings reports whether u has an SSO identity, and isn't a key that has been replaced.
func followsSSOSettings(u record.User) bool { return u.Kind().UsesSSO() && u.RotatedTo == nil }

// reconcileUser applies the current single sign-on settings to one user. It removes the rooms that their groups no
// longer grant, updates their expiry and application account grants, and then adds new rooms.
func (w ssoWriter) reconcileUser(ctx context.Context, u record.User) error {
	// A revoked user loses rooms and grants too, because an admin can give them a new key.
	if err := w.removeUngrantedRooms(ctx, u.Key); err != nil {
		return err
	}

	applySettings := func(state access.State, u record.User) (_ record.User, changed bool) {
		if !u.Kind().UsesSSO() { // an admin has just unlinked the user from single sign-on
			return u, false
		}
		next := syncGroupGrants(state, access.WithSSOExpiry(state, u), bus.SSOActor)
		return next, !sameTime(next.ExpiresAt, u.ExpiresAt) || !reflect.DeepEqual(next.Grants, u.Grants)
	}

	// Write the user's record only if it changes.
	if _, changed := applySettings(w.store.core.State(), u); changed {
		_, err := w.store.updateUser(ctx, u.Key, "settled", func(state access.State, u *record.User) (changed bool, _ error) { // "settled" only labels the result
			*u, changed = applySettings(state, *u)
			return changed, nil
		})
		if err != nil {
			return err
		}
	}

	if u.Status == bus.Revoked {
		return nil
	}
	return w.addGrantedRooms(ctx, u.Key)
}
