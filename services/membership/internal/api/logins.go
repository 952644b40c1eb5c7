package api

import (
	"context"
	"net/http"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
	"unibus.internal/services/membership/internal/api/route"
	"unibus.internal/services/membership/internal/api/schema"
)

type grantPath struct {
	userPath
	Account bus.AppAccount `path:"account" json:"-"`
}

func (p *grantPath) target(c *caller) target { return c.userInAccountTarget(p.User, p.Account) }

func (p *grantPath) resolve(c *caller) error { return p.resolveTeammate(c, p.Account) }

type grantRequest struct {
	grantPath
	apibody.Grant
}

func (r *grantRequest) resolve(c *caller) error {
	u, err := c.findGrantee(r.User, r.Account)
	r.User = apibody.UserName(u.Key.NKey())
	return err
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
		Rights: r.Rights, Expires: r.ExpiresAt.Set, ExpiresAt: r.ExpiresAt.Value, Default: r.Default, Amend: r.Amend, // Expires: whether the request sets the expiry at all
		MaxConnections: (*bus.ConnectionLimit)(r.MaxConnections), Temporary: r.Temporary, FollowGroups: r.FollowGroups, Replace: r.Replace,
		Delegate: r.Delegate,
	}
}

func (a *api) revokeAccount(ctx context.Context, c *caller, in *grantPath) (bus.Change, error) {
	return c.admin.RevokeAccount(ctx, in.Account, string(in.User))
}

type createTokenRequest struct {
	userPath
	apibody.CreateLoginToken
}

func (r *createTokenRequest) token() bus.NewLoginToken {
	return bus.NewLoginToken{
		Account: r.Account, Name: r.Name, TTL: time.Duration(r.ExpiresIn), Permanent: r.Permanent, Leaf: r.Leaf,
	}
}

func (r *createTokenRequest) check(*caller) error {
	if r.Rooms == (r.Account != "") {
		return invalidf("a login token is either for an application account or for rooms: set exactly one of `app_account` and `rooms`")
	}
	return r.token().Validate()
}

func (r *createTokenRequest) target(c *caller) target {
	if t := r.userPath.target(c); t.user == c.key {
		return t
	}
	return c.userInAccountTarget(r.User, r.Account)
}

func (r *createTokenRequest) resolve(c *caller) error {
	if c.actsAsOwner() {
		return r.resolveTeammate(c, r.Account)
	}
	return r.userPath.resolve(c)
}

type tokenCreatedAnswer struct {
	Token bus.LoginTokenCreated `json:"token"`
}

func (a *api) createToken(ctx context.Context, c *caller, in *createTokenRequest) (tokenCreatedAnswer, error) {
	created, err := c.admin.CreateLoginToken(ctx, string(in.User), in.token())
	return tokenCreatedAnswer{created}, err
}

type tokenPath struct {
	ID schema.LoginTokenID `path:"id"`
}

// target returns the user whose token the request names. If the caller may not see that token, it returns the caller
// instead, so that the token is not found, as if it did not exist.
func (p *tokenPath) target(c *caller) target {
	holder, exists := c.state.TokenHolder(string(p.ID))
	token, _ := holder.LoginToken(string(p.ID))
	switch {
	case holder.Key != c.key && c.standingIn(token.Account) == owner:
		t := c.accountTarget(token.Account)
		t.user = holder.Key
		return t
	case exists && c.isAdminOrAuditor():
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
		Account: "shop", AccountRights: rights,
		NKey: exampleAlice.NKey(), Handle: "alice", Status: bus.Active, GrantedAt: exampleTime, GrantedBy: record.DirectActor,
	}
	token := bus.LoginTokenInfo{
		ID: "9f86d081884c7d65", Name: "minio", NKey: grant.NKey, Handle: grant.Handle, Account: grant.Account,
		CreatedAt: exampleTime, CreatedBy: grant.NKey, ExpiresAt: new(exampleTime.Add(bus.DefaultLoginTokenTTL)),
	}

	notFound := []int{http.StatusForbidden, http.StatusNotFound}
	return []operation{
		writeOperation(route.Spec{
			ID: "grantAccount", Method: http.MethodPut, Path: "/v1/users/{user}/grants/{account}", Tag: "users",
			Summary: "Give a user access to an application account",
			Detail: ownerNote + "Owners can't appoint or change an owner, and can only restrict a grant that an admin hasn't " +
				"delegated to them. Settings that you omit stay unchanged. If the user's permissions change, their " +
				"connections to the account are closed. Lowering `max_connections` doesn't close existing connections. A request " +
				"that would give access which it doesn't name is rejected with status 409 and the reason `unnamed_access`.",
			Body: map[string]any{"rights": rights, "expires_at": nil},
		}, http.StatusOK, audit.AccountGrant, (*api).grantAccount),
		grantPreviewOperation(),
		planPreviewOperation(),
		writeOperation(route.Spec{
			ID: "revokeAccount", Method: http.MethodDelete, Path: "/v1/users/{user}/grants/{account}", Tag: "users",
			Summary: "Revoke a user's access to an application account",
			Detail: ownerNote + "Only an admin can revoke an owner's access. The user's login tokens for the account are revoked, and their connections " +
				"to it are closed. The user loses access even if one of their single sign-on groups would give it to " +
				"them. " + auditNote,
		}, http.StatusOK, audit.AccountRevoke, (*api).revokeAccount),
		readOperation(route.Spec{
			ID: "listGrants", Method: http.MethodGet, Path: "/v1/grants", Tag: "users", Summary: "List users' access to application accounts",
			Detail: "Each entry gives one user access to one NATS account. Admins and auditors see every user's entries, " +
				"and other users see their own. " + wholeAccountNote + "The list is sorted by the user's public key. " + pagingNote,
			Response: grantsAnswer{[]bus.GrantInfo{grant}, ""}, Errors: notFound,
		}, loginList, (*api).listGrants),
		writeOperation(route.Spec{
			ID: "createLoginToken", Method: http.MethodPost, Path: "/v1/users/{user}/tokens", Tag: "users", Summary: "Create a login token",
			Detail: "A login token is a secret that a NATS client logs in with instead of an nkey. Users can create tokens " +
				"for themselves, admins for machine users (service accounts), and an account's owners for its services. " +
				"Save the secret in the " +
				"response, because you can't retrieve it later. The token only works for NATS connections, not for this API.",
			Body:     map[string]any{"app_account": token.Account, "name": token.Name},
			Response: tokenCreatedAnswer{bus.LoginTokenCreated{LoginTokenInfo: token, Token: "ubt_" + token.ID + "_..."}},
		}, http.StatusCreated, audit.TokenCreate, (*api).createToken),
		queryOperation(route.Spec{
			ID: "listLoginTokens", Method: http.MethodGet, Path: "/v1/tokens", Tag: "users", Summary: "List login tokens",
			Detail: "A login token is a secret that a NATS client logs in with instead of an nkey. Admins and auditors see " +
				"every user's tokens, and other users see their own. Expired and revoked tokens are included, but secrets " +
				"aren't. " + wholeAccountNote + pagingNote,
			Response: tokensAnswer{[]bus.LoginTokenInfo{token}, ""}, Errors: notFound,
		}, loginList, (*api).listTokens),
		writeOperation(route.Spec{
			ID: "revokeLoginToken", Method: http.MethodDelete, Path: "/v1/tokens/{id}", Tag: "users", Summary: "Revoke a login token",
			Detail: "Available to the token's user, the owners of its account and admins. Connections that logged in with the token are closed. " + auditNote,
		}, http.StatusOK, audit.TokenRevoke, (*api).revokeToken),
	}
}
