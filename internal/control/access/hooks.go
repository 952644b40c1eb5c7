package access

import (
	"cmp"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// A hook (webhook) is a special user that can only post messages to one room, or only read them. All its permissions
// are in its own user record, so one write creates a hook, and one write revokes it.

// MayPostWithSecret reports whether the secret with this hash may post to the hook's room at the time now. a may be nil.
func (a *Access) MayPostWithSecret(hash string, now time.Time) bool {
	if a == nil || !a.User.Kind().IsHook() {
		return false
	}
	valid := slices.ContainsFunc(a.User.Hook.ValidSecrets(now), func(s record.HookSecret) bool { return s.SHA256 == hash })
	return valid && a.MayPublish(a.User.Hook.Room, now)
}

// LookupReadToken returns the Access of the read token with the given hash, or nil if the token is not valid. A read
// token is stored as a webhook user that reads its room instead of posting (Hook.Reads).
//
// A token is valid only while the user to whom it was shown has been able to read the room without interruption, so
// that a former member cannot keep reading.
func LookupReadToken(s State, hash string) *Access {
	hookAccess := s.HookBySecret(hash)
	if hookAccess == nil || !hookAccess.User.Hook.Reads || !hookAccess.User.ActiveAt(s.Now) || len(hookAccess.Rooms) == 0 {
		return nil
	}

	for _, secret := range hookAccess.User.Hook.ValidSecrets(s.Now) {
		if secret.SHA256 == hash && creatorStayedMember(s, hookAccess.User.Hook.Room, secret) {
			return hookAccess
		}
	}
	return nil
}

// creatorStayedMember reports whether the user to whom a hook's secret was shown at its creation (SeenBy) has been a
// member of the room, with all its topics, ever since. It is false for an operator, who has no user key, and for an
// admin who is not a member.
func creatorStayedMember(s State, id bus.RoomID, secret record.HookSecret) bool {
	k, err := bus.ParseUserKey(secret.SeenBy)
	if err != nil {
		return false
	}
	held, _ := HeldSince(s, k, Right{Room: id}, secret.MadeAt)
	return held
}

// HookBySecret returns the Access of the webhook that has a secret with the given hash, or nil. It does not check that the
// secret is still valid: call MayPostWithSecret.
func (s State) HookBySecret(hash string) *Access {
	k, ok := s.table.secrets.Get(hash)
	if !ok {
		return nil
	}
	a, _ := s.Access(k) // only readable records are in the index
	return a
}

// SignedHook returns the Access of the webhook with handle h, or nil if there is none or the hook does not use signed
// requests.
func (s State) SignedHook(h bus.Handle) *Access {
	u, _, ok := s.UserByHandle(h)
	if !ok || !u.Kind().IsHook() || !u.Hook.Signed {
		return nil
	}
	a, _ := s.Access(u.Key)
	return a
}

// HooksOf returns the webhooks of room id, or of all rooms if id is empty, including revoked ones. They are sorted by room,
// then by name, then newest first.
func (s State) HooksOf(id bus.RoomID) (hooks []UserRevision) {
	// The index's keys begin with the room ID and a space.
	prefix := ""
	if id != "" {
		prefix = string(id) + " "
	}

	for e := range withPrefix(s.table.hooks, prefix) {
		hooks = append(hooks, e.asUser())
	}

	slices.SortFunc(hooks, func(a, b UserRevision) int {
		return cmp.Or(cmp.Compare(a.Hook.Room, b.Hook.Room), cmp.Compare(a.Hook.Name, b.Hook.Name),
			b.CreatedAt.Compare(a.CreatedAt), cmp.Compare(a.Handle, b.Handle))
	})
	return hooks
}

// Hook returns the hook with that name in a room. If the name was used several times,
// it returns the newest one, which may be revoked.
func (s State) Hook(id bus.RoomID, name bus.HookName) (UserRevision, error) {
	// HooksOf lists hooks with the same name newest first.
	for _, u := range s.HooksOf(id) {
		if u.Hook.Name == name {
			return u, nil
		}
	}
	return UserRevision{}, bus.E(bus.NotFound, "room %s has no hook %s", id, name).WithHint("unibusctl hook list %s", id)
}

// Hooks returns the webhooks that match q and aren't revoked, sorted by room and name. If q.SeenBy is set, it returns
// only those with a valid secret that this user has seen, and fails if the user can't be looked up.
func (s State) Hooks(q bus.HookQuery) ([]bus.HookInfo, error) {
	var viewer Person
	if q.SeenBy != "" {
		k, err := s.KeyOf(q.SeenBy)
		if err != nil {
			return nil, err
		}
		viewer = s.Person(k) // covers the user's earlier and later keys too
	}

	out := []bus.HookInfo{}
	for _, u := range s.HooksOf(q.Room) {
		if u.Status == bus.Revoked {
			continue
		}
		h := HookInfo(s, u)
		if q.SeenBy == "" || slices.ContainsFunc(h.Secrets, func(secret bus.HookSecretInfo) bool {
			k, err := bus.ParseUserKey(secret.SeenBy)
			return err == nil && viewer.HasKey(k)
		}) {
			out = append(out, h)
		}
	}
	return out, nil
}

// HooksWithKnownSecret returns the hooks that need attention after user k has lost access to room id, or to any room if
// id is empty. These are:
//   - webhooks through which the user could still post without having write access, because the user has seen a valid
//     secret
//   - read tokens that were shown to the user and have stopped working
func (s State) HooksWithKnownSecret(k bus.UserKey, id bus.RoomID) []bus.HookInfo {
	u, _, _ := s.User(k)
	if id == "" && u.ExpiresAt != nil && u.ExpiresAt.After(s.Now) {
		s.Now = *u.ExpiresAt // look ahead, to include the webhooks that will outlive the user's access
	}

	isAdmin := u.Role == bus.Admin && u.ActiveAt(s.Now) // admins may create hooks in every room
	mayPublish := func(k bus.UserKey, id bus.RoomID) bool {
		a, err := s.Access(k)
		return err == nil && a != nil && a.MayPublish(id, s.Now)
	}

	seenHooks, _ := s.Hooks(bus.HookQuery{Room: id, SeenBy: k.NKey()}) // only an unknown username causes an error, and this is a key
	person := s.Person(k)
	for i, h := range seenHooks {
		newestViewer, err := bus.ParseUserKey(h.Secrets[0].SeenBy)
		seenHooks[i].SeenOnlyOld = err != nil || !person.HasKey(newestViewer)
	}

	return slices.DeleteFunc(seenHooks, func(h bus.HookInfo) bool {
		if h.Reads {
			return !h.Stopped // keep a read token only if it has become invalid
		}

		// Drop the webhook if the user can post there anyway, or if the webhook itself can't.
		return isAdmin || mayPublish(k, h.Room) || !mayPublish(h.SignPub, h.Room)
	})
}

// HookInfo returns the API representation of the webhook or read token u. If u is active, that includes who has seen
// each of its valid secrets, and when each secret expires.
func HookInfo(s State, u UserRevision) bus.HookInfo {
	info := bus.HookInfo{
		Room: u.Hook.Room, Name: u.Hook.Name, Handle: u.Handle, SignPub: u.Key, NKey: u.Key.NKey(),
		Topic: u.Hook.Topic, Template: u.Hook.Template,
		CreatedAt: u.CreatedAt, CreatedBy: u.CreatedBy, ExpiresAt: u.ExpiresAt, Secrets: []bus.HookSecretInfo{},
		Revision: u.Revision, Signed: u.Hook.Signed, Reads: u.Hook.Reads, ExpectSeconds: u.Hook.ExpectSeconds,
	}
	if !u.ActiveAt(s.Now) {
		return info
	}

	validSecrets := u.Hook.ValidSecrets(s.Now)

	// A read token (Hook.Reads) works only while the user who saw its secret stays in the room.
	info.Stopped = u.Hook.Reads && !slices.ContainsFunc(validSecrets, func(secret record.HookSecret) bool {
		return creatorStayedMember(s, info.Room, secret)
	})

	// A secret is valid until its own expiry or the hook's, whichever is earlier.
	for _, secret := range validSecrets {
		secretInfo := bus.HookSecretInfo{SeenBy: secret.SeenBy, MadeAt: secret.MadeAt, Until: u.ExpiresAt}
		if secret.Until != nil && (u.ExpiresAt == nil || secret.Until.Before(*u.ExpiresAt)) {
			secretInfo.Until = secret.Until
		}
		if k, err := bus.ParseUserKey(secret.SeenBy); err == nil {
			viewer, _, _ := s.User(k)
			secretInfo.Handle = viewer.Handle
		}
		info.Secrets = append(info.Secrets, secretInfo)
	}
	return info
}

// CountHooksCreatedBy returns the number of unrevoked webhooks in active rooms that p has created with any of their keys.
func (s State) CountHooksCreatedBy(p Person) int64 {
	live, _ := s.countHooks(p)
	return int64(live)
}

// countHooks counts the webhooks that p created with any of their keys. A hook is live if it isn't revoked and its room
// is active, and otherwise retired.
func (s State) countHooks(p Person) (live, retired int) {
	for e := range withPrefix(s.table.hooks, "") { // the empty prefix selects all hooks
		creator, err := bus.ParseUserKey(e.user.CreatedBy)
		if err != nil || !p.HasKey(creator) {
			continue
		}

		room, _, _ := s.Room(e.user.Hook.Room)
		if e.user.Status != bus.Revoked && room.Status == bus.RoomActive {
			live++
		} else {
			retired++
		}
	}
	return live, retired
}
