package ui

import (
	"cmp"
	"context"
	"slices"

	"unibus.internal/bus"
)

// accountPage is one account, with the lists of the tab that is open. The API limits the lists to what the user may see.
type accountPage struct {
	accountRow
	Missing []string `json:"missing"` // nodes that didn't respond

	Access      *accessTab               `json:"access,omitempty"`
	Logins      *loginsTab               `json:"logins,omitempty"`
	Connections *bus.ConnectionList      `json:"connections,omitempty"`
	Events      *bus.ConnectionEventList `json:"events,omitempty"`
	Audit       *auditTab                `json:"audit,omitempty"`
}

// accessTab lists who has or can get access to an account.
type accessTab struct {
	Grants  []grantRow     `json:"grants"`
	Sources []accessSource `json:"sources"`

	LeafUsers []string `json:"leaf_users"` // for an owner: the nkeys of the users whom only an admin may change
}

// loginsTab lists an account's login tokens and workload logins, the valid ones first.
type loginsTab struct {
	Grants    []grantRow           `json:"grants"` // also the ended ones, which name the tokens' creators
	Tokens    []bus.LoginTokenInfo `json:"tokens"`
	Workloads []bus.WorkloadInfo   `json:"workloads"`

	Use tokenUse `json:"use"`
}

// tokenUse says how many open connections each login token has.
type tokenUse struct {
	Connections map[string]int `json:"connections"` // by token ID
	IsComplete  bool           `json:"complete"`    // every node has responded
}

// loadAccountPage returns an application account, and the lists of one tab if the user may see them.
func (s *server) loadAccountPage(ctx context.Context, name bus.AppAccount, tab string) (any, error) {
	list, err := s.API.AppAccounts(ctx, bus.AppAccountQuery{Account: name})
	if err != nil {
		return nil, err
	}
	if len(list.Accounts) == 0 {
		return nil, bus.E(bus.NotFound, "account %s doesn't exist, or you don't have permission to see it", name)
	}

	account := list.Accounts[0]
	page := accountPage{AppAccountInfo: account, Finding: worstAccountProblem(account), Missing: append([]string{}, list.Missing...)}
	switch user := s.manager.standingIn(name); {
	case tab == "access":
		page.Access, err = s.loadAccessTab(ctx, name, user)
	case tab == "tokens":
		page.Logins, err = s.loadLoginsTab(ctx, name, user)
	case tab == "connections" && user.isViewer:
		page.Connections = new(bus.ConnectionList)
		*page.Connections, err = s.loadConnections(ctx, bus.ConnectionQuery{Account: name})
	case tab == "problems" && user.isViewer:
		page.Events = new(bus.ConnectionEventList)
		*page.Events, err = s.API.ConnectionEvents(ctx, bus.ConnectionEventQuery{Account: name})
	case tab == "audit" && user.isOwner:
		page.Audit, err = reuseList(ctx, listKey{"audit", name}, onAccess|onAudit, func() (*auditTab, error) { return s.loadAuditTab(ctx, name) })
	}
	return page, err
}

func (s *server) loadAccessTab(ctx context.Context, account bus.AppAccount, user standing) (_ *accessTab, err error) {
	tab := &accessTab{LeafUsers: []string{}}
	if tab.Grants, err = s.loadGrants(ctx, bus.GrantQuery{Account: account}); err != nil {
		return nil, err
	}
	if tab.Sources, err = s.loadAccessSources(ctx, account, user); err != nil {
		return nil, err
	}
	if !user.isOwner {
		return tab, nil
	}

	tokens, err := s.API.FindLoginTokens(ctx, bus.LoginTokenQuery{Account: account})
	for _, token := range tokens {
		if token.Leaf && token.Ended == "" {
			tab.LeafUsers = append(tab.LeafUsers, token.NKey)
		}
	}
	return tab, err
}

func (s *server) loadLoginsTab(ctx context.Context, account bus.AppAccount, user standing) (*loginsTab, error) {
	grants, err := s.loadGrants(ctx, bus.GrantQuery{Account: account, All: true})
	if err != nil {
		return nil, err
	}
	tokens, err := s.API.FindLoginTokens(ctx, bus.LoginTokenQuery{Account: account})
	if err != nil {
		return nil, err
	}
	workloads, err := s.loadWorkloads(ctx, bus.WorkloadQuery{Account: account})
	if err != nil {
		return nil, err
	}

	use := s.loadTokenUse(ctx, account, user)
	for i, token := range tokens {
		if use.Connections[token.ID] > 0 { // the list isn't read again while a connection merely stays open
			tokens[i].LastUsed = new(s.now())
		}
	}
	return &loginsTab{Grants: grants, Tokens: sortTokens(tokens), Workloads: workloads, Use: use}, nil
}

// loadTokenUse counts the open connections of the account's tokens. A failure only makes the result incomplete, so that
// tokens can still be revoked.
func (s *server) loadTokenUse(ctx context.Context, account bus.AppAccount, user standing) tokenUse {
	q := bus.ConnectionQuery{Account: account}
	if !user.isViewer {
		q.User = s.API.Key().NKey()
	}

	list, err := s.API.WhoIsConnected(ctx, q)
	use := tokenUse{Connections: map[string]int{}, IsComplete: err == nil && len(list.Missing) == 0}
	for _, c := range list.Connections {
		if c.Token != "" {
			use.Connections[c.Token]++
		}
	}
	return use
}

// loadGrants returns the grants that match q, sorted by username.
func (s *server) loadGrants(ctx context.Context, q bus.GrantQuery) ([]grantRow, error) {
	grants, err := s.API.Grants(ctx, q)
	rows := describeGrants(grants)
	slices.SortFunc(rows, func(a, b grantRow) int { return cmp.Compare(a.Handle, b.Handle) })
	return rows, err
}
