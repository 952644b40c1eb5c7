package admin

import (
	"cmp"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
)

// AppAccountLeftovers returns, for each application account, the grants, tokens, invites and other records that refer
// to it, whether or not a server has the account. They would be left over if the account were removed. The result is
// sorted by account.
func (l *Live) AppAccountLeftovers() []bus.AppAccountLeftovers {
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
	for _, u := range state.UsersWithLogins() {
		leftovers.addUser(state, u)
	}
	for _, w := range state.WorkloadLogins() {
		if w.Ended == "" { // Ended says why a login no longer works
			leftovers.entry(w.Account).Workloads = append(leftovers.entry(w.Account).Workloads, w.Name+" of "+string(w.Handle))
		}
	}

	return leftovers.sorted()
}

// undeclaredLeftovers returns the records that refer to application accounts which list doesn't show as declared on the
// servers. If onlyAccount is not empty, it returns just that account's records.
func (l *Live) undeclaredLeftovers(list bus.AppAccountList, onlyAccount bus.AppAccount) []bus.AppAccountLeftovers {
	return slices.DeleteFunc(l.AppAccountLeftovers(), func(leftovers bus.AppAccountLeftovers) bool {
		isDeclared := slices.ContainsFunc(list.Accounts, func(a bus.AppAccountInfo) bool { return a.Name == leftovers.Account && a.Declared })
		return isDeclared || (onlyAccount != "" && leftovers.Account != onlyAccount)
	})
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

// addUser adds u's grants, valid login tokens and default account to the entries of their application accounts. The
// single sign-on groups must have been added before.
func (s leftoverSet) addUser(state access.State, u bus.User) {
	for _, g := range access.GrantInfos(u, state.Now, true /* include ended grants */) {
		switch leftovers := s.entry(g.Account); {
		case g.Ended:
			leftovers.EndedGrants = append(leftovers.EndedGrants, u.Handle)
		// List the grant, unless it comes from a single sign-on group and the account's groups are listed. Such a grant
		// ends when the group loses the account.
		case g.GrantedBy != bus.SSOActor || len(leftovers.Groups) == 0:
			leftovers.Grants = append(leftovers.Grants, u.Handle)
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
