package access

import (
	"cmp"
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
// an earlier one. The result lists no invites, because most of them are not part of the State.
func SeenBy(s State, k bus.UserKey) (seen bus.Credentials) {
	isTheirs := map[string]bool{}
	for u, _, ok := s.User(k); ok && !isTheirs[u.Key.NKey()]; { // damaged records may form a cycle
		isTheirs[u.Key.NKey()] = true
		if u.Rotates != nil {
			u, _, ok = s.User(*u.Rotates)
		}
	}
	person := s.Person(k)
	for u := range UsersAfter(s, "") {
		isOtherMachine := u.Kind().IsMachine() && !person.HasKey(u.Key)
		if isOtherMachine && u.Status != bus.Revoked && isTheirs[s.creatorOfKey(u.User)] {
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
	hooks, _ := s.Hooks(bus.HookQuery{SeenBy: k.NKey()}) // SeenBy is a key, and only an unknown handle causes an error
	for _, h := range hooks {
		room, _, _ := s.Room(h.Room)
		isKnown := slices.ContainsFunc(h.Secrets, func(secret bus.HookSecretInfo) bool { return isTheirs[secret.SeenBy] })
		if isKnown && room.Status == bus.RoomActive {
			seen.Hooks = append(seen.Hooks, h)
		}
	}
	return seen
}

// creatorOfKey returns who registered u's key. No record says whether they also generated it. If the user has replaced their
// key themselves, it returns who registered the former key, because anybody who had that key could have made the replacement.
func (s State) creatorOfKey(u bus.User) string {
	for seen := map[bus.UserKey]bool{}; IsSelfRotated(u) && !seen[u.Key]; u, _, _ = s.User(*u.Rotates) {
		seen[u.Key] = true
	}
	return u.CreatedBy
}
