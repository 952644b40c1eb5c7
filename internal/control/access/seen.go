package access

import (
	"cmp"
	"maps"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// SeenIndex lists the credentials of a State by the nkey that created or saw them. Building it reads all users once, so
// use one index to ask about many users.
type SeenIndex struct {
	state     State
	machines  map[string][]UserRevision
	unmarked  map[string][]record.User // may be applications, but aren't marked as machines
	tokens    map[string][]bus.LoginTokenInfo
	workloads map[string][]bus.WorkloadInfo
	issuers   map[string][]bus.IssuerName
	hooks     map[string][]bus.HookInfo
}

// NewSeenIndex indexes the credentials in s that still work, and all machine users.
func NewSeenIndex(s State) *SeenIndex {
	index := NewSeenHookIndex(s)
	index.addUsers()
	index.addLogins()
	index.addIssuers()
	return index
}

// NewSeenIndexFor returns an index that is complete only for user k. Most users have created nothing for anybody else,
// and then it doesn't take reading all users.
func NewSeenIndexFor(s State, k bus.UserKey) *SeenIndex {
	for nkey := range s.keyAndFormerKeys(k) {
		if _, isCreator := s.table.creatorCounts.Get(nkey); isCreator {
			return NewSeenIndex(s)
		}
	}
	index := NewSeenHookIndex(s)
	index.addIssuers()
	return index
}

// countCreators counts who created the user record e and its logins in Table.creatorCounts, or takes that back. It must
// cover every creator that addUsers and addLogins index, except for users' own tokens, which SeenBy never lists.
func (t *Table) countCreators(e *entry, op indexOp) {
	count := func(creator string) {
		n, _ := t.creatorCounts.Get(creator)
		if op == addToIndex {
			n++
		} else {
			n--
		}
		setIf(t.creatorCounts, creator, n, n > 0)
	}

	count(e.user.CreatedBy)
	for _, token := range e.user.LoginTokens() {
		if token.CreatedBy != e.user.Key.NKey() {
			count(token.CreatedBy)
		}
	}
	for _, w := range e.user.WorkloadLogins() {
		count(w.CreatedBy)
	}
}

// NewSeenHookIndex indexes only the hooks in s, which doesn't take reading all users. Its SeenBy lists the hooks whose
// secret a user has seen themselves.
func NewSeenHookIndex(s State) *SeenIndex {
	index := &SeenIndex{
		state: s, machines: map[string][]UserRevision{}, unmarked: map[string][]record.User{}, tokens: map[string][]bus.LoginTokenInfo{},
		workloads: map[string][]bus.WorkloadInfo{}, issuers: map[string][]bus.IssuerName{}, hooks: map[string][]bus.HookInfo{},
	}
	index.addHooks()
	return index
}

func (index *SeenIndex) addUsers() {
	for u := range UsersAfter(index.state, "") {
		switch kind := u.Kind(); {
		case kind.IsMachine(): // even if it is revoked, because what was created with its key may still work
			creator := index.state.creatorOfKey(u.User)
			index.machines[creator] = append(index.machines[creator], u)
		case !kind.IsHook() && !kind.UsesSSO() && u.Status != bus.Revoked:
			creator := index.state.creatorOfKey(u.User)
			index.unmarked[creator] = append(index.unmarked[creator], u.User)
		}
	}
}

func (index *SeenIndex) addLogins() {
	now := index.state.Now
	for _, u := range index.state.UsersWithLogins() {
		for _, t := range u.LoginTokens() {
			if u.TokenEnd(t, now) == "" {
				index.tokens[t.CreatedBy] = append(index.tokens[t.CreatedBy], TokenInfo(u, t, now))
			}
		}
	}

	for _, w := range index.state.WorkloadLogins() {
		if w.Ended == "" {
			index.workloads[w.CreatedBy] = append(index.workloads[w.CreatedBy], w)
		}
	}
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
func SeenBy(s State, k bus.UserKey) bus.Credentials { return NewSeenIndexFor(s, k).SeenBy(k) }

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
	for _, u := range index.machinesAddedBy(person, userKeys) {
		userAndMachineKeys[u.Key.NKey()] = true
		if u.Status != bus.Revoked && !u.KeyDisabled {
			seen.Keys = append(seen.Keys, index.state.UserInfo(u))
		}
	}

	for _, nkey := range slices.Sorted(maps.Keys(userAndMachineKeys)) {
		for _, u := range index.unmarked[nkey] {
			if !person.HasKey(u.Key) {
				seen.UnmarkedUsers = append(seen.UnmarkedUsers, u.Handle)
			}
		}
		for _, t := range index.tokens[nkey] {
			if holder, _ := index.state.TokenHolder(t.ID); !person.HasKey(holder.Key) {
				seen.Tokens = append(seen.Tokens, t)
			}
		}
		for _, hook := range index.hooks[nkey] {
			seen.Hooks = append(seen.Hooks, withHowSeen(hook, userKeys, userAndMachineKeys))
		}
		seen.Workloads = append(seen.Workloads, index.workloads[nkey]...)
		seen.Issuers = append(seen.Issuers, index.issuers[nkey]...)
	}
	return sortedCredentials(seen)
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
	for _, u := range NewSeenIndex(s).machinesAddedBy(person, held) {
		held[u.Key.NKey()] = true
	}
	return held
}

// machinesAddedBy returns the machine users whose key was registered by one of nkeys, which are person's keys, or by
// another such machine user. It includes keys that are now revoked or disabled, because what was created with them may
// still work.
func (index *SeenIndex) machinesAddedBy(person Person, nkeys map[string]bool) (added []UserRevision) {
	// Search breadth first, with creators as the queue. Each machine has one creator, and none of person's keys is added
	// to the queue, so no creator is visited twice.
	for creators := slices.Sorted(maps.Keys(nkeys)); len(creators) > 0; creators = creators[1:] {
		for _, u := range index.machines[creators[0]] {
			if nkey := u.Key.NKey(); !person.HasKey(u.Key) && !nkeys[nkey] {
				added = append(added, u)
				creators = append(creators, nkey)
			}
		}
	}
	return added
}

// creatorOfKey returns who registered u's key. No record says whether they also generated it. If the user has replaced their
// key themselves, it returns who registered the former key, because anybody who had that key could have made the replacement.
func (s State) creatorOfKey(u record.User) string {
	for seen := map[bus.UserKey]bool{}; IsSelfRotated(u) && !seen[u.Key]; u, _, _ = s.User(*u.Rotates) {
		seen[u.Key] = true // damaged records may form a cycle
	}
	return u.CreatedBy
}
