package access

import (
	"iter"
	"slices"
	"time"

	"github.com/tidwall/btree"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// This file finds the users of one application account without visiting the others.

// accountUser is an item of Table.usersByAccount. It shares its strings with the user's record, and so takes far less
// memory than a combined key would.
type accountUser struct {
	account bus.AppAccount
	*entry
	isPermanent bool // the user counts at any time, so counting needn't read the record
}

func newAccountIndex() *btree.BTreeG[accountUser] {
	return btree.NewBTreeGOptions(func(a, b accountUser) bool {
		if a.account != b.account {
			return a.account < b.account
		}
		return a.key < b.key
	}, btree.Options{Degree: indexDegree, NoLocks: true})
}

// positionIn returns an item at which a search for a hex key in account starts.
func positionIn(account bus.AppAccount, key string) accountUser {
	return accountUser{account: account, entry: &entry{key: key}}
}

// indexAccounts adds the user record e to the index of each application account that it refers to, or removes it.
func (t *Table) indexAccounts(e *entry, op indexOp) {
	accounts := AccountsNamedBy(*e.user)
	for _, o := range e.user.OwnershipPeriods() { // an owner who has left their group may have nothing else
		accounts = append(accounts, o.Account)
	}

	for _, account := range accounts {
		if op == addToIndex {
			t.usersByAccount.Set(accountUser{account, e, isPermanentUser(e.user, account)})
		} else {
			t.usersByAccount.Delete(accountUser{account: account, entry: e})
		}
	}
}

// HasOrHadGrant reports whether u belongs to an application account, or used to.
func HasOrHadGrant(u record.User, account bus.AppAccount) bool {
	return slices.Contains(AccountsNamedBy(u), account)
}

// AccountsNamedBy returns the application accounts of u's stored grants, login tokens and workload logins, including
// those that don't work now. They are sorted by name.
func AccountsNamedBy(u record.User) (accounts []bus.AppAccount) {
	add := func(account bus.AppAccount) {
		if i, isListed := slices.BinarySearch(accounts, account); !isListed && account != "" { // a token for rooms has no account
			accounts = slices.Insert(accounts, i, account)
		}
	}
	for _, g := range u.AccountGrants() {
		add(g.Account)
	}
	for _, t := range u.LoginTokens() {
		add(t.Account)
	}
	for _, w := range u.WorkloadLogins() {
		add(w.Account)
	}
	return accounts
}

// NamedAccounts returns the application accounts that any user's grants, login tokens or workload logins refer to,
// sorted by name.
func NamedAccounts(s State) (accounts []bus.AppAccount) {
	const afterAllKeys = "~"
	items := s.table.usersByAccount.Iter()
	defer items.Release()
	for ok := items.First(); ok; ok = items.Seek(positionIn(items.Item().account, afterAllKeys)) {
		accounts = append(accounts, items.Item().account)
	}
	return accounts
}

// UsersOfAccount yields the users who have or had a grant, a login token or a workload login for account, sorted by
// key. That includes its recent owners. It leaves out replaced keys, and new keys whose rotation hasn't finished.
func UsersOfAccount(s State, account bus.AppAccount) iter.Seq[record.User] {
	return func(yield func(record.User) bool) {
		for e := range s.entriesWithLogins(account, "") {
			if isCurrentKey(e.user) && !yield(*e.user) {
				return
			}
		}
	}
}

// CountAccountUsers returns the number of users who have a grant for account now, and aren't revoked.
func CountAccountUsers(s State, account bus.AppAccount) (count int) {
	s.table.usersByAccount.Ascend(positionIn(account, ""), func(item accountUser) bool {
		if item.account != account {
			return false
		}
		if item.isPermanent {
			count++
		} else if _, isCounted := countedGrant(item.user, account, s.Now); isCounted {
			count++
		}
		return true
	})
	return count
}

// countedGrant returns the grant that makes u a user of account at now, if there is one.
func countedGrant(u *record.User, account bus.AppAccount, now time.Time) (record.AccountGrant, bool) {
	if !isCurrentKey(u) || u.Status == bus.Revoked {
		return record.AccountGrant{}, false
	}
	return u.GrantFor(account, now)
}

// isPermanentUser reports whether u's first grant for account is their own, and never expires.
func isPermanentUser(u *record.User, account bus.AppAccount) bool {
	var beforeAnyExpiry time.Time
	grant, ok := countedGrant(u, account, beforeAnyExpiry)
	return ok && !grant.IsByGroup() && grant.ExpiresAt == nil
}

// entriesWithLogins yields the records with a grant, a login token or a workload login, whose hex keys are greater than
// after, in order. If account isn't empty, only those for that account count.
func (s State) entriesWithLogins(account bus.AppAccount, after string) iter.Seq[*entry] {
	return func(yield func(*entry) bool) {
		if account == "" {
			s.table.withLogins.Ascend(after, func(key string, e *entry) bool { return key == after || yield(e) })
			return
		}
		s.table.usersByAccount.Ascend(positionIn(account, after), func(item accountUser) bool {
			return item.account == account && (item.key == after || yield(item.entry))
		})
	}
}

// isCurrentKey reports whether u is neither a replaced key, nor a new key whose rotation hasn't finished.
func isCurrentKey(u *record.User) bool { return u.RotatedTo == nil && u.Becomes == "" }
