package access

import (
	"cmp"
	"maps"
	"slices"

	"unibus.internal/bus"
)

// UserAccess describes the record u for bus.ConsequencesOf, with the rooms that its key has in s. It leaves Seen empty: see SeenBy.
func UserAccess(s State, u bus.User) bus.UserAccess {
	_, revision, _ := s.User(u.Key)
	out := bus.UserAccess{User: s.UserInfo(UserRevision{u, revision}), Grants: GrantInfos(u, s.Now, false)}
	if a, _ := s.Access(u.Key); a != nil { // an unreadable record gives no room
		out.Rooms = a.roomGrants()
	}
	for _, t := range u.LoginTokens() {
		out.Tokens = append(out.Tokens, TokenInfo(u, t, s.Now))
	}
	out.Workloads = workloadInfos(u, s.Now)
	return out
}

// SeenBy returns the machines, login tokens and hooks whose secret user k may know, because they made or saw it with this key or
// an earlier one. They may also have kept the key of a machine that they added, so the result includes what was made or seen
// with such a key. It lists no invites, because most of them are not part of the State.
func SeenBy(s State, k bus.UserKey) (seen bus.Credentials) {
	isOwn := map[string]bool{}
	for u, _, ok := s.User(k); ok && !isOwn[u.Key.NKey()]; { // damaged records may form a cycle
		isOwn[u.Key.NKey()] = true
		if u.Rotates != nil {
			u, _, ok = s.User(*u.Rotates)
		}
	}
	person := s.Person(k)
	isTheirs := maps.Clone(isOwn)
	machines := s.machinesAddedBy(person, isOwn)
	for _, u := range machines {
		isTheirs[u.Key.NKey()] = true
		if u.Status != bus.Revoked && !u.KeyDisabled {
			seen.Keys = append(seen.Keys, s.UserInfo(u))
		}
	}
	slices.SortStableFunc(seen.Keys, func(a, b bus.UserInfo) int { return cmp.Compare(a.Handle, b.Handle) })
	for _, u := range s.UsersWithLogins() {
		for _, t := range u.LoginTokens() {
			if isTheirs[t.CreatedBy] && !person.HasKey(u.Key) && u.TokenEnd(t, s.Now) == "" {
				seen.Tokens = append(seen.Tokens, TokenInfo(u, t, s.Now))
			}
		}
	}
	for _, w := range s.WorkloadLogins() {
		if isTheirs[w.CreatedBy] && w.Ended == "" {
			seen.Workloads = append(seen.Workloads, w)
		}
	}
	for _, i := range s.Issuers() {
		if isTheirs[i.ChangedBy] && !i.Removed {
			seen.Issuers = append(seen.Issuers, i.Name)
		}
	}
	hooks, _ := s.Hooks(bus.HookQuery{}) // only an unknown user causes an error
	for _, h := range hooks {
		room, _, _ := s.Room(h.Room)
		i := slices.IndexFunc(h.Secrets, func(secret bus.HookSecretInfo) bool { return isTheirs[secret.SeenBy] })
		if i < 0 || room.Status != bus.RoomActive {
			continue
		}
		if !slices.ContainsFunc(h.Secrets, func(secret bus.HookSecretInfo) bool { return isOwn[secret.SeenBy] }) {
			h.SeenThrough = h.Secrets[i].Handle
		}
		seen.Hooks = append(seen.Hooks, h)
	}
	return seen
}

// KeysHeldBy returns the nkeys whose seed the person may have: their own, and those of the machines that SeenBy follows.
func KeysHeldBy(s State, person Person) map[string]bool {
	held := map[string]bool{}
	for k := range person.keys {
		held[k.NKey()] = true
	}
	for _, u := range s.machinesAddedBy(person, held) {
		held[u.Key.NKey()] = true
	}
	return held
}

// machinesAddedBy returns the machines whose key was registered with one of the person's nkeys, or with the key of such a machine.
// It includes keys that are now revoked or disabled, because what was created with them may still work.
func (s State) machinesAddedBy(person Person, nkeys map[string]bool) (added []UserRevision) {
	byCreator := map[string][]UserRevision{}
	for u := range UsersAfter(s, "") {
		if u.Kind().IsMachine() && !person.HasKey(u.Key) {
			creator := s.creatorOfKey(u.User)
			byCreator[creator] = append(byCreator[creator], u)
		}
	}
	for creators := slices.Sorted(maps.Keys(nkeys)); len(creators) > 0; creators = creators[1:] {
		for _, u := range byCreator[creators[0]] {
			added = append(added, u)
			creators = append(creators, u.Key.NKey())
		}
		delete(byCreator, creators[0])
	}
	return added
}

// creatorOfKey returns who registered u's key. No record says whether they also generated it. If the user has replaced their
// key themselves, it returns who registered the former key, because anybody who had that key could have made the replacement.
func (s State) creatorOfKey(u bus.User) string {
	for seen := map[bus.UserKey]bool{}; IsSelfRotated(u) && !seen[u.Key]; u, _, _ = s.User(*u.Rotates) {
		seen[u.Key] = true
	}
	return u.CreatedBy
}
