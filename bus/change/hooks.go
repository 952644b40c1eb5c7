package change

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/stream"
)

// CreateHook creates a hook with its first secret. key is a public key without a known
// private key. The room must be durable, because the API only stores messages and
// never publishes in a room. It must not be encrypted, because the API has no room
// key.
func (s *Store) CreateHook(ctx context.Context, id bus.RoomID, key bus.UserKey, h bus.NewHook) (bus.HookCreated, error) {
	if err := h.Validate(); err != nil {
		return bus.HookCreated{}, err
	}
	secret := bus.NewHookSecret()
	res, err := s.retried(ctx, key.Hex(), func(a *Attempt) (Result, error) {
		now, want := a.users(ctx)
		if err := takesHooks(now, id, h.Name); err != nil {
			return Result{}, err
		}
		if err := requireLevel(now, stream.Level7, "hooks that verify signatures need"); h.Signed && err != nil {
			return Result{}, err
		}
		if err := requireLevel(now, stream.Level7, "hooks that read need"); h.Reads && err != nil {
			return Result{}, err
		}
		u := a.newUser(key, bus.HookHandle(key), bus.Member)
		u.Hook = &bus.Hook{Room: id, Name: h.Name, Topic: cmp.Or(h.Topic, string(h.Name)), Template: h.Template, Signed: h.Signed}
		if h.Reads {
			u.Hook = &bus.Hook{Room: id, Name: h.Name, Reads: true}
		}
		if err := giveSecret(now, a.caller, &u, secret, h.TTL); err != nil {
			return Result{}, err
		}
		res, err := a.change(ctx, key.Hex(), u, want)
		res.What = fmt.Sprintf("hook %s of room %s", h.Name, id)
		return res, raced(err)
	})
	return created(s.State(), secret, key, res, err)
}

// endsWith returns the end of a hook: the one that was asked for, or the end of its maker's
// own access, if that is earlier. nil means never. A company account moves the end of access
// every few days, so only an end that an admin has set counts; when the account lapses, the room
// is told.
func endsWith(maker bus.User, asked *time.Time) *time.Time {
	end := access.FixedEnd(maker)
	if end != nil && (asked == nil || end.Before(*asked)) {
		return end
	}
	return asked
}

// giveSecret adds a new secret to a hook. It is valid for ttl; 0 means without an
// expiry. It ends with the access of the caller.
func giveSecret(state access.State, by Caller, u *bus.User, secret string, ttl time.Duration) error {
	now := *stampOf(state)
	made := bus.HookSecret{SHA256: bus.HashHookSecret(secret), MadeAt: now, SeenBy: by.Name}
	if u.Hook.Reads {
		if err := ownsAsMember(state, by, u.Hook.Room); err != nil {
			return err
		}
		k, _ := bus.ParseUserKey(by.Name) // a member has a key
		made.MadeAt = access.MadeAt(state, k, u.Hook.Room)
	}
	if u.Hook.Signed {
		made.Signing = bus.HookSigningKey(secret)
	}
	h := u.Hook.WithSecret(made, !u.ActiveAt(now))
	for i := range h.Secrets[1:] {
		limitOverlap(state, *u, &h.Secrets[i+1])
	}
	u.Hook, u.ExpiresAt = &h, nil
	if ttl != 0 {
		until := now.Add(ttl)
		u.ExpiresAt = &until
	}
	if k, err := bus.ParseUserKey(by.Name); err == nil {
		maker, _, _ := state.User(k)
		u.ExpiresAt = endsWith(maker, u.ExpiresAt)
	}
	return access.MayDelegate(state, by.Name, access.Delegation{Room: h.Room, Until: u.ExpiresAt})
}

// limitOverlap keeps a renewal from prolonging an old secret beyond what the user who has seen it
// could grant. hook is the record before the renewal.
func limitOverlap(state access.State, hook bus.User, old *bus.HookSecret) {
	k, err := bus.ParseUserKey(old.SeenBy)
	if err != nil || hook.ExpiresAt == nil || !hook.ExpiresAt.Before(*old.Until) {
		return
	}
	seer := state.Person(k).User
	if !seer.ActiveAt(state.Now) || access.MayDelegate(state, seer.Key.NKey(), access.Delegation{Room: hook.Hook.Room, Until: old.Until}) != nil {
		old.Until = hook.ExpiresAt
	}
}

// ownsAsMember refuses whoever could not read the room themselves, and so may let no program
// read it: operators, and admins who have not joined. The others see who has.
func ownsAsMember(now access.State, by Caller, id bus.RoomID) error {
	k, err := bus.ParseUserKey(by.Name)
	own, _, _ := now.Membership(id, k)
	if err != nil || own.Status != bus.Present || own.Role != bus.Owner {
		return bus.E(bus.Forbidden, "only an owner who is a member of room %s may let a program read it", id).WithHint("unibusctl room members %s", id)
	}
	return nil
}

// takesHooks returns an error if a room cannot have a new hook with that name.
func takesHooks(now access.State, id bus.RoomID, name bus.HookName) error {
	if err := mustBeOpen(now, id); err != nil {
		return err
	}
	switch r, _, _ := now.Room(id); {
	case r.Encrypted:
		return bus.E(bus.Conflict, "room %s is encrypted, and the servers have no key to write into it with: a member's own machine does it", id).
			WithHint("COMMAND | unibusctl room pub %s", id)
	case !r.Durable:
		return bus.E(bus.Conflict, "room %s is not durable, and a hook has its messages stored", id).WithHint("unibusctl room set %s --durable", id)
	}
	standing := 0
	for _, u := range now.HooksOf(id) {
		if u.Status == bus.Revoked {
			continue
		}
		if u.Hook.Name == name {
			return bus.E(bus.Conflict, "room %s has a hook %s already", id, name).WithHint("unibusctl hook renew %s %s gives it another secret", id, name)
		}
		standing++
	}
	if standing >= bus.HooksPerRoom {
		return bus.E(bus.Conflict, "room %s has %d hooks, the most a room may have", id, standing).WithHint("unibusctl hook list %s", id)
	}
	return nil
}

// RenewHook gives a hook a new secret. The old secret stays valid for bus.HookOverlap.
// The new one is valid for ttl; 0 means without an expiry, and nil as long as the old
// secret was.
func (s *Store) RenewHook(ctx context.Context, id bus.RoomID, name bus.HookName, ttl *time.Duration) (bus.HookCreated, error) {
	if ttl != nil {
		if err := bus.CheckHookTTL(*ttl); err != nil {
			return bus.HookCreated{}, err
		}
	}
	key, err := s.hub.hook(ctx, id, name)
	if err != nil {
		return bus.HookCreated{}, err
	}
	secret := bus.NewHookSecret()
	res, err := s.alterHook(ctx, key, func(now access.State, u *bus.User) (string, error) {
		if u.Status == bus.Revoked {
			return "", bus.E(bus.NotFound, "hook %s of room %s is revoked", name, id).WithHint("unibusctl hook create %s --name %s", id, name)
		}
		var lasts time.Duration
		switch {
		case ttl != nil:
			lasts = *ttl
		case u.ExpiresAt != nil && len(u.Hook.Secrets) > 0:
			lasts = u.ExpiresAt.Sub(u.Hook.Secrets[0].MadeAt)
		}
		return "renewed", giveSecret(now, s.caller, u, secret, lasts)
	})
	return created(s.State(), secret, key, res, err)
}

// RevokeHook ends a hook for good. Its name can be used again.
func (s *Store) RevokeHook(ctx context.Context, id bus.RoomID, name bus.HookName) (Result, error) {
	key, err := s.hub.hook(ctx, id, name)
	if err != nil {
		return Result{}, err
	}
	already := false
	res, err := s.alterHook(ctx, key, func(now access.State, u *bus.User) (string, error) {
		if already = !revoke(now, u); already {
			return "already_revoked", nil
		}
		return "revoked", nil
	})
	res.Already = already
	return res, err
}

func (h *hub) hook(ctx context.Context, id bus.RoomID, name bus.HookName) (bus.UserKey, error) {
	if err := h.current(ctx); err != nil {
		return bus.UserKey{}, err
	}
	u, err := h.State().Hook(id, name)
	return u.Key, err
}

// alterHook changes the record of a hook. edit returns a word for the result.
// alterHook does not ask the servers for connections, because a hook has none.
func (s *Store) alterHook(ctx context.Context, key bus.UserKey, edit func(now access.State, u *bus.User) (string, error)) (Result, error) {
	return s.retried(ctx, key.Hex(), func(a *Attempt) (Result, error) {
		now, want := a.users(ctx)
		u, _, ok := now.User(key)
		if !ok || u.Hook == nil {
			return Result{}, now.NoUser(key)
		}
		did, err := edit(now, &u)
		if err != nil {
			return Result{}, err
		}
		res, err := a.change(ctx, key.Hex(), u, want)
		res.What = fmt.Sprintf("%s hook %s of room %s", did, u.Hook.Name, u.Hook.Room)
		return res, raced(err)
	})
}

// created returns a hook together with its new secret.
func created(now access.State, secret string, key bus.UserKey, res Result, err error) (bus.HookCreated, error) {
	change, err := Answer(res, err)
	if err != nil {
		return bus.HookCreated{}, err
	}
	u, rev, _ := now.User(key)
	out := bus.HookCreated{Secret: secret, Change: change}
	if u.Hook != nil {
		out.Hook = access.HookInfo(now, access.UserRevision{User: u, Revision: rev})
	}
	return out, nil
}

// isHook returns the error for an action that is impossible for a hook.
func isHook(u bus.User) *bus.Error {
	return bus.E(bus.Conflict, "%s is hook %s of room %s: it sends or reads messages there, and does nothing else", u.Handle, u.Hook.Name, u.Hook.Room).
		WithHint("unibusctl hook list %s", u.Hook.Room)
}
