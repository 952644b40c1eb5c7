package change

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

// FormerOwners returns the users who have stopped being owners of onlyAccount within record.FormerOwnerPeriod, and who may still
// get in with a token, a workload login or an invited user that they created. If it is empty, it covers all accounts.
// The entries are sorted by account and username, and have only what that account's owners may see.
func FormerOwners(state access.State, onlyAccount bus.AppAccount) []bus.DepartedUser {
	seenIndex := sync.OnceValue(func() *access.SeenIndex { return access.NewSeenIndex(state) })
	former := []bus.DepartedUser{}
	for u := range access.CurrentUsersWith(state, access.InvolvesOwners) {
		for _, account := range accountsToCheck(u, onlyAccount) {
			if !hasRecentlyLostOwnership(u, account, state.Now) {
				continue
			}

			left := access.CredentialsIn(state, seenIndex().SeenBy(u.Key), account)
			if record.CountSecrets(left)+len(left.Workloads)+len(left.UnmarkedUsers) > 0 {
				user := access.UserAccessIn(state, u, account).User
				former = append(former, bus.DepartedUser{User: user, Account: account, Left: left, Undecided: undecidedOfOwner(u, left, state.Now)})
			}
		}
	}

	slices.SortFunc(former, func(a, b bus.DepartedUser) int {
		return cmp.Or(cmp.Compare(a.Account, b.Account), cmp.Compare(a.User.Handle, b.User.Handle))
	})
	return former
}

// accountsToCheck returns the accounts that u's record refers to, or just onlyAccount unless that is empty.
func accountsToCheck(u record.User, onlyAccount bus.AppAccount) []bus.AppAccount {
	if onlyAccount != "" {
		return []bus.AppAccount{onlyAccount}
	}
	accounts := access.AccountsNamedBy(u)
	for _, period := range u.OwnershipPeriods() {
		accounts = append(accounts, period.Account)
	}
	slices.Sort(accounts)
	return slices.Compact(accounts)
}

// hasRecentlyLostOwnership reports whether u has lost the ownership of account, or their access as a whole while they had it.
func hasRecentlyLostOwnership(u record.User, account bus.AppAccount, now time.Time) bool {
	if u.Ownerships == nil {
		return false
	}
	if _, wasOwner := u.OwnedUntil(account, now); wasOwner {
		return true
	}
	departed := departureTime(u)
	return u.Owns(account, now) && hasDeparted(u, now) && departed != nil && now.Sub(*departed) < record.FormerOwnerPeriod
}

// undecidedOfOwner returns the secrets in left that no admin has kept. That decision exists only for a user without access.
func undecidedOfOwner(u record.User, left bus.Credentials, now time.Time) bus.Credentials {
	if hasDeparted(u, now) {
		return undecidedSecrets(u, left)
	}
	return record.SecretsIn(left)
}
