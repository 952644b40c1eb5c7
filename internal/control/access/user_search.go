package access

import (
	"iter"
	"slices"
	"strings"

	"unibus.internal/bus"
)

// maxSortedMatches is the most users that UsersWithPrefix sorts. Each page would repeat that work, so with more it is
// cheaper to read all users in the order of their keys until the page is full.
const maxSortedMatches = 2000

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
