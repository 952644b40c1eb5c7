package api

import (
	"context"
	"net/http"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
	"unibus.internal/internal/control/access"
	"unibus.internal/services/membership/internal/api/route"
)

type appAccountsQuery struct {
	Account bus.AppAccount   `query:"app_account"`
	User    apibody.UserName `query:"user" doc:"Only list the accounts that this user can access. Callers other than admins and auditors always get their own accounts."`

	SkipUsage bool `query:"skip_usage" doc:"Don't measure the accounts' usage or list their streams. This is much faster if there are many accounts."`
}

func (q *appAccountsQuery) target(c *caller) target { return (&loginsQuery{User: q.User}).target(c) }

// listAppAccounts returns the application accounts that match the query, with their reserved storage and any warnings
// about what they share with other accounts. If the caller may not see an account's statistics, it omits the streams
// and counts no other users.
func (a *api) listAppAccounts(ctx context.Context, c *caller, in *appAccountsQuery) (bus.AppAccountList, error) {
	user := string(in.User)
	if !c.isAdminOrAuditor() {
		user = c.key.NKey()
	}
	list, err := c.admin.AppAccounts(ctx, bus.AppAccountQuery{Account: in.Account, User: user, SkipUsage: in.SkipUsage})

	// Add details; err is checked afterwards. account is a copy, but its Shares slice and Leaves pointer are shared
	// with list, so changes through them take effect.
	for i, account := range list.Accounts {
		if !c.isAdminOrAuditor() {
			dropIndirectWarnings(account.Shares)
		}
		if account.Declared { // the account exists on a server, and isn't just named in leftover grants
			list.Accounts[i].Reservations = a.reservations(account.Name)
			a.addShareWarnings(account.Shares)
		}
		if account.Leaves != nil && in.Account != "" { // if one account was asked for, add the CA that its leaf nodes need to connect
			account.Leaves.CA = a.clientCA()
		}
	}

	// Admins and auditors see everything.
	if err != nil || c.isAdminOrAuditor() {
		return list, err
	}

	isVisible := c.statsVisibility()
	for i := range list.Accounts {
		switch account := &list.Accounts[i]; {
		case !isVisible(account.Name):
			account.Streams = []bus.AppStream{}
		case in.User == "":
			account.Users = access.CountAccountUsers(c.state, account.Name)
			account.AllUsers = true
		}
	}
	return list, nil
}

// dropIndirectWarnings removes the warnings that shares come with from the servers' lists. They describe how one share
// combines with another, and so name a third account and its subjects.
func dropIndirectWarnings(shares []bus.AppShareInfo) {
	for i := range shares {
		shares[i].Warnings = nil
	}
}

// appAccountOperations returns the route for the state of application accounts.
func appAccountOperations() []operation {
	// shop is the example response for the API documentation.
	shop := bus.AppAccountInfo{
		Name: "shop", Declared: true, MissingOn: []string{}, Users: 2, AllUsers: true,
		Limits: bus.AppAccountLimits{Disk: 1 << 30, Memory: 32 << 20, Streams: 20, Consumers: 50, Connections: 500},
		Usage:  bus.AppAccountLimits{Disk: 3 << 20, Streams: 1, Consumers: 2, Connections: 4},
		Streams: []bus.AppStream{
			{Account: "shop", Name: "ORDERS", Nodes: []string{"n1", "n2", "n3"}, Leader: "n2", Messages: 4096, Bytes: 1 << 20, Consumers: 2},
		},
		Shares: []bus.AppShareInfo{
			{From: "shop", To: "stats", Kind: bus.ShareSubjects, Subject: "orders.>", MissingOn: []string{}},
		},
		Reservations: &bus.AppReservations{Disk: bus.AppReservation{Reserved: 300 << 20}},
	}
	return []operation{
		queryOperation(route.Spec{
			ID: "listAppAccounts", Method: http.MethodGet, Path: "/v1/app-accounts", Tag: "cluster", Summary: "List the application accounts",
			Detail: "These are the NATS accounts that your applications use. Admins and auditors see every account. Other " +
				"users see the accounts that they can access, but only see the streams and other users of those in which they have " +
				"unrestricted or read-only permissions. If a node doesn't respond, it is listed in `missing`, and the counts " +
				"exclude its connections and any streams stored only on it.",
			Response: bus.AppAccountList{Accounts: []bus.AppAccountInfo{shop}, Missing: []string{}},
			Errors:   []int{http.StatusForbidden, http.StatusNotFound},
		}, loginList, (*api).listAppAccounts),
	}
}
