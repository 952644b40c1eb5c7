package change

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

// CreateHook creates a webhook for room id, and returns it with its first secret. If request.Reads is set, the hook is
// a read token instead, with which an application reads the room. key identifies the hook, and must be a public key
// whose private key nobody knows.
//
// The room must be durable, because the API only stores messages and never publishes them. It must not be encrypted,
// because the API has no room key.
func (s *Store) CreateHook(ctx context.Context, id bus.RoomID, key bus.UserKey, request bus.NewHook) (bus.HookCreated, error) {
	if err := request.Validate(); err != nil {
		return bus.HookCreated{}, err
	}

	secret := record.NewHookSecret()
	res, err := s.withRetry(ctx, key.Hex(), func(a *Attempt) (Result, error) {
		state, cond := a.beginUserWrite(ctx)
		if err := checkNewHook(state, id, request.Name); err != nil {
			return Result{}, err
		}

		if room, _, _ := state.Room(id); request.Expect != 0 && room.Retention.State {
			return Result{}, bus.E(bus.Conflict,
				"room %s is a state room, which has no alerts, so its webhooks cannot expect messages at regular intervals",
				id)
		}

		// A hook is stored as a special kind of user.
		hookUser := a.newUser(key, record.HookHandle(key), bus.Member)
		hookUser.Hook = hookSettings(id, request)
		if err := addHookSecret(state, a.caller, &hookUser, secret, request.TTL); err != nil {
			return Result{}, err
		}

		res, err := a.writeAndConfirm(ctx, key.Hex(), hookUser, cond)
		res.What = fmt.Sprintf("hook %s of room %s", request.Name, id)
		return res, retryOnConflict(err)
	})
	return hookCreatedResponse(s.State(), secret, key, res, err)
}

// hookSettings returns the settings to store for a new webhook or read token of room id.
func hookSettings(id bus.RoomID, request bus.NewHook) *record.Hook {
	if request.Reads {
		return &record.Hook{Room: id, Name: request.Name, Reads: true}
	}
	return &record.Hook{
		Room: id, Name: request.Name, Topic: cmp.Or(request.Topic, string(request.Name)), Template: request.Template,
		Signed: request.Signed, ExpectSeconds: int64(request.Expect / time.Second),
	}
}

// capExpiry returns the earlier of requested and the expiry that an admin has set for creator, so that what creator
// creates doesn't outlast their own access. nil means never. The expiry of a single sign-on session is ignored, because
// it is extended every few days. If such a session lapses, a webhook's room gets a notice instead.
func capExpiry(creator record.User, requested *time.Time) *time.Time {
	creatorExpiry := access.FixedExpiry(creator)
	if creatorExpiry != nil && (requested == nil || creatorExpiry.Before(*requested)) {
		return creatorExpiry
	}
	return requested
}

// addHookSecret gives a webhook or read token a new secret, when it is created or renewed. hookUser is its record,
// because hooks are stored as users. The hook then lasts for ttl (0 means for ever), but no longer than the caller's
// own access. It returns an error if the caller may not grant that much.
func addHookSecret(state access.State, caller Caller, hookUser *record.User, secret string, ttl time.Duration) error {
	now := *timestampOf(state)
	newSecret := record.HookSecret{SHA256: record.HashHookSecret(secret), MadeAt: now, SeenBy: caller.Name}

	// Only an owner of the room may be given a read token.
	if hookUser.Hook.Reads {
		if err := requireOwnerMembership(state, caller, hookUser.Hook.Room); err != nil {
			return err
		}

		// The token is void if it predates the owner's membership, which a node with a faster clock may have dated in
		// the future. GrantTimestamp returns now, or that later time.
		callerKey, _ := bus.ParseUserKey(caller.Name) // can't fail, because the caller is a member
		newSecret.MadeAt = access.GrantTimestamp(state, callerKey, hookUser.Hook.Room)
	}
	if hookUser.Hook.Signed {
		newSecret.Signing = record.HookSigningKey(secret)
	}

	// Put the new secret first. The older ones stay valid for an overlap period, unless the hook has expired.
	hook := hookUser.Hook.WithSecret(newSecret, !hookUser.ActiveAt(now) /* expired */)
	for i := range hook.Secrets[1:] { // the older secrets, which start at index 1
		limitOldSecret(state, *hookUser, &hook.Secrets[i+1])
	}
	hookUser.Hook = &hook

	// Set the hook's expiry.
	hookUser.ExpiresAt = nil
	if ttl != 0 {
		until := now.Add(ttl)
		hookUser.ExpiresAt = &until
	}
	if callerKey, err := bus.ParseUserKey(caller.Name); err == nil { // only a user has an expiry; an operator's name isn't a key
		creator, _, _ := state.User(callerKey)
		hookUser.ExpiresAt = capExpiry(creator, hookUser.ExpiresAt)
	}
	return access.MayDelegate(state, caller.Name, access.Delegation{Room: hook.Room, Until: hookUser.ExpiresAt})
}

// limitOldSecret keeps the renewal of a webhook from extending somebody's access by accident. After a renewal, the old
// secret stays valid for an overlap period, until oldSecret.Until.
//
// Suppose that a temporary owner was shown that secret, and the hook was due to expire together with their role on
// Friday. An overlap until Saturday would let them post for a day longer. In such a case the old secret ends at the
// hook's previous expiry instead.
func limitOldSecret(state access.State, beforeRenewal record.User, oldSecret *record.HookSecret) {
	viewerKey, err := bus.ParseUserKey(oldSecret.SeenBy)

	// There is nothing to limit if an operator saw the secret (SeenBy is then not a key), or if the overlap doesn't
	// outlast the previous expiry.
	if err != nil || beforeRenewal.ExpiresAt == nil || !beforeRenewal.ExpiresAt.Before(*oldSecret.Until) {
		return
	}

	// The overlap stands only if the user who saw the secret could grant that access themselves.
	viewer := state.Person(viewerKey).User
	if !viewer.ActiveAt(state.Now) ||
		access.MayDelegate(state, viewer.Key.NKey(),
			access.Delegation{Room: beforeRenewal.Hook.Room, Until: oldSecret.Until}) != nil {
		oldSecret.Until = beforeRenewal.ExpiresAt
	}
}

// requireOwnerMembership returns a bus.Forbidden error unless caller is an owner of room id, and so may create a read
// token for it. Operators, and admins who have not joined, cannot read the room themselves. An admin must join first,
// which the other members can see.
func requireOwnerMembership(state access.State, caller Caller, id bus.RoomID) error {
	k, err := bus.ParseUserKey(caller.Name)
	membership, _, _ := state.Membership(id, k)
	if err != nil || membership.Status != bus.Present || membership.Role != bus.Owner {
		return bus.E(bus.Forbidden, "only an owner who is a member of room %s can give an application a token to read it", id).
			WithHint("unibusctl room members %s", id)
	}
	return nil
}

// checkNewHook returns an error if room id cannot have a new webhook with that name. The room must be active, durable,
// unencrypted and below its limit of hooks, and the name must be free.
func checkNewHook(state access.State, id bus.RoomID, name bus.HookName) error {
	if err := requireActiveRoom(state, id); err != nil {
		return err
	}
	switch room, _, _ := state.Room(id); {
	case room.Encrypted:
		return bus.E(bus.Conflict,
			"room %s is encrypted, and a hook cannot publish to it, because the servers lack its key: publish from a member's machine", id).
			WithHint("COMMAND | unibusctl room pub %s", id)
	case !room.Durable:
		return bus.E(bus.Conflict, "room %s is not durable, and a hook needs a durable room", id).WithRoomReason(bus.ReasonNotDurable, id).
			WithHint("unibusctl room set %s --durable", id)
	}

	activeHooks := 0
	for _, hookUser := range state.HooksOf(id) {
		if hookUser.Status == bus.Revoked {
			continue
		}
		if hookUser.Hook.Name == name {
			return bus.E(bus.Conflict, "room %s already has a webhook called %s", id, name).
				WithHint("unibusctl hook renew %s %s gives it another secret", id, name)
		}
		activeHooks++
	}
	if activeHooks >= record.HooksPerRoom {
		return bus.E(bus.Conflict, "room %s has %d hooks, the most a room may have", id, activeHooks).
			WithHint("unibusctl hook list %s", id)
	}
	return nil
}

// RenewHook gives a webhook a new secret. The old secret stays valid for record.HookOverlap. The new one is valid for *ttl, or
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

	secret := record.NewHookSecret()
	res, err := s.updateHook(ctx, key, func(state access.State, hookUser *record.User) (string, error) {
		if hookUser.Status == bus.Revoked {
			return "", bus.E(bus.NotFound, "hook %s of room %s is revoked", name, id).
				WithHint("unibusctl hook create %s --name %s", id, name)
		}

		var lifetime time.Duration
		switch {
		case ttl != nil:
			lifetime = *ttl
		case hookUser.ExpiresAt != nil && len(hookUser.Hook.Secrets) > 0: // Secrets[0] is the newest secret
			lifetime = hookUser.ExpiresAt.Sub(hookUser.Hook.Secrets[0].MadeAt)
		}
		return "renewed", addHookSecret(state, s.caller, hookUser, secret, lifetime)
	})
	return hookCreatedResponse(s.State(), secret, key, res, err)
}

// RevokeHook revokes a webhook permanently. Its name can be used again.
func (s *Store) RevokeHook(ctx context.Context, id bus.RoomID, name bus.HookName) (Result, error) {
	key, err := s.core.findHook(ctx, id, name)
	if err != nil {
		return Result{}, err
	}

	wasRevoked := false
	res, err := s.updateHook(ctx, key, func(state access.State, u *record.User) (string, error) {
		wasRevoked = !markRevoked(state, u)
		if wasRevoked {
			return "already_revoked", nil
		}
		return "revoked", nil
	})
	res.Already = wasRevoked
	return res, err
}

// findHook returns the key of the webhook with that name in room id, from up-to-date records.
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
	ctx context.Context, key bus.UserKey, edit func(state access.State, u *record.User) (string, error),
) (Result, error) {
	return s.withRetry(ctx, key.Hex(), func(a *Attempt) (Result, error) {
		state, cond := a.beginUserWrite(ctx)
		hookUser, _, ok := state.User(key)
		if !ok || !hookUser.Kind().IsHook() {
			return Result{}, state.UserNotFoundError(key)
		}

		verb, err := edit(state, &hookUser)
		if err != nil {
			return Result{}, err
		}

		res, err := a.writeAndConfirm(ctx, key.Hex(), hookUser, cond)
		res.What = fmt.Sprintf("%s hook %s of room %s", verb, hookUser.Hook.Name, hookUser.Hook.Room)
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

	hookUser, rev, _ := state.User(key)
	response := bus.HookCreated{Secret: secret, Change: change}
	if hookUser.Kind().IsHook() {
		response.Hook = access.HookInfo(state, access.UserRevision{User: hookUser, Revision: rev})
	}
	return response, nil
}

// hookNotAllowedError returns the error for applying an operation that is only for ordinary users to u, which is a webhook.
func hookNotAllowedError(u record.User) *bus.Error {
	return bus.E(bus.Conflict, "%s is hook %s of room %s: it sends or reads messages there, and does nothing else",
		u.Handle, u.Hook.Name, u.Hook.Room).
		WithHint("unibusctl hook list %s", u.Hook.Room)
}
