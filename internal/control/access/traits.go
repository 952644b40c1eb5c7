package access

import (
	"cmp"
	"iter"
	"slices"

	"github.com/tidwall/btree"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// This file finds the users who have something unusual, such as an access request, without visiting all the others.

// Trait is a property of a user record. It doesn't depend on the time or on other records, so it only selects the
// candidates for a question such as "whose access has expired?".
type Trait string

const (
	// IsAdmin marks an admin, whether active or not.
	IsAdmin Trait = "admin"
	// MayBeInactive marks a user who isn't active, or who has an expiry.
	MayBeInactive Trait = "inactive"
	// HasTemporaryGrant marks a user with a grant that has an expiry, and isn't marked as ended.
	HasTemporaryGrant Trait = "temporary grant"
	// HasLeafToken marks a user with a login token for a leaf node, whether it works or not.
	HasLeafToken Trait = "leaf token"
	// HasWorkloads marks a user with a workload login, whether it works or not.
	HasWorkloads Trait = "workloads"
	// InvolvesOwners marks a user for whom record.User.UsesOwners is true.
	InvolvesOwners Trait = "owners"

	hasExpiry   Trait = "expiry" // of the user, a grant or a login token
	hasRequests Trait = "requests"
)

// traitsOf yields the traits of u.
func traitsOf(u *record.User) iter.Seq[Trait] {
	isTemporary := func(g record.AccountGrant) bool { return g.ExpiresAt != nil && g.EndedAt == nil }
	hasTemporaryGrant := slices.ContainsFunc(u.AccountGrants(), isTemporary)
	hasTemporaryToken := slices.ContainsFunc(u.LoginTokens(), func(t record.LoginToken) bool { return t.ExpiresAt != nil })

	traits := [...]struct {
		trait   Trait
		applies bool
	}{
		{IsAdmin, u.Role == bus.Admin},
		{MayBeInactive, u.Status != bus.Active || u.ExpiresAt != nil},
		{HasTemporaryGrant, hasTemporaryGrant},
		{HasLeafToken, slices.ContainsFunc(u.LoginTokens(), func(t record.LoginToken) bool { return t.Leaf })},
		{HasWorkloads, u.Workloads != nil},
		{InvolvesOwners, u.UsesOwners()},
		{hasExpiry, u.ExpiresAt != nil || u.FixedExpiry() != nil || hasTemporaryGrant || hasTemporaryToken},
		{hasRequests, u.Asks != nil},
	}
	return func(yield func(Trait) bool) {
		for _, t := range traits {
			if t.applies && !yield(t.trait) {
				return
			}
		}
	}
}

// UsersWith yields the users who have trait, including replaced keys, sorted by key.
func UsersWith(s State, trait Trait) iter.Seq[UserRevision] { return usersWithAfter(s, trait, "") }

// usersWithAfter is like UsersWith, but starts with the first hex key that is greater than after.
func usersWithAfter(s State, trait Trait, after string) iter.Seq[UserRevision] {
	return func(yield func(UserRevision) bool) {
		for e := range s.table.usersByTrait.after(string(trait), after) {
			if !yield(e.asUser()) {
				return
			}
		}
	}
}

// CurrentUsersWith is like UsersWith, but leaves out replaced keys, and new keys whose rotation hasn't finished.
func CurrentUsersWith(s State, trait Trait) iter.Seq[record.User] {
	return func(yield func(record.User) bool) {
		for e := range s.table.usersByTrait.all(string(trait)) {
			if isCurrentKey(e.user) && !yield(*e.user) {
				return
			}
		}
	}
}

// UsersWithExpiries yields the users who have an expiry, or have a grant, a login token or a membership with one. They
// are sorted by username.
func UsersWithExpiries(s State) iter.Seq[record.User] {
	users := slices.Collect(s.table.usersByTrait.all(string(hasExpiry)))
	for membership := range withPrefix(s.table.temporaryByKey, "") {
		_, key, _ := splitMemberKey(membership.key)
		if e := s.table.find(key); e.user != nil {
			users = append(users, e)
		}
	}
	slices.SortFunc(users, compareUsernames)
	users = slices.Compact(users)

	return func(yield func(record.User) bool) {
		for _, e := range users {
			if !yield(*e.user) {
				return
			}
		}
	}
}

// compareUsernames orders user records by username, and then by key.
func compareUsernames(a, b *entry) int {
	if order := cmp.Compare(a.user.Handle, b.user.Handle); order != 0 {
		return order
	}
	return cmp.Compare(a.key, b.key)
}

// labelIndex holds user records under labels. A record can have several labels, and a label many records. An item
// shares its strings with the record, and so takes far less memory than a combined key would.
type labelIndex struct{ items *btree.BTreeG[labeledUser] }

type labeledUser struct {
	label string
	*entry
}

func newLabelIndex() labelIndex {
	return labelIndex{btree.NewBTreeGOptions(func(a, b labeledUser) bool {
		if a.label != b.label {
			return a.label < b.label
		}
		return a.key < b.key
	}, btree.Options{Degree: indexDegree, NoLocks: true})}
}

func (index labelIndex) clone() labelIndex { return labelIndex{index.items.Copy()} }

// update adds the user record e under label, or removes it.
func (index labelIndex) update(label string, e *entry, op indexOp) {
	if op == addToIndex {
		index.items.Set(labeledUser{label, e})
	} else {
		index.items.Delete(labeledUser{label, e})
	}
}

// all yields the records under label, sorted by key.
func (index labelIndex) all(label string) iter.Seq[*entry] { return index.after(label, "") }

// after yields the records under label whose hex keys are greater than key, in order.
func (index labelIndex) after(label, key string) iter.Seq[*entry] {
	return func(yield func(*entry) bool) {
		index.items.Ascend(labeledUser{label, &entry{key: key}}, func(item labeledUser) bool {
			return item.label == label && (item.key == key || yield(item.entry))
		})
	}
}
