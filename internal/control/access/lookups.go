package access

import (
	"iter"
	"slices"
	"strings"

	"unibus.internal/bus"
)

// The lookups in this file use indexes, so their cost depends on the size of the result, not on the number of users and
// members.

// indexOp says whether a record enters or leaves the Table's indexes.
type indexOp int

const (
	addToIndex indexOp = iota
	removeFromIndex
)

// updateMemberIndexes adds the membership e to the lookup structures that apply, or removes it from them: the indexes of
// owners, invitations and temporary members, and the count of its room's permanent members. (setIf stores an entry if
// its last argument is true, and deletes it otherwise.)
func (t *Table) updateMemberIndexes(e *entry, op indexOp) {
	add := op == addToIndex
	membership := &e.member.fields

	// Afterwards is the role that the member gets when a temporary role expires.
	if membership.Role == bus.Owner || membership.Afterwards == bus.Owner {
		setIf(t.owners, e.key, e, add)
	}
	if membership.Status == bus.Invited {
		setIf(t.invited, e.key, e, add)
	}

	switch {
	case membership.ExpiresAt != nil:
		setIf(t.temporaryByExpiry, expiryIndexKey(e), e, add)
		setIf(t.temporaryByKey, e.key, e, add)
	case membership.Status == bus.Present:
		room, _, _ := splitMemberKey(e.key)
		count, _ := t.permanentCount.Get(room)
		if add {
			count++
		} else {
			count--
		}
		setIf(t.permanentCount, room, count, count > 0)
	}
}

// indexUser adds the user record e to the indexes of single sign-on accounts, key rotations, logins, creators and
// traits, or removes it.
func (t *Table) indexUser(e *entry, op indexOp) {
	add := op == addToIndex
	u := e.user

	// Account is the user's single sign-on identity. Each index key ends with the record's own key, which makes it
	// unique.
	if u.Account != nil {
		setIf(t.accounts, accountPrefix(u.Account.Subject)+string(u.Handle)+" "+e.key, e, add)
	}
	if u.Rotates != nil { // the old key that this one replaces
		setIf(t.rotations, u.Rotates.Hex()+" "+string(u.Handle)+" "+e.key, e, add)
	}
	t.indexLogins(e, op)
	t.indexCreators(e, op)
	for trait := range traitsOf(u) {
		t.usersByTrait.update(string(trait), e, op)
	}
}

// setIf stores v under key if set is true, and otherwise deletes key.
func setIf[V any](in index[V], key string, v V, set bool) {
	if set {
		in.Set(key, v)
	} else {
		in.Delete(key)
	}
}

// accountPrefix returns the prefix in Table.accounts for the users with this single sign-on subject, at any identity
// provider. A subject may contain any character, so callers must still compare it.
func accountPrefix(subject string) string { return subject + "\x00" }

// countPresent returns the number of current members of a room. Permanent members are already counted in the table.
// Temporary ones are checked one by one, because they may have expired.
func (s State) countPresent(id bus.RoomID) int {
	n, _ := s.table.permanentCount.Get(string(id))
	for e := range withPrefix(s.table.temporaryByKey, memberKeyPrefix(id)) {
		if s.asMember(e).Status == bus.Present {
			n++
		}
	}
	return n
}

// owners returns the present owners of a room, sorted by key.
func (s State) owners(id bus.RoomID) []MembershipRevision {
	return slices.DeleteFunc(s.memberships(s.table.owners, memberKeyPrefix(id)), func(m MembershipRevision) bool {
		return m.Status != bus.Present || m.Role != bus.Owner
	})
}

// InvitationsTo returns the memberships of a room whose status is Invited, sorted by key. Some may be invalid: see
// State.Invitation.
func InvitationsTo(s State, id bus.RoomID) []MembershipRevision {
	return slices.DeleteFunc(s.memberships(s.table.invited, memberKeyPrefix(id)), func(m MembershipRevision) bool {
		return m.Status != bus.Invited
	})
}

// SelectMembers looks up a few members of room id without listing the whole room. It returns the memberships of user,
// which is a username, a key, or "" for nobody. With includeOwners, it also returns the current owners. Invited and
// former members are left out unless includeAbsent is true.
func SelectMembers(s State, id bus.RoomID, includeAbsent bool, user string, includeOwners bool) []bus.MemberInfo {
	var selectedKeys []bus.UserKey
	if k, err := bus.ParseUserKey(user); err == nil {
		selectedKeys = append(selectedKeys, k)
	} else if user != "" {
		// After a key rotation, several keys share one username. The index is keyed by "<username> <key>".
		for e := range withPrefix(s.table.usersByHandle, user+" ") {
			selectedKeys = append(selectedKeys, e.user.Key)
		}
	}
	if includeOwners {
		for _, m := range s.owners(id) {
			selectedKeys = append(selectedKeys, m.User)
		}
	}

	// Load each key's membership once. Compact removes duplicates in place, so it works on a copy: the list is used
	// again below.
	slices.SortFunc(selectedKeys, func(a, b bus.UserKey) int { return slices.Compare(a[:], b[:]) })
	var members []MembershipRevision
	for _, k := range slices.Compact(slices.Clone(selectedKeys)) {
		if m, revision, ok := s.Membership(id, k); ok {
			members = append(members, MembershipRevision{m, revision})
		}
	}

	// memberInfos converts the memberships for the API, but also appends every webhook of the room. Remove the webhooks
	// whose key (SignPub) wasn't selected.
	return slices.DeleteFunc(memberInfos(s, id, members, includeAbsent), func(m bus.MemberInfo) bool {
		return m.Kind().IsHook() && !slices.Contains(selectedKeys, m.SignPub)
	})
}

// UsersAfter yields the users in the order of their hex-encoded keys, starting with the first key that is greater than
// after.
func UsersAfter(s State, after string) iter.Seq[UserRevision] {
	return func(yield func(UserRevision) bool) {
		s.table.records.Ascend(after, func(key string, e *entry) bool {
			if strings.HasPrefix(key, memberPrefix) { // all hex keys come before the memberships
				return false
			}

			// Skip other kinds of records, and the starting key itself.
			return e.user == nil || key == after || yield(e.asUser())
		})
	}
}
