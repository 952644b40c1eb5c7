package change

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
)

// Bootstrap creates the first admin. It succeeds once in the life of a cluster,
// because its write requires that no user record has ever existed.
func (s *Store) Bootstrap(ctx context.Context, key bus.UserKey, handle bus.Handle) (Result, error) {
	return s.retried(ctx, key.Hex(), func(a *Attempt) (Result, error) {
		if a.State().NewestUser() != 0 {
			return Result{}, alreadyBootstrapped()
		}
		name, err := a.reserve(ctx, handle, key, false)
		if err != nil {
			return Result{}, raced(err) // there is no user yet, so the other writer is a Bootstrap too
		}
		res, err := a.change(ctx, key.Hex(), a.newUser(key, handle, bus.Admin), expectation{filter: anyUser})
		if bus.CodeOf(err) == bus.Conflict {
			a.giveBack(ctx, name)
			return Result{}, alreadyBootstrapped()
		}
		res.What = fmt.Sprintf("first admin %s is %s", handle, key)
		return res, err
	})
}

func alreadyBootstrapped() *bus.Error {
	return bus.E(bus.Conflict, "already bootstrapped: this cluster has, or had, users").WithHint("unibusctl user list")
}

func (a *Attempt) newUser(key bus.UserKey, handle bus.Handle, role bus.Role) bus.User {
	return bus.User{
		V: bus.UserVersion, Key: key, Handle: handle, Role: role, Status: bus.Active,
		CreatedAt: a.stamp(), CreatedBy: a.caller.Name,
	}
}

// AddUser registers a key. It first reserves the handle, which grants nothing. Then
// it writes the user record, on condition that no user record has changed since the
// check. If the key was ever registered, the error is Conflict and nothing changes.
// A member's access ends with that of the admin who adds them, at the latest.
func (s *Store) AddUser(ctx context.Context, key bus.UserKey, handle bus.Handle, role bus.Role) (Result, error) {
	return s.addUser(ctx, key, handle, false, role, func(time.Time) *time.Time { return nil })
}

// addUser is AddUser for a user whose access may end, and who may have an invite that
// names the handle. end receives the time at which the access begins, and returns its
// end, or nil if there is none.
func (s *Store) addUser(ctx context.Context, key bus.UserKey, handle bus.Handle, invited bool, role bus.Role, end func(time.Time) *time.Time) (Result, error) {
	note := ""
	res, err := s.register(ctx, func(a *Attempt) (bus.User, error) {
		u := a.newUser(key, handle, role)
		asked := end(u.CreatedAt)
		if u.ExpiresAt = newcomerEnd(a.State(), a.caller, role, asked); u.ExpiresAt != asked {
			note = fmt.Sprintf(", until %s like the admin who let them in", spelled(u.ExpiresAt))
		}
		return u, nil
	}, key, handle, invited)
	res.What = fmt.Sprintf("registered %s as %s, %s%s", key, handle, role, note)
	return res, err
}

// newcomerEnd returns the end of a new user's access. That of a member is shortened to the
// caller's, because AddUser cannot name one. That of an admin is not: MayDelegate refuses it.
func newcomerEnd(state access.State, c Caller, role bus.Role, asked *time.Time) *time.Time {
	k, err := bus.ParseUserKey(c.Name)
	if err != nil || role == bus.Admin {
		return asked
	}
	by, _, _ := state.User(k)
	return endsWith(by, asked)
}

// register writes the first record of a user. The function record makes it after the
// last barrier. invited reports that the user has an invite that names the handle.
func (s *Store) register(ctx context.Context, record func(*Attempt) (bus.User, error), key bus.UserKey, handle bus.Handle, invited bool) (Result, error) {
	return s.named(ctx, key, func(a *Attempt, name *taken) (Result, error) {
		if err := unregistered(a.State(), key); err != nil {
			return Result{}, err
		}
		if *name == (taken{}) { // before the turn, so that others can write meanwhile
			var err error
			if *name, err = a.reserve(ctx, handle, key, invited); err != nil {
				return Result{}, err
			}
		}
		// Another caller may replace a reservation without a user while its first owner is
		// still at work. Only the condition prevents two calls from giving one handle to two
		// keys.
		now, want := a.users(ctx)
		if err := unregistered(now, key); err != nil {
			return Result{}, err
		}
		if err := bearable(now, a.caller, &naming{handle: handle, key: key}); err != nil {
			return Result{}, err
		}
		u, err := record(a)
		if err == nil {
			err = mayChangeUser(now, a.caller, bus.User{}, u)
		}
		if err != nil {
			return Result{}, err
		}
		res, err := a.change(ctx, key.Hex(), u, want)
		return res, raced(err)
	})
}

// named is retried for a change of a user that may reserve a handle. It gives the handle
// back if the change is refused.
func (s *Store) named(ctx context.Context, key bus.UserKey, try func(a *Attempt, name *taken) (Result, error)) (Result, error) {
	var name taken
	res, err := s.retried(ctx, key.Hex(), func(a *Attempt) (Result, error) { return try(a, &name) })
	if bus.CodeOf(err) == bus.Conflict {
		a := s.begin()
		defer a.End()
		a.giveBack(ctx, name)
	}
	return res, err
}

// unregistered returns an error if a key was ever registered.
func unregistered(now access.State, key bus.UserKey) error {
	if key == bus.Nodes() { // what the nodes say in rooms would have the name of that user
		return bus.E(bus.Invalid, "the key %s belongs to the nodes", key)
	}
	u, _, known := now.User(key)
	if known {
		return bus.E(bus.Conflict, "already registered: %s is %s (%s, %s)", key, u.Handle, u.Role, u.Status).
			WithHint("unibusctl user show %s", u.Handle)
	}
	if now.Unreadable(key.Hex()) != nil {
		return bus.E(bus.Conflict, "already registered: %s", key)
	}
	return nil
}

// RevokeUser ends the access of one key for good. It does not revoke keys that have
// replaced this one: see RevokePerson. The record stays.
func (s *Store) RevokeUser(ctx context.Context, key bus.UserKey) (Result, error) {
	return s.alter(ctx, key, "revoked", func(now access.State, u *bus.User) (bool, error) { return revoke(now, u), nil })
}

// SuspendUser ends a user's access until ResumeUser.
func (s *Store) SuspendUser(ctx context.Context, key bus.UserKey) (Result, error) {
	return s.alter(ctx, key, "suspended", func(now access.State, u *bus.User) (bool, error) {
		if err := changeable(*u); err != nil {
			return false, err
		}
		changed := u.Status != bus.Suspended
		if changed {
			u.InterruptedAt = stampOf(now)
		}
		u.Status = bus.Suspended
		return changed, nil
	})
}

// ResumeUser ends a suspension.
func (s *Store) ResumeUser(ctx context.Context, key bus.UserKey) (Result, error) {
	return s.alter(ctx, key, "active", func(_ access.State, u *bus.User) (bool, error) {
		if err := changeable(*u); err != nil {
			return false, err
		}
		changed := u.Status != bus.Active
		u.Status = bus.Active
		return changed, nil
	})
}

// stampOf returns the moment of a State in the precision of records.
func stampOf(now access.State) *time.Time {
	t := now.Now.UTC().Truncate(time.Millisecond)
	return &t
}

// changeable refuses a change of a hook, of a revoked user, and of a user whose
// rotation is not complete.
func changeable(u bus.User) error {
	switch {
	case u.Hook != nil:
		return isHook(u)
	case u.RotatedTo != nil:
		return bus.E(bus.Conflict, "%s has moved to the key %s", u.Handle, *u.RotatedTo).WithHint("unibusctl user show %s", u.Handle)
	case u.Status == bus.Revoked:
		return bus.E(bus.Conflict, "%s is revoked, which is final", u.Handle).
			WithHint("unibusctl user rotate %s --sign-pub KEY gives the handle to a new key", u.Handle)
	case u.Becomes != "":
		return bus.E(bus.Conflict, "a rotation of %s to the key %s is not finished", u.Handle, u.Key).
			WithHint("unibusctl user rotate %s --sign-pub %s finishes it", u.Rotates.NKey(), u.Key)
	}
	return nil
}

// PatchUser changes a user's handle, role, expiry or budget. It first reserves a new
// handle, which grants nothing. Then it writes the record. The old handle stays
// reserved for the user.
func (s *Store) PatchUser(ctx context.Context, key bus.UserKey, p bus.UserPatch) (Result, error) {
	if err := p.Validate(s.hub.now()); err != nil {
		return Result{}, err
	}
	return s.named(ctx, key, func(a *Attempt, name *taken) (Result, error) {
		now, want := a.users(ctx)
		was, rev, ok := now.User(key)
		if !ok {
			return Result{}, now.NoUser(key)
		}
		if err := cmp.Or(matches(p.Revision, rev, string(was.Handle)), changeable(was)); err != nil {
			return Result{}, err
		}
		u := patched(was, p, now)
		if u.Handle != was.Handle {
			err := bearable(now, a.caller, &naming{handle: u.Handle, key: key})
			if err == nil && *name == (taken{}) {
				*name, err = a.reserve(ctx, u.Handle, key, false)
			}
			if err != nil {
				return Result{}, err
			}
		}
		if err := a.mayBecome(ctx, now, was, u); err != nil {
			return Result{}, err
		}
		res, err := a.change(ctx, key.Hex(), u, want)
		res.Already = u.Handle == was.Handle && u.Role == was.Role && sameTime(u.ExpiresAt, was.ExpiresAt) && u.Budget == was.Budget && (!p.NoAccount || was.Account == nil)
		res.What = fmt.Sprintf("changed %s: %s, %s, expires %s", was.Handle, u.Handle, u.Role, spelled(u.ExpiresAt))
		if res.Already {
			res.What = fmt.Sprintf("already_so %s: %s, expires %s", u.Handle, u.Role, spelled(u.ExpiresAt))
		}
		return a.sweptIfOut(ctx, res, raced(err), u)
	})
}

// patched returns a user's record with the changes of a patch.
func patched(u bus.User, p bus.UserPatch, now access.State) bus.User {
	if p.NoAccount && u.Account != nil {
		if !p.Expires { // the account alone has ended their access
			p.Expires, p.ExpiresAt = true, u.Account.Until
		}
		u.Account = nil
	}
	if p.Role != nil {
		if u.Role != bus.Admin && *p.Role == bus.Admin && now.Level >= stream.Level8 {
			u.AdminSince = stampOf(now)
		}
		u.Role = *p.Role
	}
	if p.Expires {
		if u.ExpiredAt(now.Now) {
			u.InterruptedAt = stampOf(now)
		}
		u.ExpiresAt = p.ExpiresAt
		if u.ExpiresAt != nil {
			at := u.ExpiresAt.UTC().Truncate(time.Millisecond)
			u.ExpiresAt = &at
		}
		if u.Account != nil {
			u = access.EndedBy(now, u, u.ExpiresAt)
		}
	}
	if p.Budget != nil {
		u.Budget = *p.Budget
	}
	if p.Handle != nil {
		u.Handle = *p.Handle
	}
	return u
}

func sameTime(a, b *time.Time) bool {
	return a == nil && b == nil || a != nil && b != nil && a.Equal(*b)
}

func spelled(t *time.Time) string {
	if t == nil {
		return "never"
	}
	return t.UTC().Format(time.RFC3339)
}

// SetEncryptionKey publishes the key for which others encrypt room keys for a user.
// Its number must be higher than that of the previous key.
func (s *Store) SetEncryptionKey(ctx context.Context, key bus.UserKey, k bus.EncryptionKey) (Result, error) {
	k.CreatedAt = k.CreatedAt.UTC()
	if err := k.Verify(key); err != nil {
		return Result{}, err
	}
	return s.alter(ctx, key, fmt.Sprintf("encryption_key_%d", k.N), func(_ access.State, u *bus.User) (bool, error) {
		if err := changeable(*u); err != nil {
			return false, err
		}
		if old := u.EncryptionKey; old != nil && old.N >= k.N {
			if old.N == k.N && bytes.Equal(old.Public, k.Public) {
				return false, nil
			}
			return false, bus.E(bus.Conflict, "%s has encryption key %d; the next one has a higher number", u.Handle, old.N)
		}
		u.EncryptionKey = &k
		return true, nil
	})
}

// alter changes one user's record. state begins the text of the result. edit reports
// whether it changed the record. If not, the record is written again unchanged, to
// prove it again.
func (s *Store) alter(ctx context.Context, key bus.UserKey, state string, edit func(now access.State, u *bus.User) (bool, error)) (Result, error) {
	return s.retried(ctx, key.Hex(), func(a *Attempt) (Result, error) {
		now, want := a.users(ctx)
		was, _, ok := now.User(key)
		if !ok {
			return Result{}, now.NoUser(key)
		}
		u := was
		changed, err := edit(now, &u)
		if err != nil {
			return Result{}, err
		}
		if changed {
			if err := a.mayBecome(ctx, now, was, u); err != nil {
				return Result{}, err
			}
		}
		res, err := a.change(ctx, key.Hex(), u, want)
		res.Already, res.What = !changed, fmt.Sprintf("%s %s", state, u.Handle)
		if !changed {
			res.What = "already_" + res.What
		}
		return a.sweptIfOut(ctx, res, raced(err), u)
	})
}

// sweptIfOut calls swept if the user may no longer connect.
func (a *Attempt) sweptIfOut(ctx context.Context, res Result, err error, u bus.User) (Result, error) {
	if in, _ := (&access.Access{User: u}).Admitted(a.now()); in {
		return res, err
	}
	return a.swept(ctx, res, err, u.Key)
}

// mayBecome refuses a change of a user that breaks a rule about all users. An admin who
// becomes active again gets none of their earlier invites back: see endInvites.
func (a *Attempt) mayBecome(ctx context.Context, now access.State, was, is bus.User) error {
	if err := cmp.Or(keepsAnAdmin(now, was, is), mayChangeUser(now, a.caller, was, is)); err != nil {
		return err
	}
	if notInviting(was, now.Now) != "" && notInviting(is, now.Now) == "" {
		return a.endInvites(ctx, is.Key)
	}
	return nil
}

// mayChangeUser refuses a change of a user's record that grants more than the caller holds. was is
// zero for a new user or key.
func mayChangeUser(state access.State, c Caller, was, is bus.User) error {
	if d, gains := access.UserGain(was, is, c.Key); gains {
		return access.MayDelegate(state, c.Name, d)
	}
	return nil
}

// keepsAnAdmin refuses a change that leaves no active admin without an expiry.
func keepsAnAdmin(now access.State, was, is bus.User) error {
	if !lasting(now, was) || lasting(now, is) {
		return nil
	}
	if slices.ContainsFunc(now.Users(), func(u access.UserRevision) bool { return u.Key != was.Key && lasting(now, u.User) }) {
		return nil
	}
	e := bus.E(bus.Conflict, "%s is the last active admin without an expiry, and cannot be %s", was.Handle, loss(is))
	if is.Status == bus.Revoked {
		return e.WithHint("unibusctl user rotate %s --sign-pub KEY, if the key was stolen; otherwise make another admin first", was.Handle)
	}
	return e.WithHint("unibusctl user add --handle NAME --sign-pub KEY --role admin")
}

// lasting reports whether a user is a permanent admin: active and without an expiry.
// The new key of a rotation counts from the moment at which the old key is revoked.
func lasting(now access.State, u bus.User) bool {
	if u.Role != bus.Admin || u.ExpiresAt != nil {
		return false
	}
	if u.Becomes == bus.Active {
		old, _, ok := now.User(*u.Rotates)
		return ok && old.RotatedTo != nil && *old.RotatedTo == u.Key
	}
	return u.Status == bus.Active
}

func loss(is bus.User) string {
	switch {
	case is.Status != bus.Active:
		return string(is.Status)
	case is.Role != bus.Admin:
		return "made a " + string(is.Role)
	}
	return "given an expiry"
}
