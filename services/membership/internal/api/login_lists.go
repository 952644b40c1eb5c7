package api

import (
	"context"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
	"unibus.internal/internal/control/access"
)

// This file serves the lists of grants, login tokens and workload logins, and decides whose rows a caller gets.

// loginsPerPage is the number of rows in a page. A page may have more, so that no user's rows are split.
const loginsPerPage = 500

// wholeAccountNote is the part of the API documentation that these lists share.
const wholeAccountNote = "If you have full or read-only access to an account, set `app_account` to see all of its items. "

// loginsQuery selects a page of grants, login tokens or workload logins.
type loginsQuery struct {
	Account bus.AppAccount    `query:"app_account" doc:"Only list the items of this application account. If you have full or read-only access to it, you get every user's."`
	User    apibody.UserName  `query:"user" doc:"Only list this user's items. By default, admins and auditors get every user's, and other callers get their own."`
	After   apibody.PublicKey `query:"after" doc:"The pagination cursor. To get the next page, pass the value of next from the previous response."`
}

func (q *loginsQuery) target(c *caller) target {
	t := c.accountTarget(q.Account)
	t.user = c.key
	if q.User != "" {
		t.user = c.lookupUserKey(q.User, "")
	}
	return t
}

// user returns the user whose rows are listed, or "" for all users. Callers other than admins and auditors get only
// their own, unless they are viewers of the query's account.
func (q *loginsQuery) user(c *caller) (string, error) {
	switch {
	case c.isAdminOrAuditor():
		return string(q.User), nil
	case c.standingIn(q.Account) < viewer:
		return c.key.NKey(), nil
	case q.User == "":
		return "", nil
	}

	// The account's own users are visible even while they are inactive, unlike outsiders.
	if u, _, err := c.state.Find(string(q.User)); err == nil && access.HasOrHadGrant(u, q.Account) {
		return u.Key.NKey(), nil
	}
	if c.home() != "" { // they can't look up other users, so the error must not show who exists
		return "", notInAccountError(q.User, q.Account)
	}
	u, err := c.findUser(q.User, "")
	return u.Key.NKey(), err
}

// selection returns the user whose rows are listed, or "" for all users, and the page.
func (q *loginsQuery) selection(c *caller) (user string, page access.Page, err error) {
	page.Size = loginsPerPage
	if q.After != "" {
		if page.After, err = bus.ParseUserKey(string(q.After)); err != nil {
			return "", page, err
		}
	}
	user, err = q.user(c)
	return user, page, err
}

type listGrantsQuery struct {
	loginsQuery
	All bool `query:"all" doc:"Also list the last grant of each user who no longer has access to an account."`
}

type grantsAnswer struct {
	Grants []bus.GrantInfo `json:"grants"`
	Next   string          `json:"next" doc:"The cursor for the next page. Pass it as the after parameter. Empty on the last page."`
}

func (a *api) listGrants(_ context.Context, c *caller, in *listGrantsQuery) (grantsAnswer, error) {
	user, page, err := in.selection(c)
	if err != nil {
		return grantsAnswer{}, err
	}
	grants, next, err := access.ListGrants(c.state, bus.GrantQuery{Account: in.Account, User: user, All: in.All}, page)
	return grantsAnswer{grants, next}, err
}

type listTokensQuery struct {
	loginsQuery
	ID string `query:"id" maxLength:"16" doc:"Only list the tokens whose ID begins with this text. A whole ID also finds another user's token if you have full or read-only access to its account."`
}

// withAccountOfToken returns the query, limited to the account of the token that it asks for by ID, if any. The token's
// ID then suffices for a caller who may see that account.
func (q *listTokensQuery) withAccountOfToken(c *caller) loginsQuery {
	query := q.loginsQuery
	if holder, ok := c.state.TokenHolder(q.ID); ok && q.Account == "" && q.User == "" {
		token, _ := holder.LoginToken(q.ID)
		query.Account = token.Account
	}
	return query
}

type tokensAnswer struct {
	Tokens []bus.LoginTokenInfo `json:"tokens"`
	Next   string               `json:"next" doc:"The cursor for the next page. Pass it as the after parameter. Empty on the last page."`
}

// listTokens returns one page of the login tokens that the caller may see, with the time when each was last used.
func (a *api) listTokens(ctx context.Context, c *caller, in *listTokensQuery) (tokensAnswer, error) {
	query := in.withAccountOfToken(c)
	user, page, err := query.selection(c)
	if err != nil {
		return tokensAnswer{}, err
	}
	tokens, next, err := access.ListLoginTokens(c.state, bus.LoginTokenQuery{Account: query.Account, User: user, ID: in.ID}, page)
	a.presence.FillLastUse(ctx, tokens)
	return tokensAnswer{tokens, next}, err
}

type workloadsAnswer struct {
	Logins []bus.WorkloadInfo `json:"workload_logins"`
	Next   string             `json:"next" doc:"The cursor for the next page. Pass it as the after parameter. Empty on the last page."`
}

// listWorkloadLogins returns one page of the workload logins that the caller may see. A workload login lets a pod or CI
// job log in with a token from its platform.
func (a *api) listWorkloadLogins(_ context.Context, c *caller, in *loginsQuery) (workloadsAnswer, error) {
	user, page, err := in.selection(c)
	if err != nil {
		return workloadsAnswer{}, err
	}
	logins, next, err := access.ListWorkloadLogins(c.state, bus.WorkloadQuery{Account: in.Account, User: user}, page)
	return workloadsAnswer{logins, next}, err
}
