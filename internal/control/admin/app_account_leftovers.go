package admin

import (
	"cmp"
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/sys"
)

// RecordsOfAccounts returns the stored grants, tokens, invites and other records that refer to the named application
// accounts, sorted by account. It omits an account without any, and returns an error unless it could read all records.
func (l *Live) RecordsOfAccounts(ctx context.Context, names []bus.AppAccount) ([]bus.AppAccountLeftovers, error) {
	invites, err := l.Invites(ctx)
	if err != nil {
		return nil, err
	}
	all := l.collectLeftovers(func(account bus.AppAccount) bool { return slices.Contains(names, account) })
	for _, invite := range invites {
		all.addPersonalInvite(invite, l.Now())
	}
	return slices.DeleteFunc(all.sorted(), func(left bus.AppAccountLeftovers) bool { return !slices.Contains(names, left.Account) }), nil
}

// LeftoversOfNewAccounts returns the stored records that would apply to the named application accounts if they were
// added. An account that a running server still has isn't new, so its records are omitted.
func (l *Live) LeftoversOfNewAccounts(ctx context.Context, names []bus.AppAccount) ([]bus.AppAccountLeftovers, error) {
	found, err := l.RecordsOfAccounts(ctx, names)
	if err != nil || len(found) == 0 {
		return nil, err
	}

	nodes, err := l.View.Nodes(ctx)
	if err != nil {
		return nil, err
	}
	servers, err := sys.RequestAppAccounts(ctx, l.Conn, nodes)
	for _, accounts := range servers {
		found = slices.DeleteFunc(found, func(left bus.AppAccountLeftovers) bool {
			_, isRunning := accounts[left.Account]
			return isRunning
		})
	}
	return found, err
}

// collectLeftovers returns the grants, tokens, reusable invites and other records that refer to each application account
// for which includes is true, whether or not a server has the account. They would be left over if the account were
// removed. The caller must ignore the entries for other accounts, which are incomplete.
func (l *Live) collectLeftovers(includes func(bus.AppAccount) bool) leftoverSet {
	state := l.View.State()
	leftovers := leftoverSet{}
	sso, _ := access.SSO(state)

	// Add the single sign-on groups first. addUser omits the grants that a listed group accounts for.
	for _, group := range sso.Groups {
		for _, granted := range group.Accounts {
			leftovers.entry(granted.Account).Groups = append(leftovers.entry(granted.Account).Groups, group.Group)
		}
	}

	for invite := range access.ReusableInvites(state) {
		leftovers.addInvite(state, invite)
	}

	isAdded := map[bus.UserKey]bool{}
	for _, account := range access.NamedAccounts(state) {
		if !includes(account) {
			continue
		}
		for u := range access.UsersOfAccount(state, account) {
			if !isAdded[u.Key] {
				isAdded[u.Key] = true
				leftovers.addUser(state, u)
			}
		}
		leftovers.addWorkloadLogins(state, account)
	}

	for account, left := range leftovers {
		if includes(account) {
			left.Owners = access.OwnerNames(state, account)
		}
	}
	return leftovers
}

// undeclaredLeftovers returns the records that refer to application accounts which list doesn't show as declared on the
// servers. If onlyAccount is not empty, it returns just that account's records.
func (l *Live) undeclaredLeftovers(list bus.AppAccountList, onlyAccount bus.AppAccount) []bus.AppAccountLeftovers {
	includes := func(account bus.AppAccount) bool {
		isDeclared := slices.ContainsFunc(list.Accounts, func(a bus.AppAccountInfo) bool { return a.Name == account && a.Declared })
		return !isDeclared && (onlyAccount == "" || account == onlyAccount)
	}
	return slices.DeleteFunc(l.collectLeftovers(includes).sorted(), func(left bus.AppAccountLeftovers) bool { return !includes(left.Account) })
}

// leftoverSet collects the records that refer to each application account.
type leftoverSet map[bus.AppAccount]*bus.AppAccountLeftovers

// entry returns the leftovers of account, and adds an empty entry if there is none.
func (s leftoverSet) entry(account bus.AppAccount) *bus.AppAccountLeftovers {
	if s[account] == nil {
		s[account] = &bus.AppAccountLeftovers{Account: account}
	}
	return s[account]
}

// addInvite adds a reusable invite to the entry of each account that it grants. The invite counts as open until it is
// withdrawn or has expired, even if it has no uses left or its creator has lost their permissions, because it may work
// again later.
func (s leftoverSet) addInvite(state access.State, invite access.ReusableInvite) {
	for _, granted := range invite.Accounts {
		leftovers := s.entry(granted.Account)
		if invite.Status == bus.InviteOpen && state.Now.Before(invite.ExpiresAt) {
			leftovers.Invites = append(leftovers.Invites, invite.ID)
		} else {
			leftovers.EndedInvites = append(leftovers.EndedInvites, invite.ID)
		}
	}
}

// addPersonalInvite adds a single-use invite to the entry of each account that it grants, unless it can never be used
// again. It ignores reusable invites.
func (s leftoverSet) addPersonalInvite(invite bus.InviteInfo, now time.Time) {
	if invite.Reusable != nil || invite.Status != bus.InviteOpen || !now.Before(invite.ExpiresAt) {
		return
	}
	for _, granted := range invite.Accounts {
		s.entry(granted.Account).Invites = append(s.entry(granted.Account).Invites, invite.ID)
	}
}

// addUser adds u's grants, valid login tokens and default account to the entries of their application accounts. The
// single sign-on groups must have been added before.
func (s leftoverSet) addUser(state access.State, u record.User) {
	grants := access.GrantInfos(u, state.Now, access.CurrentAndEndedGrants)
	for _, g := range grants {
		switch leftovers := s.entry(g.Account); {
		case g.Ended:
			leftovers.EndedGrants = append(leftovers.EndedGrants, u.Handle)
		// List the grant, unless it comes from a single sign-on group and the account's groups are listed. Such a grant
		// ends when the group loses the account.
		case g.GrantedBy != bus.SSOActor || len(leftovers.Groups) == 0:
			leftovers.Grants = append(leftovers.Grants, u.Handle)
		}
	}

	// GrantInfos omits a group's grant that has run out, although the user's tokens can work again with the next one.
	for _, account := range access.AccountsNamedBy(u) {
		if !slices.ContainsFunc(grants, func(g bus.GrantInfo) bool { return g.Account == account }) {
			s.entry(account).EndedGrants = append(s.entry(account).EndedGrants, u.Handle)
		}
	}

	for _, t := range u.LoginTokens() {
		if t.Account != "" && u.TokenEnd(t, state.Now) == "" { // TokenEnd says why a token no longer works
			s.entry(t.Account).Tokens = append(s.entry(t.Account).Tokens, t.ID)
		}
	}

	// A revoked user's default account gives no access, and no command can change it.
	if u.DefaultAccount != "" && u.Status != bus.Revoked {
		s.entry(u.DefaultAccount).Defaults = append(s.entry(u.DefaultAccount).Defaults, u.Handle)
	}
}

// addWorkloadLogins adds the account's workload logins that still work to its entry.
func (s leftoverSet) addWorkloadLogins(state access.State, account bus.AppAccount) {
	logins, _, _ := access.ListWorkloadLogins(state, bus.WorkloadQuery{Account: account}, access.Page{}) // only a query for a user can fail
	for _, w := range logins {
		if w.Ended == "" { // Ended says why a login no longer works
			s.entry(account).Workloads = append(s.entry(account).Workloads, w.Name+" of "+string(w.Handle))
		}
	}
}

// sorted returns the entries ordered by account, with each of their lists sorted too.
func (s leftoverSet) sorted() (all []bus.AppAccountLeftovers) {
	for _, leftovers := range s {
		for _, handles := range [][]bus.Handle{leftovers.Grants, leftovers.Defaults, leftovers.EndedGrants} {
			slices.Sort(handles)
		}
		for _, names := range [][]string{leftovers.Tokens, leftovers.Invites, leftovers.Groups, leftovers.EndedInvites, leftovers.Workloads} {
			slices.Sort(names)
		}
		all = append(all, *leftovers)
	}

	slices.SortFunc(all, func(a, b bus.AppAccountLeftovers) int { return cmp.Compare(a.Account, b.Account) })
	return all
}
