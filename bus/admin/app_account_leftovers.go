package admin

import (
	"cmp"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
)

// AppAccountLeftovers returns what each application account has in the control-plane state, whether or not a server has the
// account. The result is sorted by account.
func (l *Live) AppAccountLeftovers() []bus.AppAccountLeftovers {
	state := l.View.State()
	found := leftoverSet{}
	sso, _ := access.SSO(state)
	for _, group := range sso.Groups {
		for _, given := range group.Accounts {
			found.of(given.Account).Groups = append(found.of(given.Account).Groups, group.Group)
		}
	}
	for invite := range access.ReusableInvites(state) {
		found.addInvite(state, invite)
	}
	for _, u := range state.UsersWithLogins() {
		found.addUser(state, u)
	}
	for _, w := range state.WorkloadLogins() {
		if w.Ended == "" {
			found.of(w.Account).Workloads = append(found.of(w.Account).Workloads, w.Name+" of "+string(w.Handle))
		}
	}
	return found.sorted()
}

// undeclaredLeftovers returns the leftovers of the accounts that no server in list has.
func (l *Live) undeclaredLeftovers(list bus.AppAccountList, only bus.AppAccount) []bus.AppAccountLeftovers {
	return slices.DeleteFunc(l.AppAccountLeftovers(), func(left bus.AppAccountLeftovers) bool {
		isDeclared := slices.ContainsFunc(list.Accounts, func(a bus.AppAccountInfo) bool { return a.Name == left.Account && a.Declared })
		return isDeclared || (only != "" && left.Account != only)
	})
}

type leftoverSet map[bus.AppAccount]*bus.AppAccountLeftovers

func (s leftoverSet) of(account bus.AppAccount) *bus.AppAccountLeftovers {
	if s[account] == nil {
		s[account] = &bus.AppAccountLeftovers{Account: account}
	}
	return s[account]
}

// addInvite counts an invite as open until it is withdrawn or has expired. An invite that has no uses left, or whose creator
// has lost their rights, still counts as open, because it may work again later.
func (s leftoverSet) addInvite(state access.State, invite access.ReusableInvite) {
	for _, given := range invite.Accounts {
		left := s.of(given.Account)
		if invite.Status == bus.InviteOpen && state.Now.Before(invite.ExpiresAt) {
			left.Invites = append(left.Invites, invite.ID)
		} else {
			left.EndedInvites = append(left.EndedInvites, invite.ID)
		}
	}
}

// addUser adds the grants, login tokens and default account of u to s. The groups must have been added before. A
// grant that comes from a group is left out, because it ends when the group loses the account.
func (s leftoverSet) addUser(state access.State, u bus.User) {
	for _, g := range access.GrantInfos(u, state.Now, true) {
		switch left := s.of(g.Account); {
		case g.Ended:
			left.EndedGrants = append(left.EndedGrants, u.Handle)
		case g.GrantedBy != bus.SSOActor || len(left.Groups) == 0:
			left.Grants = append(left.Grants, u.Handle)
		}
	}
	for _, t := range u.LoginTokens() {
		if t.Account != "" && u.TokenEnd(t, state.Now) == "" {
			s.of(t.Account).Tokens = append(s.of(t.Account).Tokens, t.ID)
		}
	}
	if u.DefaultAccount != "" && u.Status != bus.Revoked { // a revoked user's default account gives no access, and no command can change it
		s.of(u.DefaultAccount).Defaults = append(s.of(u.DefaultAccount).Defaults, u.Handle)
	}
}

func (s leftoverSet) sorted() (all []bus.AppAccountLeftovers) {
	for _, left := range s {
		for _, handles := range [][]bus.Handle{left.Grants, left.Defaults, left.EndedGrants} {
			slices.Sort(handles)
		}
		for _, names := range [][]string{left.Tokens, left.Invites, left.Groups, left.EndedInvites, left.Workloads} {
			slices.Sort(names)
		}
		all = append(all, *left)
	}
	slices.SortFunc(all, func(a, b bus.AppAccountLeftovers) int { return cmp.Compare(a.Account, b.Account) })
	return all
}
