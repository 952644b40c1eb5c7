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

// CreateHook creates a webhook for room id, and returns it with its first secret. key identifies the hook, and must be a
// public key whose private key nobody knows. The room must be durable, because the API only stores messages and never
// publishes them. It must not be encrypted, because the API has no room key.
func (s *Store) CreateHook(ctx context.Context, id bus.RoomID, key bus.UserKey, h bus.NewHook) (bus.HookCreated, error) {
	if err := h.Validate(); err != nil {
		return bus.HookCreated{}, err
	}
	secret := bus.NewHookSecret()
	res, err := s.withRetry(ctx, key.Hex(), func(a *Attempt) (Result, error) {
		state, cond := a.beginUserWrite(ctx)
		if err := checkNewHook(state, id, h.Name); err != nil {
			return Result{}, err
		}
		if err := requireLevel(state, stream.Level7, "hooks that verify signatures need"); h.Signed && err != nil {
			return Result{}, err
		}
		if err := requireLevel(state, stream.Level7, "hooks that read need"); h.Reads && err != nil {
			return Result{}, err
		}
		if err := requireLevel(state, stream.Level8, "hooks that expect messages need"); h.Expect != 0 && err != nil {
			return Result{}, err
		}
		if room, _, _ := state.Room(id); h.Expect != 0 && room.Retention.State {
			return Result{}, bus.E(bus.Conflict,
				"room %s is a state room, which has no alerts, so its webhooks cannot expect messages at regular intervals",
				id)
		}
		u := a.newUser(key, bus.HookHandle(key), bus.Member)
		u.Hook = &bus.Hook{
			Room: id, Name: h.Name, Topic: cmp.Or(h.Topic, string(h.Name)), Template: h.Template,
			Signed: h.Signed, ExpectSeconds: int64(h.Expect / time.Second),
		}
		if h.Reads {
			u.Hook = &bus.Hook{Room: id, Name: h.Name, Reads: true}
		}
		if err := addHookSecret(state, a.caller, &u, secret, h.TTL); err != nil {
			return Result{}, err
		}
		res, err := a.writeAndConfirm(ctx, key.Hex(), u, cond)
		res.What = fmt.Sprintf("hook %s of room %s", h.Name, id)
		return res, retryOnConflict(err)
	})
	return hookCreatedResponse(s.State(), secret, key, res, err)
}

// capExpiry returns the earlier of requested and the expiry that an admin has set for creator. nil means never. The expiry of
// a single sign-on is ignored, because it is extended every few days; when the SSO account lapses, the room gets a notice.
func capExpiry(creator bus.User, requested *time.Time) *time.Time {
	end := access.FixedExpiry(creator)
	if end != nil && (requested == nil || end.Before(*requested)) {
		return end
	}
	return requested
}

// addHookSecret adds a new secret to a hook. It is valid for ttl (0 means no expiry), but expires with the caller's
// access at the latest.
func addHookSecret(state access.State, by Caller, u *bus.User, secret string, ttl time.Duration) error {
	now := *timestampOf(state)
	newSecret := bus.HookSecret{SHA256: bus.HashHookSecret(secret), MadeAt: now, SeenBy: by.Name}
	if u.Hook.Reads {
		if err := requireOwnerMembership(state, by, u.Hook.Room); err != nil {
			return err
		}
		k, _ := bus.ParseUserKey(by.Name) // a member has a key
		newSecret.MadeAt = access.GrantTimestamp(state, k, u.Hook.Room)
	}
	if u.Hook.Signed {
		newSecret.Signing = bus.HookSigningKey(secret)
	}
	h := u.Hook.WithSecret(newSecret, !u.ActiveAt(now))
	for i := range h.Secrets[1:] {
		limitSecretOverlap(state, *u, &h.Secrets[i+1])
	}
	u.Hook = &h
	u.ExpiresAt = nil
	if ttl != 0 {
		until := now.Add(ttl)
		u.ExpiresAt = &until
	}
	if k, err := bus.ParseUserKey(by.Name); err == nil {
		creator, _, _ := state.User(k)
		u.ExpiresAt = capExpiry(creator, u.ExpiresAt)
	}
	return access.MayDelegate(state, by.Name, access.Delegation{Room: h.Room, Until: u.ExpiresAt})
}

// limitSecretOverlap keeps the renewal of a webhook from extending its old secret beyond what the user who saw that secret
// could grant. In that case it resets old.Until to the hook's previous expiry. hook is the record before the renewal.
func limitSecretOverlap(state access.State, hook bus.User, old *bus.HookSecret) {
	k, err := bus.ParseUserKey(old.SeenBy)
	if err != nil || hook.ExpiresAt == nil || !hook.ExpiresAt.Before(*old.Until) {
		return
	}
	creator := state.Person(k).User
	if !creator.ActiveAt(state.Now) || access.MayDelegate(state, creator.Key.NKey(),
		access.Delegation{Room: hook.Hook.Room, Until: old.Until}) != nil {
		old.Until = hook.ExpiresAt
	}
}

// requireOwnerMembership returns a bus.Forbidden error unless by is an owner of room id. Operators, and admins who have not
// joined, cannot read the room themselves, and so may not create a read token for it. Joining is visible to the other members.
func requireOwnerMembership(state access.State, by Caller, id bus.RoomID) error {
	k, err := bus.ParseUserKey(by.Name)
	own, _, _ := state.Membership(id, k)
	if err != nil || own.Status != bus.Present || own.Role != bus.Owner {
		return bus.E(bus.Forbidden, "only an owner who is a member of room %s can give an application a token to read it", id).
			WithHint("unibusctl room members %s", id)
	}
	return nil
}

// checkNewHook returns an error if a room cannot have a new hook with that name.
func checkNewHook(state access.State, id bus.RoomID, name bus.HookName) error {
	if err := requireActiveRoom(state, id); err != nil {
		return err
	}
	switch r, _, _ := state.Room(id); {
	case r.Encrypted:
		return bus.E(bus.Conflict,
			"room %s is encrypted, and a hook cannot publish to it, because the servers lack its key: publish from a member's machine", id).
			WithHint("COMMAND | unibusctl room pub %s", id)
	case !r.Durable:
		return bus.E(bus.Conflict, "room %s is not durable, and a hook needs a durable room", id).WithRoomReason(bus.ReasonNotDurable, id).
			WithHint("unibusctl room set %s --durable", id)
	}
	activeHooks := 0
	for _, u := range state.HooksOf(id) {
		if u.Status == bus.Revoked {
			continue
		}
		if u.Hook.Name == name {
			return bus.E(bus.Conflict, "room %s already has a webhook called %s", id, name).
				WithHint("unibusctl hook renew %s %s gives it another secret", id, name)
		}
		activeHooks++
	}
	if activeHooks >= bus.HooksPerRoom {
		return bus.E(bus.Conflict, "room %s has %d hooks, the most a room may have", id, activeHooks).
			WithHint("unibusctl hook list %s", id)
	}
	return nil
}

// RenewHook gives a webhook a new secret. The old secret stays valid for bus.HookOverlap. The new one is valid for *ttl, or
// forever if *ttl is 0. If ttl is nil, it gets the same lifetime as the old secret.
func (s *Store) RenewHook(ctx context.Context, id bus.RoomID, name bus.HookName, ttl *time.Duration) (bus.HookCreated, error) {
	if ttl != nil {
		if err := bus.CheckHookTTL(*ttl); err != nil {
			return bus.HookCreated{}, err
		}
	}
	key, err := s.core.findHook(ctx, id, name)
	if err != nil {
		return bus.HookCreated{}, err
	}
	secret := bus.NewHookSecret()
	res, err := s.updateHook(ctx, key, func(state access.State, u *bus.User) (string, error) {
		if u.Status == bus.Revoked {
			return "", bus.E(bus.NotFound, "hook %s of room %s is revoked", name, id).
				WithHint("unibusctl hook create %s --name %s", id, name)
		}
		var lifetime time.Duration
		switch {
		case ttl != nil:
			lifetime = *ttl
		case u.ExpiresAt != nil && len(u.Hook.Secrets) > 0:
			lifetime = u.ExpiresAt.Sub(u.Hook.Secrets[0].MadeAt)
		}
		return "renewed", addHookSecret(state, s.caller, u, secret, lifetime)
	})
	return hookCreatedResponse(s.State(), secret, key, res, err)
}

// RevokeHook revokes a hook permanently. Its name can be used again.
func (s *Store) RevokeHook(ctx context.Context, id bus.RoomID, name bus.HookName) (Result, error) {
	key, err := s.core.findHook(ctx, id, name)
	if err != nil {
		return Result{}, err
	}
	already := false
	res, err := s.updateHook(ctx, key, func(state access.State, u *bus.User) (string, error) {
		already = !markRevoked(state, u)
		if already {
			return "already_revoked", nil
		}
		return "revoked", nil
	})
	res.Already = already
	return res, err
}

func (c *storeCore) findHook(ctx context.Context, id bus.RoomID, name bus.HookName) (bus.UserKey, error) {
	if err := c.ensureCurrent(ctx); err != nil {
		return bus.UserKey{}, err
	}
	u, err := c.State().Hook(id, name)
	return u.Key, err
}

// updateHook applies edit to the record of the webhook with the given key, and writes it. edit returns the verb for
// Result.What. Unlike a change of a user, it closes no connections, because a hook has none.
func (s *Store) updateHook(
	ctx context.Context, key bus.UserKey, edit func(state access.State, u *bus.User) (string, error),
) (Result, error) {
	return s.withRetry(ctx, key.Hex(), func(a *Attempt) (Result, error) {
		state, cond := a.beginUserWrite(ctx)
		u, _, ok := state.User(key)
		if !ok || !u.Kind().IsHook() {
			return Result{}, state.UserNotFoundError(key)
		}
		verb, err := edit(state, &u)
		if err != nil {
			return Result{}, err
		}
		res, err := a.writeAndConfirm(ctx, key.Hex(), u, cond)
		res.What = fmt.Sprintf("%s hook %s of room %s", verb, u.Hook.Name, u.Hook.Room)
		return res, retryOnConflict(err)
	})
}

// hookCreatedResponse builds the API response for creating or renewing a webhook, from the new secret and the write's res and
// err.
func hookCreatedResponse(state access.State, secret string, key bus.UserKey, res Result, err error) (bus.HookCreated, error) {
	change, err := ToChange(res, err)
	if err != nil {
		return bus.HookCreated{}, err
	}
	u, rev, _ := state.User(key)
	out := bus.HookCreated{Secret: secret, Change: change}
	if u.Kind().IsHook() {
		out.Hook = access.HookInfo(state, access.UserRevision{User: u, Revision: rev})
	}
	return out, nil
}

// hookNotAllowedError returns the error for applying an operation that is only for ordinary users to u, which is a webhook.
func hookNotAllowedError(u bus.User) *bus.Error {
	return bus.E(bus.Conflict, "%s is hook %s of room %s: it sends or reads messages there, and does nothing else",
		u.Handle, u.Hook.Name, u.Hook.Room).
		WithHint("unibusctl hook list %s", u.Hook.Room)
}
