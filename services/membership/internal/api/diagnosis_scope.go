package api

import (
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
	"unibus.internal/services/membership/internal/accounts/connevents"
)

// This file decides whose connections and connection events a caller may see.

// connectionScopeNote describes connectionScope in the OpenAPI document.
const connectionScopeNote = "Admins and auditors see everything. Other users see what concerns themselves, and the " +
	"application accounts in which they have full or read-only access. "

// connectionScope returns what the caller may see: everything for an admin or auditor, and otherwise their own
// connections and those to the accounts that they view.
func (c *caller) connectionScope() connevents.Scope {
	scope := connevents.Scope{IsAll: c.isAdminOrAuditor(), Accounts: c.accountsWith(viewer)}
	for _, key := range c.visibleKeysOf(c.access.User.Handle, c.key) {
		scope.OwnKeys = append(scope.OwnKeys, key.NKey())
	}
	return scope
}

// connectionsTarget returns the target of a list of connections or events with these filters. A list without an account
// is limited to connectionScope, so everybody may ask for it.
func (c *caller) connectionsTarget(user apibody.UserName, account bus.AppAccount) target {
	t := c.accountTarget(account)
	if account == "" || c.lookupUserKey(user, "") == c.key {
		t.user = c.key
	}
	return t
}

// accountsSharedWith returns the accounts that the caller views, and in which u has or had a grant. If only isn't empty,
// no other account counts.
func (c *caller) accountsSharedWith(u record.User, only bus.AppAccount) []bus.AppAccount {
	return slices.DeleteFunc(c.accountsWith(viewer), func(account bus.AppAccount) bool {
		return (only != "" && account != only) || !access.HasOrHadGrant(u, account)
	})
}

// findTeammate looks up a user whom the caller may inspect, or manage as an owner. For callers other than admins and
// auditors, a user outside their accounts gives the same error as one who doesn't exist.
func (c *caller) findTeammate(name apibody.UserName, account bus.AppAccount) (record.User, error) {
	if c.isAdminOrAuditor() {
		return c.findUser(name, "")
	}

	u, _, err := c.state.Find(string(name))
	switch {
	case err == nil && (u.Key == c.key || len(c.accountsSharedWith(u, account)) > 0):
		return u, nil
	case account != "":
		return record.User{}, notInAccountError(name, account)
	}
	return record.User{}, bus.E(bus.NotFound, "no user %s in the accounts where you have full or read-only access", name)
}

func notInAccountError(name apibody.UserName, account bus.AppAccount) error {
	return bus.E(bus.NotFound, "no user %s in account %s", name, account).WithHint("unibusctl account show %s", account)
}

// checkUserFilter returns an error if a list is filtered by a user whom the caller may not inspect.
func (c *caller) checkUserFilter(name apibody.UserName, account bus.AppAccount) error {
	if name == "" || c.isAdminOrAuditor() {
		return nil
	}
	_, err := c.findTeammate(name, account)
	return err
}

// isListPartial reports whether the caller's scope may leave out rows of a list with this account filter.
func (c *caller) isListPartial(account bus.AppAccount) bool {
	return !c.isAdminOrAuditor() && account == ""
}

// visibleConnections returns list without the connections that are outside the caller's scope.
func (c *caller) visibleConnections(list bus.ConnectionList) bus.ConnectionList {
	if c.isAdminOrAuditor() {
		return list
	}

	accounts := c.accountsWith(viewer)
	list.Connections = slices.DeleteFunc(list.Connections, func(conn bus.ConnectionInfo) bool {
		return conn.SignPub != c.key && !slices.Contains(accounts, conn.Account)
	})
	return list
}

// visibleKeysOf returns those current and former keys of a user that the caller may see. Former keys matter because an
// application that was overlooked in a key rotation may still use one.
//
// Users who look at themselves see only the key that they are using and the keys that it replaced. That leaves out the
// keys of another host that had the username before.
func (c *caller) visibleKeysOf(handle bus.Handle, key bus.UserKey) []bus.UserKey {
	keys, _ := c.state.KeysOf(string(handle))
	if !slices.Contains(keys, key) { // the username now belongs to somebody else
		return []bus.UserKey{key}
	}

	return slices.DeleteFunc(keys, func(k bus.UserKey) bool {
		return !c.isAdminOrAuditor() && k != key && !c.state.Replaced(k /* former */, key /* current */)
	})
}

// limitToAccounts removes the rows of d that don't concern one of the accounts.
func limitToAccounts(d *bus.UserDiagnosis, accounts []bus.AppAccount) {
	isOutside := func(account bus.AppAccount) bool { return !slices.Contains(accounts, account) }
	d.Accounts = accounts
	d.Grants = slices.DeleteFunc(d.Grants, func(g bus.GrantInfo) bool { return isOutside(g.Account) })
	d.Tokens = slices.DeleteFunc(d.Tokens, func(t bus.LoginTokenInfo) bool { return isOutside(t.Account) })
	d.Workloads = slices.DeleteFunc(d.Workloads, func(w bus.WorkloadInfo) bool { return isOutside(w.Account) })
	d.Connections = slices.DeleteFunc(d.Connections, func(conn bus.ConnectionInfo) bool { return isOutside(conn.Account) })
}
