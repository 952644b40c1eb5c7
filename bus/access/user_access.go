package access

import (
	"cmp"
	"maps"
	"slices"

	"unibus.internal/bus"
)

// UserAccess summarizes what user u can access, as input for bus.ConsequencesOf. The rooms are those that u's key has
// in s, and the rest comes from u itself. It leaves Seen empty: see SeenBy.
func UserAccess(s State, u bus.User) bus.UserAccess {
	_, revision, _ := s.User(u.Key)
	out := bus.UserAccess{User: s.UserInfo(UserRevision{u, revision}), Grants: GrantInfos(u, s.Now, false /* includeEnded */)}
	if a, _ := s.Access(u.Key); a != nil { // an unreadable record gives no room
		out.Rooms = a.roomGrants()
	}

	for _, t := range u.LoginTokens() {
		out.Tokens = append(out.Tokens, TokenInfo(u, t, s.Now))
	}
	out.Workloads = workloadInfos(u, s.Now)
	return out
}

// SeenBy answers the question "which secrets could user k still use after being revoked?". It returns other users'
// credentials that k has created or seen, and that still work: machine users' keys, login tokens and webhooks. It also
// returns the workload logins that k created, the token issuers that k was the last to change, and the users that k may
// have set up for an application without marking them as machines.
//
// It lists no invites, because most of them aren't part of the State.
func SeenBy(s State, k bus.UserKey) (seen bus.Credentials) {
	// Collect k and the user's earlier keys, by following Rotates from each key to the one that it replaced.
	userKeys := map[string]bool{}

	// At the oldest key, u stays the same. The loop then ends because that key is already in the set, which also guards
	// against a cycle in damaged records.
	for u, _, ok := s.User(k); ok && !userKeys[u.Key.NKey()]; {
		userKeys[u.Key.NKey()] = true
		if u.Rotates != nil {
			u, _, ok = s.User(*u.Rotates)
		}
	}

	// The user may have kept the key of any machine user that they added. So whatever was created or seen with such a
	// key counts too.
	person := s.Person(k) // recognizes all of the user's own keys, even those newer than k
	userAndMachineKeys := maps.Clone(userKeys)
	machines := s.machinesAddedBy(person, userKeys)
	for _, u := range machines {
		userAndMachineKeys[u.Key.NKey()] = true
		if u.Status != bus.Revoked && !u.KeyDisabled {
			seen.Keys = append(seen.Keys, s.UserInfo(u))
		}
	}
	slices.SortStableFunc(seen.Keys, func(a, b bus.UserInfo) int { return cmp.Compare(a.Handle, b.Handle) })
	seen.UnmarkedUsers = s.unmarkedUsersAddedBy(person, userAndMachineKeys)

	// Find other users' login tokens that were created with those keys. An empty end reason, here and for workload
	// logins, means that the credential still works.
	for _, u := range s.UsersWithLogins() {
		for _, t := range u.LoginTokens() {
			if userAndMachineKeys[t.CreatedBy] && !person.HasKey(u.Key) && u.TokenEnd(t, s.Now) == "" {
				seen.Tokens = append(seen.Tokens, TokenInfo(u, t, s.Now))
			}
		}
	}

	for _, workload := range s.WorkloadLogins() {
		if userAndMachineKeys[workload.CreatedBy] && workload.Ended == "" {
			seen.Workloads = append(seen.Workloads, workload)
		}
	}
	for _, issuer := range s.Issuers() {
		if userAndMachineKeys[issuer.ChangedBy] && !issuer.Removed {
			seen.Issuers = append(seen.Issuers, issuer.Name)
		}
	}

	// Find the webhooks in active rooms that have a secret which was shown to one of those keys.
	hooks, _ := s.Hooks(bus.HookQuery{}) // only an unknown user causes an error
	for _, hook := range hooks {
		room, _, _ := s.Room(hook.Room)
		i := slices.IndexFunc(hook.Secrets, func(secret bus.HookSecretInfo) bool { return userAndMachineKeys[secret.SeenBy] })
		if i < 0 || room.Status != bus.RoomActive {
			continue
		}

		// If it was shown only to a machine user, say which.
		if !slices.ContainsFunc(hook.Secrets, func(secret bus.HookSecretInfo) bool { return userKeys[secret.SeenBy] }) {
			hook.SeenThrough = hook.Secrets[i].Handle
		}
		seen.Hooks = append(seen.Hooks, hook)
	}
	return seen
}

// KeysHeldBy returns the nkeys whose seed person may have: their own keys, and those of the machine users that they
// added, directly or through another such machine user.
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

// machinesAddedBy returns the machine users whose key was registered by one of nkeys, which are person's keys, or by
// another such machine user. It includes keys that are now revoked or disabled, because what was created with them may
// still work.
func (s State) machinesAddedBy(person Person, nkeys map[string]bool) (added []UserRevision) {
	byCreator := map[string][]UserRevision{}
	for u := range UsersAfter(s, "") {
		if u.Kind().IsMachine() && !person.HasKey(u.Key) {
			creator := s.creatorOfKey(u.User)
			byCreator[creator] = append(byCreator[creator], u)
		}
	}

	// Search breadth first, with creators as the queue.
	for creators := slices.Sorted(maps.Keys(nkeys)); len(creators) > 0; creators = creators[1:] {
		for _, u := range byCreator[creators[0]] {
			added = append(added, u)
			creators = append(creators, u.Key.NKey())
		}
		delete(byCreator, creators[0]) // visit each creator only once
	}
	return added
}

// unmarkedUsersAddedBy returns the sorted names of the users who aren't marked as machines, and whose key was registered
// by one of nkeys or with their invite. It leaves out person, revoked users, and people who use single sign-on.
func (s State) unmarkedUsersAddedBy(person Person, nkeys map[string]bool) (names []bus.Handle) {
	for u := range UsersAfter(s, "") {
		kind := u.Kind()
		mayBeApplication := !kind.IsMachine() && !kind.IsHook() && !kind.UsesSSO()
		if mayBeApplication && u.Status != bus.Revoked && !person.HasKey(u.Key) && nkeys[s.creatorOfKey(u.User)] {
			names = append(names, u.Handle)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// creatorOfKey returns who registered u's key. No record says whether they also generated it. If the user has replaced their
// key themselves, it returns who registered the former key, because anybody who had that key could have made the replacement.
func (s State) creatorOfKey(u bus.User) string {
	for seen := map[bus.UserKey]bool{}; IsSelfRotated(u) && !seen[u.Key]; u, _, _ = s.User(*u.Rotates) {
		seen[u.Key] = true // damaged records may form a cycle
	}
	return u.CreatedBy
}
