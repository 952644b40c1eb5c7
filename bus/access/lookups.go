package access

import (
	"iter"
	"slices"
	"strings"

	"unibus.internal/bus"
)

// The lookups in this file cost what they return, whatever the number of users and members.

// indexMember adds a readable membership to the indexes of its room, or removes it from them.
func (t *Table) indexMember(e *entry, add bool) {
	m := &e.member.rest
	if m.Role == bus.Owner || m.Afterwards == bus.Owner {
		setIf(t.owners, e.key, e, add)
	}
	if m.Status == bus.Invited {
		setIf(t.invited, e.key, e, add)
	}
	switch {
	case m.ExpiresAt != nil:
		setIf(t.expiring, expiryIndexKey(e), e, add)
		setIf(t.temporary, e.key, e, add)
	case m.Status == bus.Present:
		room, _, _ := splitMemberKey(e.key)
		n, _ := t.permanentCount.Get(room)
		if n--; add {
			n += 2
		}
		setIf(t.permanentCount, room, n, n > 0)
	}
}

// indexUser adds a readable user to the indexes of accounts and rotations, or removes it from them.
func (t *Table) indexUser(e *entry, add bool) {
	u := e.user
	if u.Account != nil {
		setIf(t.accounts, accountPrefix(u.Account.Subject)+string(u.Handle)+" "+e.key, e, add)
	}
	if u.Rotates != nil {
		setIf(t.rotations, u.Rotates.Hex()+" "+string(u.Handle)+" "+e.key, e, add)
	}
	t.indexLogins(e, add)
}

func setIf[V any](in index[V], key string, v V, set bool) {
	if set {
		in.Set(key, v)
	} else {
		in.Delete(key)
	}
}

// accountPrefix begins the keys in Table.accounts of the users with this subject, at any provider. A subject may contain any
// character, so callers compare it again.
func accountPrefix(subject string) string { return subject + "\x00" }

// countPresent returns the number of present members of a room.
func (s State) countPresent(id bus.RoomID) int {
	n, _ := s.table.permanentCount.Get(string(id))
	for e := range withPrefix(s.table.temporary, memberKeyPrefix(id)) {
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

// SelectMembers returns a part of the result of MemberInfos: the entries of user, a handle or key that may be empty, and those
// of the present owners if owners is true.
func SelectMembers(s State, id bus.RoomID, all bool, user string, owners bool) []bus.MemberInfo {
	var keys []bus.UserKey
	if k, err := bus.ParseUserKey(user); err == nil {
		keys = append(keys, k)
	} else if user != "" {
		for e := range withPrefix(s.table.usersByHandle, user+" ") {
			keys = append(keys, e.user.Key)
		}
	}
	if owners {
		for _, m := range s.owners(id) {
			keys = append(keys, m.User)
		}
	}
	slices.SortFunc(keys, func(a, b bus.UserKey) int { return slices.Compare(a[:], b[:]) })
	var members []MembershipRevision
	for _, k := range slices.Compact(slices.Clone(keys)) {
		if m, revision, ok := s.Membership(id, k); ok {
			members = append(members, MembershipRevision{m, revision})
		}
	}
	return slices.DeleteFunc(memberInfos(s, id, members, all), func(m bus.MemberInfo) bool {
		return m.Kind().IsHook() && !slices.Contains(keys, m.SignPub)
	})
}

// UsersAfter yields the users whose key in hex sorts after the text after, in the order of their keys.
func UsersAfter(s State, after string) iter.Seq[UserRevision] {
	return func(yield func(UserRevision) bool) {
		s.table.records.Ascend(after, func(key string, e *entry) bool {
			if strings.HasPrefix(key, memberPrefix) { // all hex keys come before the memberships
				return false
			}
			return e.user == nil || key == after || yield(e.asUser())
		})
	}
}
