package access

import (
	"iter"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/typo"
	"unibus.internal/internal/control/record"
)

// maxSortedMatches is the most users that UsersWithPrefix sorts. Each page would repeat that work, so with more it is
// cheaper to read all users in the order of their keys until the page is full.
const maxSortedMatches = 2000

// CandidateUsers yields the users who may match q, and whose hex keys are greater than q.After, sorted by key. It uses
// the best index for the filters in q, so the caller must still apply all of them.
func CandidateUsers(s State, q bus.UserQuery) iter.Seq[UserRevision] {
	switch {
	case q.SimilarTo != "":
		return usersSimilarTo(s, q.SimilarTo, q.After)
	case q.Prefix != "":
		return UsersWithPrefix(s, q.Prefix, q.After)
	case q.Role == bus.Admin:
		return usersWithAfter(s, IsAdmin, q.After)
	case q.Invite != "":
		return enrolledUsersAfter(s, q.Invite, q.After)
	case q.Status == bus.Revoked || q.Status == bus.Suspended:
		return usersWithAfter(s, MayBeInactive, q.After)
	}
	return UsersAfter(s, q.After)
}

// MatchesNameAndInvite reports whether u passes the filters of q for the username and the invite.
func MatchesNameAndInvite(u *record.User, q bus.UserQuery) bool {
	return strings.HasPrefix(string(u.Handle), q.Prefix) &&
		(q.SimilarTo == "" || typo.IsOneApart(string(u.Handle), q.SimilarTo)) &&
		(q.Invite == "" || (u.Enrollment != nil && u.Enrollment.Invite == q.Invite))
}

// usersSimilarTo compares name with every username, but reads only the records of those that are one typo away.
func usersSimilarTo(s State, name, after string) iter.Seq[UserRevision] {
	var found []*entry
	s.table.usersByHandle.Scan(func(indexKey string, e *entry) bool {
		if username, _, _ := strings.Cut(indexKey, " "); typo.IsOneApart(username, name) {
			found = append(found, e)
		}
		return true
	})
	return inKeyOrder(found, after)
}

func enrolledUsersAfter(s State, invite, after string) iter.Seq[UserRevision] {
	prefix := invite + " "
	return func(yield func(UserRevision) bool) {
		s.table.enrolled.Ascend(prefix+after, func(indexKey string, e *entry) bool {
			return strings.HasPrefix(indexKey, prefix) && (e.key == after || yield(e.asUser()))
		})
	}
}

// UsersWithPrefix yields the users whose usernames begin with prefix, and whose hex keys are greater than after. They
// are sorted by key.
func UsersWithPrefix(s State, prefix, after string) iter.Seq[UserRevision] {
	if prefix == "" {
		return UsersAfter(s, after)
	}

	var found []*entry
	for e := range withPrefix(s.table.usersByHandle, prefix) {
		if len(found) == maxSortedMatches {
			return scanForPrefix(s, prefix, after)
		}
		if strings.HasPrefix(string(e.user.Handle), prefix) { // the index's keys continue after the username
			found = append(found, e)
		}
	}
	return inKeyOrder(found, after)
}

func scanForPrefix(s State, prefix, after string) iter.Seq[UserRevision] {
	return func(yield func(UserRevision) bool) {
		for u := range UsersAfter(s, after) {
			if strings.HasPrefix(string(u.Handle), prefix) && !yield(u) {
				return
			}
		}
	}
}

// UsersWithKeys yields the users who have the given keys, along with any other keys under the same usernames, which key
// rotations leave behind. It yields only hex keys that are greater than after, in order, and ignores unknown keys.
func UsersWithKeys(s State, keys []bus.UserKey, after string) iter.Seq[UserRevision] {
	var found []*entry
	for _, k := range keys {
		if u := s.table.find(k.Hex()).user; u != nil {
			found = slices.AppendSeq(found, withPrefix(s.table.usersByHandle, string(u.Handle)+" "))
		}
	}
	return inKeyOrder(found, after)
}

// inKeyOrder sorts users, and yields those whose hex keys are greater than after, once each.
func inKeyOrder(users []*entry, after string) iter.Seq[UserRevision] {
	slices.SortFunc(users, func(a, b *entry) int { return strings.Compare(a.key, b.key) })
	users = slices.Compact(users)
	return func(yield func(UserRevision) bool) {
		for _, e := range users {
			if e.key > after && !yield(e.asUser()) {
				return
			}
		}
	}
}
