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
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
)

// AppAccounts returns the application accounts that q selects: those that a server has, and those of which only grants are left.
func (l *Live) AppAccounts(ctx context.Context, q bus.AppAccountQuery) (bus.AppAccountList, error) {
	grants, err := l.Grants(ctx, bus.GrantQuery{Account: q.Account, User: q.User})
	if err != nil {
		return bus.AppAccountList{}, err
	}
	users := map[bus.AppAccount]int{}
	for _, g := range grants {
		users[g.Account]++
	}
	nodes, err := l.View.Nodes(ctx)
	if err != nil {
		return bus.AppAccountList{}, err
	}
	list, err := sys.AppSurvey{Conn: l.Conn, Nodes: nodes, Includes: func(name bus.AppAccount) bool {
		return (q.Account == "" || name == q.Account) && (q.User == "" || users[name] > 0)
	}}.Run(ctx)
	if err != nil || len(list.Missing) == len(nodes) {
		return bus.AppAccountList{}, errNoAccountsListed()
	}
	for i := range list.Accounts {
		a := &list.Accounts[i]
		a.Users = users[a.Name]
		delete(users, a.Name)
	}
	for name, count := range users {
		list.Accounts = append(list.Accounts, bus.AppAccountInfo{Name: name, Users: count, MissingOn: []string{}, Streams: []bus.AppStream{}})
	}
	slices.SortFunc(list.Accounts, func(a, b bus.AppAccountInfo) int { return cmp.Compare(a.Name, b.Name) })
	if q.User == "" {
		list.Leftovers = l.undeclaredLeftovers(list, q.Account)
	}
	return list, nil
}

func errNoAccountsListed() error {
	return bus.E(bus.Unavailable,
		"can't list the application accounts: too few servers responded in time").WithHint("unibusctl cluster status")
}

// serversTimeout is how long a grant waits for the last server. A node that is down must not slow every grant.
const serversTimeout = 500 * time.Millisecond

// checkAccountDeclared returns an error if a user is to get an account that a running server lacks. That catches a misspelt name.
// It also keeps programs out of a new account until every server has it, because a server does not learn of the subscriptions
// that were made before it got the account. A grant that the user has already may always change.
func (l *Live) checkAccountDeclared(ctx context.Context, account bus.AppAccount, k bus.UserKey) error {
	state := l.View.State()
	u, _, err := state.Find(k.NKey())
	if _, holds := u.GrantFor(account, state.Now); err != nil || holds || l.View.Level() < stream.Level9 {
		return err // nil if the level is too low: the Store refuses that, and says why
	}
	if _, err := bus.ParseAppAccount(string(account)); err != nil {
		return err
	}
	return l.declared.check(account, l.Now, func() error { return l.checkRunningServersHave(ctx, account) })
}

// checkInvitedAccounts is checkAccountDeclared for a personal invite. A reusable invite may be created before its account.
func (l *Live) checkInvitedAccounts(ctx context.Context, i bus.NewInvite) error {
	if err := i.Validate(); err != nil || i.Reusable != nil || l.View.Level() < stream.Level12 {
		return err // nil if the level is too low: the Store refuses that, and says why
	}
	for _, given := range i.Accounts {
		if err := l.declared.check(given.Account, l.Now, func() error { return l.checkRunningServersHave(ctx, given.Account) }); err != nil {
			return err
		}
	}
	return nil
}

// declaredTTL is how long the servers' word that they have an account serves further grants. It is shorter than a grant may
// wait between its check and its write anyway.
const declaredTTL = 250 * time.Millisecond

// declaredAccounts spares the servers three requests for each grant of a large access file. The zero value is ready to use.
type declaredAccounts struct {
	mu      sync.Mutex
	foundAt map[bus.AppAccount]time.Time
}

// check calls request, unless that has just succeeded for account. It remembers no error, so a new account works at once.
func (d *declaredAccounts) check(account bus.AppAccount, now func() time.Time, request func() error) error {
	d.mu.Lock()
	foundAt, isKnown := d.foundAt[account]
	d.mu.Unlock()
	if isKnown && now().Sub(foundAt).Abs() < declaredTTL {
		return nil
	}
	if err := request(); err != nil {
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

// checkRunningServersHave returns an error unless most servers respond, and all of those have the account.
func (l *Live) checkRunningServersHave(ctx context.Context, account bus.AppAccount) error {
	servers, nodes, err := l.requestDeclaredAccounts(ctx)
	if err != nil {
		return err
	}
	if len(servers) <= len(nodes)/2 {
		servers, _ = sys.RequestAppAccounts(ctx, l.Conn, nodes)
	}
	if len(servers) <= len(nodes)/2 {
		return errNoAccountsListed()
	}
	return checkServersHave(account, servers)
}

// checkAccountExists returns a bus.NotFound error if servers answer, and none of them has the account.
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

// requestDeclaredAccounts returns the accounts of each server that responds within serversTimeout, and the names of all nodes.
func (l *Live) requestDeclaredAccounts(ctx context.Context) (servers map[string]sys.AppAccounts, nodes []string, err error) {
	if nodes, err = l.View.Nodes(ctx); err != nil {
		return nil, nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, serversTimeout)
	defer cancel()
	servers, _ = sys.RequestAppAccounts(ctx, l.Conn, nodes) // the answers before the timeout count
	return servers, nodes, nil
}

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
			WithHint("unibusctl cluster apply")
	}
	return nil
}
