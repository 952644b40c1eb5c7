package access

import (
	"cmp"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// This file decides what a credential gives access to: the user's rooms, or one application account.

// Login describes how one connection of a user logged in, and to which account. The zero value is a login to the rooms
// with the user's key.
type Login struct {
	Account bus.AppAccount // empty: the rooms
	Token   string         // ID of the login token; empty if the client signed with its key

	Workload WorkloadSession // zero unless the client sent a token from a platform such as Kubernetes
}

// ForLogin returns the part of the user's access that one connection gets. A connection is either in the user's rooms
// (login.Account is empty) or in one application account. It authenticates with the user's key, a login token or a
// workload token.
//
// If the login must be rejected, scoped is nil and reason is a short label for logs, metrics and the audit log. The
// caller must also check Admitted, which says whether the user may connect at all.
func (a *Access) ForLogin(login Login, now time.Time) (scoped *Access, reason string) {
	if usesKey := login.Token == "" && login.Workload == (WorkloadSession{}); usesKey && a.User.KeyDisabled {
		return nil, "key_disabled"
	}
	if login.Account == "" && a.User.DefaultAccount != "" {
		return nil, "default_account" // a user with a default application account can't use rooms
	}
	if login == (Login{}) { // the zero Login is a key login to the rooms, which gets everything in a
		return a, ""
	}

	// Narrow a copy of the access to the rooms or to the account.
	scoped = new(*a)
	scoped.login = login
	if login.Account == "" {
		// A key login to the rooms has returned above, so this one uses a token. Tokens give no access to encrypted
		// rooms.
		scoped.Rooms = slices.DeleteFunc(slices.Clone(a.Rooms), func(g Grant) bool { return g.Encrypted })
	} else {
		grant, ok := a.User.GrantFor(login.Account, now)
		if !ok {
			return nil, "no_grant"
		}

		// Replace everything that concerns rooms with the account grant.
		scoped.Rooms = nil
		scoped.Gateway = false        // no JetStream calls or requests in rooms
		scoped.ShiftEnd = time.Time{} // when the access must be recomputed; until here, the first expiry of a room membership
		scoped.accountRights = &grant.AccountRights
		scoped.rightsForDigest = digestedRights(a.User, &grant, now) // hashed later, to detect changes of permissions
		scoped.limitExpiry(grant.ExpiresAt)
	}

	// A login token must exist, be for this account, and have no reason to have ended (TokenEnd).
	if login.Token != "" {
		token, ok := a.User.LoginToken(login.Token)
		if !ok || token.Account != login.Account || a.User.TokenEnd(token, now) != "" {
			return nil, "token_ended"
		}
		if token.Leaf && !a.User.MayBeLeaf(login.Account, now) { // a leaf node needs an active machine user with full access
			return nil, "leaf_rights"
		}
		scoped.limitExpiry(token.ExpiresAt)
	}

	if login.Workload != (WorkloadSession{}) {
		if reason := workloadRejection(a.User, login, now); reason != "" {
			return nil, reason
		}
	}
	return scoped, ""
}

// ForKey narrows the user's access to what a client may use that has authenticated with the user's key. account is the
// application account that the client requested, or "" for the user's default. If the login must be rejected, scoped is
// nil and reason is a short label.
func (a *Access) ForKey(account bus.AppAccount, now time.Time) (scoped *Access, reason string) {
	if account != "" {
		return a.ForLogin(Login{Account: account}, now)
	}
	// Two simultaneous changes can give a user both rooms and a default account. It is then unknown which of them the
	// application wants, and a wrong guess could send its messages to the wrong readers.
	if a.User.DefaultAccount != "" && len(a.Rooms) > 0 {
		return nil, "rooms_and_default_account"
	}
	return a.ForLogin(Login{Account: a.User.DefaultAccount}, now)
}

// Account returns the application account and the user's permissions in it. It returns false unless a is the result of
// ForLogin for an application account.
func (a *Access) Account() (bus.AccountAccess, bool) {
	if a.accountRights == nil {
		return bus.AccountAccess{}, false
	}
	return bus.AccountAccess{Account: a.login.Account, AccountRights: *a.accountRights}, true
}

// limitExpiry brings a.ShiftEnd, the time at which a must be recomputed, forward to t if t is earlier. A nil t means no
// expiry.
func (a *Access) limitExpiry(t *time.Time) {
	if t != nil && (a.ShiftEnd.IsZero() || t.Before(a.ShiftEnd)) {
		a.ShiftEnd = *t
	}
}

// NextExpiry returns the next time after now at which any part of this access expires: the user, or one of their
// memberships, account grants or login tokens. It returns the zero time if nothing does.
func (a *Access) NextExpiry(now time.Time) time.Time {
	next := earliestExpiry{after: now, at: a.ShiftEnd} // ShiftEnd is the earliest expiry of a temporary membership
	next.addAccess(&a.User)
	return next.at
}

// TokenHolder returns the user who has the login token with this ID, even if the token has expired or been revoked.
func (s State) TokenHolder(id string) (record.User, bool) {
	e, ok := s.table.tokens.Get(id)
	if !ok {
		return record.User{}, false
	}
	return *e.user, true
}

// indexLogins adds the user record e to the indexes of account grants, login tokens and workload logins, or removes it.
func (t *Table) indexLogins(e *entry, op indexOp) {
	add := op == addToIndex
	if e.user.Grants != nil || e.user.Tokens != nil || e.user.Workloads != nil {
		setIf(t.withLogins, e.key, e, add)
	}
	t.indexAccounts(e, op)
	for _, token := range e.user.LoginTokens() {
		setIf(t.tokens, token.ID, e, add)
	}
	for _, w := range e.user.WorkloadLogins() {
		setIf(t.audiences, w.Audience+" "+e.key, e, add) // several users can have the same audience, so append the key
	}
}

// GrantScope selects the grants that GrantInfos lists.
type GrantScope int

const (
	// CurrentGrants lists only the accounts that the user can use.
	CurrentGrants GrantScope = iota
	// CurrentAndEndedGrants also lists the user's last direct grant for each account that they can no longer use.
	CurrentAndEndedGrants
)

// GrantInfos describes u's access to application accounts at now, with one entry for each account, sorted by account.
func GrantInfos(u record.User, now time.Time, scope GrantScope) (infos []bus.GrantInfo) {
	// add appends the API's description of one grant.
	add := func(grant record.AccountGrant, hasEnded bool) {
		info := bus.GrantInfo{
			AccountAccess: grant.AccountAccess, NKey: u.Key.NKey(), Handle: u.Handle, Status: u.Status, ExpiresAt: grant.ExpiresAt,
			Default: u.DefaultAccount == grant.Account, GrantedAt: grant.GrantedAt, GrantedBy: grant.GrantedBy, Ended: hasEnded,
			MaxConnections: grant.MaxConnections, Limited: grant.LimitsGroup, // a group's grant, narrowed by limits set for this user
			UserExpired: u.ExpiredAt(now), Revoked: hasEnded && grant.RevokedBy != "",
			Delegated: u.IsDelegated(grant.Account), Home: u.Home == grant.Account, Machine: u.Machine,
		}
		if since, isOwner := u.OwnerSince(grant.Account, now); isOwner {
			info.OwnerSince = &since
		}
		if !hasEnded {
			// OverrulesGroup marks a direct grant for an account that one of the user's groups also gives.
			_, hasGroup := u.GroupGrant(grant.Account)
			info.OverrulesGroup = hasGroup && !grant.IsByGroup()

			// Add the grants that will follow this one. The first period is the current one, so skip it.
			info.Afterwards = nextGrant(u.GrantPeriods(grant.Account, now)[1:])
		}
		infos = append(infos, info)
	}

	// The stored grants are sorted by account, but an account can come up twice: once for a direct grant, and once for
	// a grant from single sign-on groups. GrantFor combines the two, and so returns the same result on both turns.
	for _, stored := range u.AccountGrants() {
		effective, ok := u.GrantFor(stored.Account, now)
		switch {
		// To list the account once, add the result only on the turn of the stored grant that it came from.
		case ok && effective.IsByGroup() == stored.IsByGroup():
			add(effective, false /* hasEnded */)
		// The account can't be used any more. A stored grant can be followed by others as it expires, and At picks the
		// one that was reached last.
		case !ok && scope == CurrentAndEndedGrants && !stored.IsByGroup():
			add(stored.At(now), true /* hasEnded */)
		}
	}
	return infos
}

// nextGrant converts periods into a linked list of the grants that will take effect one after another. It returns nil
// if periods is empty.
func nextGrant(periods []record.GrantPeriod) *bus.NextGrant {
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
func TokenInfo(u record.User, t record.LoginToken, now time.Time) bus.LoginTokenInfo {
	info := bus.LoginTokenInfo{
		ID: t.ID, Name: t.Name, NKey: u.Key.NKey(), Handle: u.Handle, Account: t.Account, Leaf: t.Leaf,
		CreatedAt: t.CreatedAt, CreatedBy: t.CreatedBy, ExpiresAt: t.ExpiresAt, Ended: u.TokenEnd(t, now), Successor: u.WorkingSuccessor(t, now),
	}
	if info.Ended == "" {
		info.EndsAt, info.EndsWith = u.EarlyTokenEnd(t, now)

		// A prefix that is needed only after a temporary exception works during it too.
		for _, period := range u.GrantPeriods(t.Account, now) {
			info.InboxPrefix = cmp.Or(info.InboxPrefix, period.Inbox)
		}
	}
	return info
}
