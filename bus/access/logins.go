package access

import (
	"slices"
	"time"

	"unibus.internal/bus"
)

// This file decides where a credential leads: to the user's rooms, or to one application account.

// Login is what distinguishes the connections of one user. The zero value is a login to the rooms with the user's key.
type Login struct {
	Account bus.AppAccount // empty: the rooms
	Token   string         // ID of the login token; empty if the client has proven its key

	Workload WorkloadSession // zero unless the client has sent a platform's token
}

// ForLogin returns the part of a that a connection with this login gets at now. If it gets nothing, reason is a short label for
// logs, metrics and the audit log. The caller must also check Admitted.
func (a *Access) ForLogin(login Login, now time.Time) (part *Access, reason string) {
	if usesKey := login.Token == "" && login.Workload == (WorkloadSession{}); usesKey && a.User.KeyDisabled {
		return nil, "key_disabled"
	}
	if login.Account == "" && a.User.DefaultAccount != "" {
		return nil, "default_account"
	}
	if login == (Login{}) {
		return a, ""
	}
	part = new(*a)
	part.login = login
	if login.Account == "" {
		part.Rooms = slices.DeleteFunc(slices.Clone(a.Rooms), func(g Grant) bool { return g.Encrypted })
	} else {
		grant, ok := a.User.GrantFor(login.Account, now)
		if !ok {
			return nil, "no_grant"
		}
		part.Rooms = nil
		part.Gateway = false
		part.ShiftEnd = time.Time{}
		part.rights = &grant.AccountRights
		part.digested = digestedRights(a.User, &grant, now)
		part.endBy(grant.ExpiresAt)
	}
	if login.Token != "" {
		token, ok := a.User.LoginToken(login.Token)
		if !ok || token.Account != login.Account || a.User.TokenEnd(token, now) != "" {
			return nil, "token_ended"
		}
		if token.Leaf && !a.User.MayBeLeaf(login.Account, now) {
			return nil, "leaf_rights"
		}
		part.endBy(token.ExpiresAt)
	}
	if login.Workload != (WorkloadSession{}) {
		if reason := refuseWorkload(a.User, login, now); reason != "" {
			return nil, reason
		}
	}
	return part, ""
}

// ForKey is like ForLogin for a client that has proven the user's key, and has named an account or none.
func (a *Access) ForKey(named bus.AppAccount, now time.Time) (part *Access, reason string) {
	if named != "" {
		return a.ForLogin(Login{Account: named}, now)
	}
	// Two simultaneous changes can give a user both rooms and a default account. It is then unknown where the program
	// wants to go, and a wrong guess could send its messages to the wrong readers.
	if a.User.DefaultAccount != "" && len(a.Rooms) > 0 {
		return nil, "rooms_and_default_account"
	}
	return a.ForLogin(Login{Account: a.User.DefaultAccount}, now)
}

// Account returns the application account and the rights in it, if a is the result of ForLogin for one.
func (a *Access) Account() (bus.AccountAccess, bool) {
	if a.rights == nil {
		return bus.AccountAccess{}, false
	}
	return bus.AccountAccess{Account: a.login.Account, AccountRights: *a.rights}, true
}

func (a *Access) endBy(t *time.Time) {
	if t != nil && (a.ShiftEnd.IsZero() || t.Before(a.ShiftEnd)) {
		a.ShiftEnd = *t
	}
}

// NextExpiry returns the first time after now at which the user, one of their memberships, grants or login tokens expires. It is
// zero if there is none.
func (a *Access) NextExpiry(now time.Time) time.Time {
	next := a.ShiftEnd
	consider := func(t *time.Time) {
		if t != nil && t.After(now) && (next.IsZero() || t.Before(next)) {
			next = *t
		}
	}
	consider(a.User.ExpiresAt)
	for _, g := range a.User.AccountGrants() {
		consider(g.At(now).ExpiresAt)
	}
	for _, t := range a.User.LoginTokens() {
		consider(t.ExpiresAt)
	}
	return next
}

// TokenHolder returns the user who has the login token with this ID, which may have ended.
func (s State) TokenHolder(id string) (bus.User, bool) {
	e, ok := s.table.tokens.Get(id)
	if !ok {
		return bus.User{}, false
	}
	return *e.user, true
}

// UsersWithLogins returns the users who have or had a grant or a login token, sorted by key. It leaves out replaced keys, and new
// ones that have not taken over yet.
func (s State) UsersWithLogins() (users []bus.User) {
	users = slices.Grow(users, s.table.withLogins.Len())
	for e := range withPrefix(s.table.withLogins, "") {
		if e.user.RotatedTo == nil && e.user.Becomes == "" {
			users = append(users, *e.user)
		}
	}
	return users
}

// indexLogins adds a user's record to the indexes of grants and login tokens, or removes it.
func (t *Table) indexLogins(e *entry, add bool) {
	if e.user.Grants != nil || e.user.Tokens != nil || e.user.Workloads != nil {
		setIf(t.withLogins, e.key, e, add)
	}
	for _, token := range e.user.LoginTokens() {
		setIf(t.tokens, token.ID, e, add)
	}
	for _, w := range e.user.WorkloadLogins() {
		setIf(t.audiences, w.Audience+" "+e.key, e, add)
	}
}

// GrantInfos returns u's access to application accounts at now, sorted by account. If all is true, it also has the last grant for
// each account that u no longer has.
func GrantInfos(u bus.User, now time.Time, all bool) (infos []bus.GrantInfo) {
	add := func(g bus.AccountGrant, hasEnded bool) {
		info := bus.GrantInfo{
			AccountAccess: g.AccountAccess, NKey: u.Key.NKey(), Handle: u.Handle, Status: u.Status, ExpiresAt: g.ExpiresAt,
			Default: u.DefaultAccount == g.Account, GrantedAt: g.GrantedAt, GrantedBy: g.GrantedBy, Ended: hasEnded,
			MaxConnections: g.MaxConnections, Limited: g.LimitsGroup,
		}
		if !hasEnded {
			_, hasGroup := u.GroupGrant(g.Account)
			info.OverrulesGroup = hasGroup && !g.IsByGroup()
			info.Afterwards = nextGrant(u.GrantPeriods(g.Account, now)[1:])
		}
		infos = append(infos, info)
	}
	for _, g := range u.AccountGrants() { // the record has them sorted
		valid, ok := u.GrantFor(g.Account, now)
		switch {
		case ok && valid.IsByGroup() == g.IsByGroup():
			add(valid, false)
		case !ok && all && !g.IsByGroup():
			add(g.At(now), true)
		}
	}
	return infos
}

// nextGrant returns the first of periods, followed by the others, or nil if there is none.
func nextGrant(periods []bus.GrantPeriod) *bus.NextGrant {
	if len(periods) == 0 {
		return nil
	}
	next := periods[0]
	return &bus.NextGrant{
		AccountRights: next.AccountRights, MaxConnections: next.MaxConnections, ExpiresAt: next.ExpiresAt,
		ByGroup: next.IsByGroup(), Limited: next.LimitsGroup, Afterwards: nextGrant(periods[1:]),
	}
}

// TokenInfo returns the public data of t, a login token of u.
func TokenInfo(u bus.User, t bus.LoginToken, now time.Time) bus.LoginTokenInfo {
	info := bus.LoginTokenInfo{
		ID: t.ID, Name: t.Name, NKey: u.Key.NKey(), Handle: u.Handle, Account: t.Account, Leaf: t.Leaf,
		CreatedAt: t.CreatedAt, CreatedBy: t.CreatedBy, ExpiresAt: t.ExpiresAt, Ended: u.TokenEnd(t, now),
	}
	if info.Ended == "" {
		info.EndsAt, info.EndsWith = u.EarlyTokenEnd(t, now)
	}
	return info
}
