package api

import (
	"context"
	"net/http"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/admin"
	"unibus.internal/bus/change"
)

// loginsPerPage is the number of grants or login tokens in a page. A page may have more, so that no user's entries are
// split.
const loginsPerPage = 500

type grantPath struct {
	userPath
	Account bus.AppAccount `path:"account" json:"-"`
}

type grantRequest struct {
	grantPath
	Rights    *bus.AccountRights `json:"rights" doc:"if absent, those that the user has or had last, or else full"`
	ExpiresAt patchTime          `json:"expires_at" doc:"null: no expiry; if absent, unchanged, and none for a new grant"`
	Default   bool               `json:"default,omitempty" doc:"connects the user to this account when they log in with only their nkey; rejected if the user is a member of any room"`
	Amend     bool               `json:"amend,omitempty" doc:"the patterns in rights amend the present rights: allow replaces that list, and deny is added"`

	MaxConnections *int `json:"max_connections,omitempty" minimum:"0" maximum:"1000000" doc:"the most connections of the user to the account; 0: no limit; if absent, unchanged"`

	Temporary    bool `json:"temporary,omitempty" doc:"rights and max_connections are an exception until expires_at: a grant that they exceed then applies again"`
	FollowGroups bool `json:"follow_groups,omitempty" doc:"alone: drop the own grant, limits and revoke of a user of single sign-on, so that their groups decide"`
}

// grantAccount gives a user access to an application account, or changes that access. It rejects a request from an
// older client that would drop permissions which the client can't read.
func (a *api) grantAccount(ctx context.Context, c *caller, in *grantRequest) (bus.Change, error) {
	if err := c.checkGrantNotDropped(in); err != nil {
		return bus.Change{}, err
	}
	return c.admin.GrantAccount(ctx, in.Account, string(in.User), in.change())
}

func (r *grantRequest) change() bus.GrantChange {
	return bus.GrantChange{
		Rights: r.Rights, Expires: r.ExpiresAt.set, ExpiresAt: r.ExpiresAt.value, Default: r.Default, Amend: r.Amend, // Expires: whether the request sets the expiry at all
		MaxConnections: (*bus.ConnectionLimit)(r.MaxConnections), Temporary: r.Temporary, FollowGroups: r.FollowGroups,
	}
}

func (a *api) revokeAccount(ctx context.Context, c *caller, in *grantPath) (bus.Change, error) {
	return c.admin.RevokeAccount(ctx, in.Account, string(in.User))
}

// loginsQuery selects a page of the grants or login tokens of one user, or of all.
type loginsQuery struct {
	User  userName       `query:"user" doc:"if absent, all users for an admin, and the caller for anybody else"`
	After publicKeyParam `query:"after" doc:"the value of next in the previous page"`
}

func (q *loginsQuery) target(c *caller) target {
	if q.User == "" {
		return target{user: c.key}
	}
	return target{user: c.lookupUserKey(q.User, "")}
}

// user returns the user whose entries are listed, or "" for all users. Callers other than admins and auditors get only
// their own.
func (q *loginsQuery) user(c *caller) string {
	if !c.isAdminOrAuditor() {
		return c.key.NKey()
	}
	return string(q.User)
}

// pageByUser returns one page of a list that is sorted by user key, starting after the user whose key is after. A page
// has at least loginsPerPage items unless it is the last, and never splits one user's items. next is the cursor for the
// following page, or "" if there is none. nkeyOf returns the key of an item's user.
func pageByUser[T any](sorted []T, after publicKeyParam, nkeyOf func(T) string) (page []T, next string, err error) {
	if after != "" {
		last, err := bus.ParseUserKey(string(after))
		if err != nil {
			return nil, "", err
		}
		sorted = slices.DeleteFunc(sorted, func(item T) bool {
			k, _ := bus.ParseUserKey(nkeyOf(item))
			return slices.Compare(k[:], last[:]) <= 0
		})
	}

	// End the page at the first boundary between two users.
	for end := loginsPerPage; end < len(sorted); end++ {
		if nkeyOf(sorted[end]) != nkeyOf(sorted[end-1]) {
			return sorted[:end], nkeyOf(sorted[end-1]), nil
		}
	}
	return sorted, "", nil
}

type listGrantsQuery struct {
	loginsQuery
	Account bus.AppAccount `query:"app_account"`
	All     bool           `query:"all" doc:"also the last grant of those who no longer have the account"`
}

type grantsAnswer struct {
	Grants []bus.GrantInfo `json:"grants"`
	Next   string          `json:"next"`
}

func (a *api) listGrants(ctx context.Context, c *caller, in *listGrantsQuery) (grantsAnswer, error) {
	all, err := c.admin.Grants(ctx, bus.GrantQuery{Account: in.Account, User: in.user(c), All: in.All})
	if err != nil {
		return grantsAnswer{}, err
	}
	page, next, err := pageByUser(all, in.After, func(g bus.GrantInfo) string { return g.NKey })
	return grantsAnswer{page, next}, err
}

type createTokenRequest struct {
	userPath
	Account          bus.AppAccount `json:"app_account,omitempty" doc:"the application account to which the token leads"`
	Rooms            bool           `json:"rooms,omitempty" doc:"instead of app_account: the token leads to the user's rooms, apart from encrypted ones"`
	Name             string         `json:"name,omitempty" maxLength:"32" doc:"what the token is for; like a handle"`
	ExpiresInSeconds int64          `json:"expires_in_seconds,omitempty" minimum:"1" maximum:"316224000" doc:"if absent, 90 days"`
	Permanent        bool           `json:"permanent,omitempty" doc:"the token never expires"`
	Leaf             bool           `json:"leaf_node,omitempty" doc:"the token admits a leaf node, and no client; an admin creates it for a machine with full rights"`
}

func (r *createTokenRequest) token() bus.NewLoginToken {
	return bus.NewLoginToken{
		Account: r.Account, Name: r.Name, TTL: time.Duration(r.ExpiresInSeconds) * time.Second, Permanent: r.Permanent, Leaf: r.Leaf,
	}
}

func (r *createTokenRequest) check(*caller) error {
	if r.Rooms == (r.Account != "") {
		return invalidf("a login token is either for an application account or for rooms: set exactly one of `app_account` and `rooms`")
	}
	return r.token().Validate()
}

type tokenCreatedAnswer struct {
	Token bus.LoginTokenCreated `json:"token"`
}

func (a *api) createToken(ctx context.Context, c *caller, in *createTokenRequest) (tokenCreatedAnswer, error) {
	created, err := c.admin.CreateLoginToken(ctx, string(in.User), in.token())
	return tokenCreatedAnswer{created}, err
}

type tokensAnswer struct {
	Tokens []bus.LoginTokenInfo `json:"tokens"`
	Next   string               `json:"next"`
}

// listTokens returns one page of the login tokens that the caller may see, with the time when each was last used.
func (a *api) listTokens(ctx context.Context, c *caller, in *loginsQuery) (tokensAnswer, error) {
	all, err := c.admin.LoginTokens(ctx, in.user(c))
	if err != nil {
		return tokensAnswer{}, err
	}
	page, next, err := pageByUser(all, in.After, func(t bus.LoginTokenInfo) string { return t.NKey })
	a.presence.FillLastUse(ctx, page)
	return tokensAnswer{page, next}, err
}

type tokenPath struct {
	ID loginTokenID `path:"id"`
}

// target returns the user whose token the request names. If the caller may not see that token, it returns the caller
// instead, so that the token is not found, as if it did not exist.
func (p *tokenPath) target(c *caller) target {
	if holder, ok := c.state.TokenHolder(string(p.ID)); ok && c.isAdminOrAuditor() {
		return target{user: holder.Key}
	}
	return target{user: c.key}
}

// revokeToken revokes a login token. Another user's token is reported as not found, unless the caller may see it.
func (a *api) revokeToken(ctx context.Context, c *caller, in *tokenPath) (bus.Change, error) {
	if holder, _ := c.state.TokenHolder(string(in.ID)); holder.Key != in.target(c).user {
		return bus.Change{}, change.TokenNotFoundError(string(in.ID))
	}
	return c.admin.RevokeLoginToken(ctx, string(in.ID))
}

// loginOperations returns the routes for the grants of application accounts, and for login tokens. The values at the
// top are examples for the API documentation.
func loginOperations() []operation {
	rights := bus.AccountRights{Mode: bus.AccountPatterns, Publish: bus.SubjectPatterns{Allow: []string{"orders.>", "_INBOX.>"}}}
	grant := bus.GrantInfo{
		AccountAccess: bus.AccountAccess{Account: "shop", AccountRights: rights},
		NKey:          exampleAlice.NKey(), Handle: "alice", Status: bus.Active, GrantedAt: exampleTime, GrantedBy: admin.Direct,
	}
	token := bus.LoginTokenInfo{
		ID: "9f86d081884c7d65", Name: "minio", NKey: grant.NKey, Handle: grant.Handle, Account: grant.Account,
		CreatedAt: exampleTime, CreatedBy: grant.NKey, ExpiresAt: new(exampleTime.Add(bus.DefaultLoginTokenTTL)),
	}

	notFound := []int{http.StatusForbidden, http.StatusNotFound}
	return []operation{
		writeOperation(operationSpec{
			id: "grantAccount", method: http.MethodPut, path: "/v1/users/{user}/grants/{account}", tag: "users",
			summary: "Let a user connect to an application account",
			detail: "Admins only. What the request does not name stays as it is. " +
				"If the rights change, the user's connections to the account are closed. A lower max_connections closes none.",
			body: map[string]any{"rights": rights, "expires_at": nil},
		}, http.StatusOK, admin.AccountGrant, (*api).grantAccount),
		grantPreviewOperation(),
		writeOperation(operationSpec{
			id: "revokeAccount", method: http.MethodDelete, path: "/v1/users/{user}/grants/{account}", tag: "users",
			summary: "End a user's access to an application account",
			detail: "Admins only. Ends the user's login tokens for it, closes their connections there, and overrules their groups. " +
				"Works even if the audit log cannot be written.",
		}, http.StatusOK, admin.AccountRevoke, (*api).revokeAccount),
		readOperation(operationSpec{
			id: "listGrants", method: http.MethodGet, path: "/v1/grants", tag: "users", summary: "List the grants for application accounts",
			detail:   "Admins and auditors see all, and others their own. Sorted by the user's key. For the next page, send next as after.",
			response: grantsAnswer{[]bus.GrantInfo{grant}, ""}, errors: notFound,
		}, loginList, (*api).listGrants),
		writeOperation(operationSpec{
			id: "createLoginToken", method: http.MethodPost, path: "/v1/users/{user}/tokens", tag: "users", summary: "Create a login token",
			detail: "Users for themselves, and admins for machines. Only this response contains the token. " +
				"It opens NATS connections, and never this API.",
			body:     map[string]any{"app_account": token.Account, "name": token.Name},
			response: tokenCreatedAnswer{bus.LoginTokenCreated{LoginTokenInfo: token, Token: "ubt_" + token.ID + "_..."}},
		}, http.StatusCreated, admin.TokenCreate, (*api).createToken),
		queryOperation(operationSpec{
			id: "listLoginTokens", method: http.MethodGet, path: "/v1/tokens", tag: "users", summary: "List login tokens",
			detail:   "Admins and auditors see all, and others their own, also those that have ended. For the next page, send next as after.",
			response: tokensAnswer{[]bus.LoginTokenInfo{token}, ""}, errors: notFound,
		}, loginList, (*api).listTokens),
		writeOperation(operationSpec{
			id: "revokeLoginToken", method: http.MethodDelete, path: "/v1/tokens/{id}", tag: "users", summary: "Revoke a login token",
			detail: "Its user, and admins. Closes the connections that have used it. Works even if the audit log cannot be written.",
		}, http.StatusOK, admin.TokenRevoke, (*api).revokeToken),
	}
}
