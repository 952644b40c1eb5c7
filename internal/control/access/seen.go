package access

import (
	"cmp"
	"maps"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// SeenIndex finds the credentials of a State by the nkey that created or saw them. Building it reads all hooks and
// issuers, so use one index to ask about many users.
type SeenIndex struct {
	state   State
	issuers map[string][]bus.IssuerName
	hooks   map[string][]bus.HookInfo
}

// NewSeenIndex indexes the credentials in s that still work.
func NewSeenIndex(s State) *SeenIndex {
	index := &SeenIndex{state: s, issuers: map[string][]bus.IssuerName{}, hooks: map[string][]bus.HookInfo{}}
	index.addHooks()
	index.addIssuers()
	return index
}

// indexCreators adds the user record e to Table.usersByCreator, or removes it.
func (t *Table) indexCreators(e *entry, op indexOp) {
	update := func(creator string) {
		if creator != "" && creator != record.DirectActor { // nobody asks about these, because they aren't keys
			t.usersByCreator.update(creator, e, op)
		}
	}

	update(e.user.CreatedBy)
	for _, token := range e.user.LoginTokens() {
		update(token.CreatedBy)
	}
	for _, w := range e.user.WorkloadLogins() {
		update(w.CreatedBy)
	}
}

// keysRegisteredBy returns the records of the keys that nkey has registered. No record says whether it also generated
// them. If a user has replaced their key themselves, the new key counts as registered by whoever registered the former
// one, because anybody who had that key could have made the replacement.
func (s State) keysRegisteredBy(nkey string) (keys []*entry) {
	for e := range s.table.usersByCreator.all(nkey) {
		if e.user.CreatedBy == nkey && !IsSelfRotated(*e.user) {
			keys = append(keys, e)
		}
	}

	// A key replaces only one other, and no chain above began with a replacement, so none leads into a cycle.
	for i := 0; i < len(keys); i++ {
		for e := range withPrefix(s.table.rotations, keys[i].key+" ") {
			if IsSelfRotated(*e.user) {
				keys = append(keys, e)
			}
		}
	}
	return keys
}

// unmarkedUsersAddedBy returns the users whose key nkey has registered, and who may be applications although they aren't
// marked as machines. It leaves out person.
func (s State) unmarkedUsersAddedBy(person Person, nkey string) (names []bus.Handle) {
	for _, e := range s.keysRegisteredBy(nkey) {
		kind := e.user.Kind()
		isUnmarked := !kind.IsMachine() && !kind.IsHook() && !kind.UsesSSO()
		if isUnmarked && e.user.Status != bus.Revoked && !person.HasKey(e.user.Key) {
			names = append(names, e.user.Handle)
		}
	}
	return names
}

// tokensCreatedBy returns the working login tokens that nkey has created for users other than person.
func (s State) tokensCreatedBy(person Person, nkey string) (tokens []bus.LoginTokenInfo) {
	for e := range s.table.usersByCreator.all(nkey) {
		if !isCurrentKey(e.user) {
			continue
		}
		for _, t := range e.user.LoginTokens() {
			if t.CreatedBy != nkey || e.user.TokenEnd(t, s.Now) != "" {
				continue
			}
			if holder, _ := s.TokenHolder(t.ID); !person.HasKey(holder.Key) {
				tokens = append(tokens, TokenInfo(*e.user, t, s.Now))
			}
		}
	}
	return tokens
}

// workloadsCreatedBy returns the working workload logins that nkey has created.
func (s State) workloadsCreatedBy(nkey string) (logins []bus.WorkloadInfo) {
	for e := range s.table.usersByCreator.all(nkey) {
		if e.user.Workloads == nil || !s.hasHandle(*e.user) { // the logins of a replaced key are only copies
			continue
		}
		for _, w := range workloadInfos(*e.user, s.Now) {
			if w.CreatedBy == nkey && w.Ended == "" {
				logins = append(logins, w)
			}
		}
	}
	return logins
}

func (index *SeenIndex) addIssuers() {
	for _, issuer := range index.state.Issuers() {
		if !issuer.Removed {
			index.issuers[issuer.ChangedBy] = append(index.issuers[issuer.ChangedBy], issuer.Name)
		}
	}
}

func (index *SeenIndex) addHooks() {
	hooks, _ := index.state.Hooks(bus.HookQuery{}) // only an unknown user causes an error
	for _, hook := range hooks {
		if room, _, _ := index.state.Room(hook.Room); room.Status != bus.RoomActive {
			continue
		}
		for _, secret := range hook.Secrets {
			index.hooks[secret.SeenBy] = append(index.hooks[secret.SeenBy], hook)
		}
	}
}

// SeenBy is like SeenIndex.SeenBy, for a single user.
func SeenBy(s State, k bus.UserKey) bus.Credentials { return NewSeenIndex(s).SeenBy(k) }

// SeenBy answers the question "which secrets could user k still use after being revoked?". It returns other users'
// credentials that k has created or seen, and that still work: machine users' keys, login tokens and webhooks. It also
// returns the workload logins that k created, the token issuers that k was the last to change, and the users that k may
// have set up for an application without marking them as machines.
//
// It lists no invites, because most of them aren't part of the State.
func (index *SeenIndex) SeenBy(k bus.UserKey) (seen bus.Credentials) {
	userKeys := index.state.keyAndFormerKeys(k)
	person := index.state.Person(k) // recognizes all of the user's own keys, even those newer than k

	// The user may have kept the key of any machine user that they added. So whatever was created or seen with such a
	// key counts too.
	userAndMachineKeys := maps.Clone(userKeys)
	for _, u := range index.state.machinesAddedBy(person, userKeys) {
		userAndMachineKeys[u.Key.NKey()] = true
		if u.Status != bus.Revoked && !u.KeyDisabled {
			seen.Keys = append(seen.Keys, index.state.UserInfo(u))
		}
	}

	for _, nkey := range slices.Sorted(maps.Keys(userAndMachineKeys)) {
		seen.UnmarkedUsers = append(seen.UnmarkedUsers, index.state.unmarkedUsersAddedBy(person, nkey)...)
		seen.Tokens = append(seen.Tokens, index.state.tokensCreatedBy(person, nkey)...)
		for _, hook := range index.hooks[nkey] {
			seen.Hooks = append(seen.Hooks, withHowSeen(hook, userKeys, userAndMachineKeys))
		}
		seen.Workloads = append(seen.Workloads, index.state.workloadsCreatedBy(nkey)...)
		seen.Issuers = append(seen.Issuers, index.issuers[nkey]...)
	}
	return sortedCredentials(seen)
}

// HooksSeenBy returns the working hooks whose secret user k has seen themselves, with their current key or a former one.
func (index *SeenIndex) HooksSeenBy(k bus.UserKey) []bus.HookInfo {
	var seen bus.Credentials
	userKeys := index.state.keyAndFormerKeys(k)
	for nkey := range userKeys {
		for _, hook := range index.hooks[nkey] {
			seen.Hooks = append(seen.Hooks, withHowSeen(hook, userKeys, userKeys))
		}
	}
	return sortedCredentials(seen).Hooks
}

// withHowSeen returns hook with the fields that say how much of it a user knows. userKeys are the user's own keys, and
// heldKeys also has those of their machines, one of which has seen a secret of the hook.
func withHowSeen(hook bus.HookInfo, userKeys, heldKeys map[string]bool) bus.HookInfo {
	newestSeen := slices.IndexFunc(hook.Secrets, func(secret bus.HookSecretInfo) bool { return heldKeys[secret.SeenBy] })
	hook.SeenOnlyOld = newestSeen > 0
	if !slices.ContainsFunc(hook.Secrets, func(secret bus.HookSecretInfo) bool { return userKeys[secret.SeenBy] }) {
		hook.SeenThrough = hook.Secrets[newestSeen].Handle
	}
	return hook
}

// sortedCredentials sorts each list in c, and removes the duplicates that two keys or secrets can cause.
func sortedCredentials(c bus.Credentials) bus.Credentials {
	slices.SortStableFunc(c.Keys, func(a, b bus.UserInfo) int { return cmp.Compare(a.Handle, b.Handle) })
	slices.SortStableFunc(c.Tokens, func(a, b bus.LoginTokenInfo) int { return cmp.Compare(a.Handle, b.Handle) })
	slices.SortStableFunc(c.Workloads, func(a, b bus.WorkloadInfo) int { return cmp.Compare(a.Handle, b.Handle) })
	slices.SortFunc(c.Hooks, func(a, b bus.HookInfo) int { return cmp.Or(cmp.Compare(a.Room, b.Room), cmp.Compare(a.Name, b.Name)) })
	slices.Sort(c.Issuers)
	slices.Sort(c.UnmarkedUsers)

	c.Hooks = slices.CompactFunc(c.Hooks, func(a, b bus.HookInfo) bool { return a.SignPub == b.SignPub })
	c.UnmarkedUsers = slices.Compact(c.UnmarkedUsers)
	return c
}

// keyAndFormerKeys returns the nkeys of k and of the keys that it has replaced.
func (s State) keyAndFormerKeys(k bus.UserKey) map[string]bool {
	nkeys := map[string]bool{}

	// At the oldest key, u stays the same. The loop then ends because that key is already in the set, which also guards
	// against a cycle in damaged records.
	for u, _, ok := s.User(k); ok && !nkeys[u.Key.NKey()]; {
		nkeys[u.Key.NKey()] = true
		if u.Rotates != nil {
			u, _, ok = s.User(*u.Rotates)
		}
	}
	return nkeys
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
	// Search breadth first, with creators as the queue. Each machine has one creator, and none of person's keys is added
	// to the queue, so no creator is visited twice.
	for creators := slices.Sorted(maps.Keys(nkeys)); len(creators) > 0; creators = creators[1:] {
		for _, e := range s.keysRegisteredBy(creators[0]) {
			if !e.user.Kind().IsMachine() || person.HasKey(e.user.Key) {
				continue
			}
			if nkey := e.user.Key.NKey(); !nkeys[nkey] {
				added = append(added, e.asUser())
				creators = append(creators, nkey)
			}
		}
	}
	return added
}
