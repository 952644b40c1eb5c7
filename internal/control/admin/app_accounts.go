package admin

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/natsd/sys"
)

// AppAccounts returns the application accounts that q selects: those that a server has, and those that no server has
// but that users still have grants for.
func (l *Live) AppAccounts(ctx context.Context, q bus.AppAccountQuery) (bus.AppAccountList, error) {
	userCounts, err := countUsers(l.View.State(), q)
	if err != nil {
		return bus.AppAccountList{}, err
	}

	// Ask the servers for their accounts.
	nodes, err := l.View.Nodes(ctx)
	if err != nil {
		return bus.AppAccountList{}, err
	}
	list, err := sys.AppSurvey{Conn: l.Conn, Nodes: nodes, SkipsUsage: q.SkipUsage, Includes: func(name bus.AppAccount) bool {
		return (q.Account == "" || name == q.Account) && (q.User == "" || userCounts[name] > 0)
	}}.Run(ctx)
	if err != nil || len(list.Missing) == len(nodes) {
		return bus.AppAccountList{}, errNoAccountsListed()
	}

	// Fill in the counts. Those that remain belong to accounts that no server reported.
	for i := range list.Accounts {
		account := &list.Accounts[i]
		account.Users = userCounts[account.Name]
		delete(userCounts, account.Name)
	}
	for name, count := range userCounts {
		list.Accounts = append(list.Accounts, bus.AppAccountInfo{Name: name, Users: count, MissingOn: []string{}, Streams: []bus.AppStream{}})
	}
	slices.SortFunc(list.Accounts, func(a, b bus.AppAccountInfo) int { return cmp.Compare(a.Name, b.Name) })

	if q.User == "" {
		for i := range list.Accounts {
			list.Accounts[i].AllUsers = true
		}
		list.Leftovers = l.undeclaredLeftovers(list, q.Account)
	}
	return list, nil
}

// countUsers returns the number of users that q selects in each application account that has any.
func countUsers(state access.State, q bus.AppAccountQuery) (map[bus.AppAccount]int, error) {
	counts := map[bus.AppAccount]int{}
	if q.User != "" {
		grants, _, err := access.ListGrants(state, bus.GrantQuery{Account: q.Account, User: q.User}, access.Page{})
		for _, g := range grants {
			counts[g.Account] = 1
		}
		return counts, err
	}

	accounts := []bus.AppAccount{q.Account}
	if q.Account == "" {
		accounts = access.NamedAccounts(state)
	}
	for _, account := range accounts {
		if count := access.CountAccountUsers(state, account); count > 0 {
			counts[account] = count
		}
	}
	return counts, nil
}

func errNoAccountsListed() error {
	return bus.E(bus.Unavailable,
		"can't list the application accounts: too few servers responded in time").WithHint("unibusctl cluster status")
}

// accountQueryTimeout is how long a grant waits for the last server to list its accounts. A node that is down must not
// slow every grant.
const accountQueryTimeout = 500 * time.Millisecond

// checkAccountDeclared returns an error if user k is about to be granted an application account that a running server
// lacks. That catches a misspelt name. It also keeps applications out of a new account until every server has it,
// because a server does not learn of the subscriptions that were made before it got the account.
func (l *Live) checkAccountDeclared(ctx context.Context, account bus.AppAccount, k bus.UserKey) error {
	state := l.View.State()
	u, _, err := state.Find(k.NKey())

	// Skip the check if the user already has a grant, which may always be changed.
	if _, hasGrant := u.GrantFor(account, state.Now); err != nil || hasGrant {
		return err
	}
	return l.checkNewGrantPossible(ctx, account)
}

// checkNewGrantPossible returns an error if a running server lacks an application account.
func (l *Live) checkNewGrantPossible(ctx context.Context, account bus.AppAccount) error {
	if _, err := bus.ParseAppAccount(string(account)); err != nil {
		return err
	}
	return l.declared.check(account, l.Now, func() error { return l.checkRunningServersHave(ctx, account) })
}

// checkInvitedAccounts returns an error if a personal (single-use) invite is invalid, or grants an application account
// that a running server lacks. A reusable invite may be created before its account.
func (l *Live) checkInvitedAccounts(ctx context.Context, invite bus.NewInvite) error {
	if err := invite.Validate(); err != nil || invite.Reusable != nil {
		return err
	}
	if invite.Home != "" {
		return l.checkNewHomeUser(ctx, invite.Home, invite.Handle)
	}

	for _, granted := range invite.Accounts {
		if err := l.declared.check(granted.Account, l.Now, func() error { return l.checkRunningServersHave(ctx, granted.Account) }); err != nil {
			return err
		}
	}
	return nil
}

// accountCacheTTL is how long the servers' confirmation that they have an account is reused for further grants. It is
// shorter than a grant may wait between its check and its write anyway.
const accountCacheTTL = 250 * time.Millisecond

// declaredAccountCache remembers which application accounts the servers have just confirmed. It spares them three
// requests for each grant of a large access file. The zero value is ready to use.
type declaredAccountCache struct {
	mu      sync.Mutex
	foundAt map[bus.AppAccount]time.Time
}

// check calls askServers to confirm that account exists, unless that has succeeded within accountCacheTTL. Errors
// aren't cached, so a new account works immediately.
func (d *declaredAccountCache) check(account bus.AppAccount, now func() time.Time, askServers func() error) error {
	d.mu.Lock()
	foundAt, isKnown := d.foundAt[account]
	d.mu.Unlock()
	if isKnown && now().Sub(foundAt).Abs() < accountCacheTTL {
		return nil
	}

	if err := askServers(); err != nil {
		return err
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	if d.foundAt == nil {
		d.foundAt = map[bus.AppAccount]time.Time{}
	}
	d.foundAt[account] = now()
	return nil
}

// checkRunningServersHave returns an error unless a majority of the servers respond, and all of those have the
// application account.
func (l *Live) checkRunningServersHave(ctx context.Context, account bus.AppAccount) error {
	servers, err := l.requestAccountsOfMajority(ctx)
	if err != nil {
		return err
	}
	return checkServersHave(account, servers)
}

// requestAccountsOfMajority returns the accounts of each server that responds, or an error if most servers don't.
func (l *Live) requestAccountsOfMajority(ctx context.Context) (map[string]sys.AppAccounts, error) {
	servers, nodes, err := l.requestDeclaredAccounts(ctx)
	if err != nil {
		return nil, err
	}

	// requestDeclaredAccounts waits only briefly. If too few responded, ask again without that limit.
	if len(servers) <= len(nodes)/2 {
		servers, _ = sys.RequestAppAccounts(ctx, l.Conn, nodes)
	}
	if len(servers) <= len(nodes)/2 {
		return nil, errNoAccountsListed()
	}
	return servers, nil
}

// checkAccountExists returns a bus.NotFound error if some servers respond, and none of them has the application
// account.
func (l *Live) checkAccountExists(ctx context.Context, account bus.AppAccount) error {
	servers, _, err := l.requestDeclaredAccounts(ctx)
	if err != nil {
		return err
	}
	if len(servers) == 0 || bus.CodeOf(checkServersHave(account, servers)) != bus.NotFound {
		return nil
	}
	return bus.E(bus.NotFound, "there is no account %s", account).WithHint("unibusctl account list")
}

// requestDeclaredAccounts returns the accounts of each server that responds within accountQueryTimeout, and the names of all nodes.
func (l *Live) requestDeclaredAccounts(ctx context.Context) (servers map[string]sys.AppAccounts, nodes []string, err error) {
	if nodes, err = l.View.Nodes(ctx); err != nil {
		return nil, nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, accountQueryTimeout)
	defer cancel()
	servers, _ = sys.RequestAppAccounts(ctx, l.Conn, nodes) // use the responses that arrive in time
	return servers, nodes, nil
}

// checkServersHave returns an error unless every server in servers, which maps node names to their accounts, has
// account. The error is bus.NotFound if none has it, and bus.Conflict if only some do.
func checkServersHave(account bus.AppAccount, servers map[string]sys.AppAccounts) error {
	var lacking []string
	for _, node := range slices.Sorted(maps.Keys(servers)) {
		if _, has := servers[node][account]; !has {
			lacking = append(lacking, node)
		}
	}

	switch {
	case len(lacking) == len(servers):
		return bus.E(bus.NotFound, "there is no account %s: an operator must declare it first", account).
			WithHint("unibusctl account list; to declare one: unibusctl help declare-accounts")
	case len(lacking) > 0:
		return bus.E(bus.Conflict, "account %s has not reached %s yet", account, strings.Join(lacking, " and ")).
			WithHint("an operator runs: unibusctl cluster apply")
	}
	return nil
}
