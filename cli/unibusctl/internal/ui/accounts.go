package ui

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/applimit"
)

const (
	accountPollInterval = 5 * time.Second
	nearLimitPercent    = 80 // as in the alert UnibusAppAccountNearLimit
)

// accountRow is an application account. Its streams are only on its own page.
type accountRow struct {
	bus.AppAccountInfo
	Finding  finding `json:"finding"`
	Problems int     `json:"problems"` // how many things the nodes have found in it
}

// judgeAccount returns the worst problem of an account.
func judgeAccount(a bus.AppAccountInfo) finding {
	if !a.Declared {
		return finding{"not declared", "is not on the servers, although users have access to it", false, 1}
	}
	if i := slices.IndexFunc(a.Streams, func(s bus.AppStream) bool { return s.Leader == "" && !s.SingleReplica }); i >= 0 {
		return finding{"no leader", "has no leader for its stream " + term.Printable(a.Streams[i].Name), true, 5}
	}
	switch resource, percent := fullestLimit(a); {
	case percent >= 100:
		return finding{"at its limit", "has reached its limit of " + resource, true, 4}
	case len(a.MissingOn) > 0:
		return finding{"incomplete", "is not yet configured on " + strings.Join(a.MissingOn, " and "), false, 3}
	case percent > nearLimitPercent:
		return finding{"nearly full", fmt.Sprintf("uses %d %% of its limit of %s", percent, resource), false, 2}
	}
	return finding{}
}

func fullestLimit(a bus.AppAccountInfo) (resource string, percent int64) {
	for _, limit := range applimit.Of(a.Limits) {
		allowed := limit.Get(a.Limits)
		if r, ok := limit.Reservation(a.Reservations); ok && r.IsBounded(allowed) {
			continue // streams that discard their old messages are meant to be full
		}
		if used := limit.Get(a.Usage); allowed > 0 && 100*used/allowed > percent {
			resource = limit.Key
			percent = 100 * used / allowed
		}
	}
	return resource, percent
}

// accountsPage lists the accounts that the user may see, the worst first.
type accountsPage struct {
	Accounts []accountRow `json:"accounts"`
	Missing  []string     `json:"missing"` // nodes that have not answered
}

func (s *server) loadAccountsPage(ctx context.Context) (accountsPage, error) {
	page, found, err := s.loadAccounts(ctx)
	if found != nil {
		for i := range page.Accounts {
			page.Accounts[i].addFindings(found.Items)
		}
	}
	slices.SortStableFunc(page.Accounts, func(a, b accountRow) int { return cmp.Compare(b.Finding.weight, a.Finding.weight) })
	return page, err
}

// addFindings counts the account's items, and takes over the worst one unless the account itself has a worse problem.
func (r *accountRow) addFindings(items []bus.AttentionItem) {
	for _, item := range items {
		if item.Account != r.Name {
			continue
		}
		r.Problems++
		f := newAttentionItem(item).finding
		f.weight = 2
		if f.IsBad {
			f.weight = 4
		}
		if f.weight > r.Finding.weight {
			r.Finding = f
		}
	}
}

// loadAccounts returns the accounts by name, and what the nodes have found in them, which may be nil.
func (s *server) loadAccounts(ctx context.Context) (accountsPage, *bus.Attention, error) {
	page := accountsPage{Accounts: []accountRow{}, Missing: []string{}}
	if !s.manager.hasAccounts() {
		return page, nil, nil
	}
	list, err := s.API.AppAccounts(ctx, bus.AppAccountQuery{})
	switch {
	case err != nil && bus.CodeOf(err) == bus.NotFound: // a node of an earlier release has no accounts
		return page, nil, nil
	case err != nil:
		return page, nil, err
	}
	page.Missing = append(page.Missing, list.Missing...)
	for _, a := range list.Accounts {
		row := accountRow{AppAccountInfo: a, Finding: judgeAccount(a)}
		row.Streams = nil
		page.Accounts = append(page.Accounts, row)
	}
	found, err := s.loadAttention(ctx)
	return page, found, err
}

// accountPage is one account. Members see only their own grant and tokens, and no connections.
type accountPage struct {
	accountRow
	Missing     []string             `json:"missing"`
	Grants      []grantRow           `json:"grants"`
	Tokens      []bus.LoginTokenInfo `json:"tokens"` // the valid ones first
	Workloads   []bus.WorkloadInfo   `json:"workloads"`
	Connections *bus.ConnectionList  `json:"connections"`
}

func (s *server) loadAccountPage(ctx context.Context, name bus.AppAccount) (any, error) {
	list, err := s.API.AppAccounts(ctx, bus.AppAccountQuery{Account: name})
	if err != nil {
		return nil, err
	}
	if len(list.Accounts) == 0 {
		return nil, bus.E(bus.NotFound, "account %s doesn't exist, or you don't have permission to see it", name)
	}
	account := list.Accounts[0]
	page := accountPage{accountRow: accountRow{AppAccountInfo: account, Finding: judgeAccount(account)}, Missing: append([]string{}, list.Missing...)}
	if page.Grants, err = s.loadGrants(ctx, name); err != nil {
		return nil, err
	}
	if page.Tokens, err = s.loadTokens(ctx, name); err != nil || !s.manager.mayInspect() {
		return page, err
	}
	if page.Workloads, err = s.loadWorkloads(ctx, ""); err != nil {
		return nil, err
	}
	page.Workloads = slices.DeleteFunc(page.Workloads, func(w bus.WorkloadInfo) bool { return w.Account != name })
	connections, err := s.loadConnections(ctx)
	connections.Connections = slices.DeleteFunc(connections.Connections, func(c bus.ConnectionInfo) bool { return c.Account != name })
	page.Connections = &connections
	return page, err
}

func (s *server) loadGrants(ctx context.Context, name bus.AppAccount) ([]grantRow, error) {
	grants, err := s.API.Grants(ctx, bus.GrantQuery{Account: name})
	rows := describeGrants(grants)
	slices.SortFunc(rows, func(a, b grantRow) int { return cmp.Compare(a.Handle, b.Handle) })
	return rows, err
}

func (s *server) loadTokens(ctx context.Context, name bus.AppAccount) ([]bus.LoginTokenInfo, error) {
	all, err := s.API.LoginTokens(ctx, "")
	return sortTokens(slices.DeleteFunc(all, func(t bus.LoginTokenInfo) bool { return t.Account != name })), err
}

// sortTokens returns the valid tokens first.
func sortTokens(all []bus.LoginTokenInfo) []bus.LoginTokenInfo {
	tokens := append([]bus.LoginTokenInfo{}, all...)
	slices.SortStableFunc(tokens, func(a, b bus.LoginTokenInfo) int {
		return cmp.Or(cmp.Compare(a.Ended, b.Ended), cmp.Compare(a.Handle, b.Handle))
	})
	return tokens
}

// grantAccount changes only what the form names, as unibusctl account grant does.
func grantAccount(ctx context.Context, s *server, in actionRequest) (bus.Change, error) {
	change := bus.GrantChange{Expires: in.Hours != 0 || in.Permanent}
	if in.Permissions != nil {
		rights, err := in.Permissions.rights()
		if err != nil {
			return bus.Change{}, err
		}
		change.Rights = &rights
	}
	if in.Hours != 0 {
		change.ExpiresAt = new(s.now().Add(time.Duration(in.Hours) * time.Hour))
		change.Temporary = change.Rights != nil
	}
	return s.API.GrantAccount(ctx, in.Account, in.User, change)
}

func revokeAccount(ctx context.Context, s *server, in actionRequest) (bus.Change, error) {
	return s.API.RevokeAccount(ctx, in.Account, in.User)
}

// createToken returns a new login token. The browser receives its secret only in this response.
func createToken(ctx context.Context, s *server, in actionRequest) (bus.LoginTokenCreated, error) {
	if _, err := bus.ParseAppAccount(string(in.Account)); err != nil { // without one it would be a token for the rooms
		return bus.LoginTokenCreated{}, err
	}
	return s.API.CreateLoginToken(ctx, in.User, bus.NewLoginToken{
		Account: in.Account, Name: in.Text, TTL: time.Duration(in.Hours) * time.Hour, Permanent: in.Permanent,
	})
}

func revokeToken(ctx context.Context, s *server, in actionRequest) (bus.Change, error) {
	return s.API.RevokeLoginToken(ctx, in.ID)
}
