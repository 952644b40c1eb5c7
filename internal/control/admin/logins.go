package admin

import (
	"context"
	"fmt"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
)

// GrantAccount lets a user connect to an application account, or changes their grant. It rejects an account that the
// servers do not have.
func (l *Live) GrantAccount(ctx context.Context, account bus.AppAccount, user string, request bus.GrantChange) (bus.Change, error) {
	request = change.WithGrantDefaults(l.View.State(), account, user, request)

	// Describe the request for the audit log.
	words := []string{fmt.Sprintf("account %.32s", account)} // AuditEntry.IsAboutAccount parses this text
	if request.Amend {
		words = append(words, "amend")
	}
	if request.Rights != nil {
		words = append(words, fmt.Sprintf("%.400s", request.Rights))
	}
	if request.MaxConnections != nil {
		words = append(words, request.MaxConnections.String())
	}
	if request.Expires {
		words = append(words, describeExpiry(request.ExpiresAt))
	}
	if request.Default {
		words = append(words, "default")
	}
	if request.Temporary {
		words = append(words, "temporary")
	}
	if request.FollowGroups {
		words = append(words, "follow groups")
	}
	if request.Delegate {
		words = append(words, "delegated")
	}

	return l.changeLogins(ctx, audit.AccountGrant, user, account, strings.Join(words, ", "), func(k bus.UserKey) (change.Result, error) {
		// FollowGroups only removes the user's individual grant, so it must also work for an account that no longer
		// exists.
		if err := l.checkAccountDeclared(ctx, account, k); err != nil && !request.FollowGroups {
			return change.Result{}, err
		}
		return l.Store.GrantAccount(ctx, account, k, request)
	})
}

func describeExpiry(t *time.Time) string {
	if t == nil {
		return "no expiry"
	}
	return "until " + t.UTC().Format(time.RFC3339)
}

// RevokeAccount removes a user's access to an application account. The user may still get in with a machine user's
// login token whose secret they have seen, so the result's Tokens lists those tokens for the account.
func (l *Live) RevokeAccount(ctx context.Context, account bus.AppAccount, user string) (bus.Change, error) {
	var key bus.UserKey
	detail := fmt.Sprintf("account %.32s", account) // AuditEntry.IsAboutAccount parses this text
	result, err := l.changeLogins(ctx, audit.AccountRevoke, user, account, detail, func(k bus.UserKey) (change.Result, error) {
		key = k
		return l.Store.RevokeAccount(ctx, account, k)
	})
	if err != nil {
		return result, err
	}

	for _, t := range access.SeenBy(l.View.State(), key).Tokens {
		if t.Account == account {
			result.Tokens = append(result.Tokens, t)
		}
	}
	return result, nil
}

// ExpireGrants records the expiry of user k's grants. accounts lists the accounts of those grants for the audit log:
// see change.Store.ExpiredGrants.
func (l *Live) ExpireGrants(ctx context.Context, k bus.UserKey, accounts []bus.AppAccount) (bus.Change, error) {
	state := l.View.State()
	u, _, _ := state.User(k)
	detail := describeExpiredGrants(u, accounts, state.Now)
	var onlyAccount bus.AppAccount
	if len(accounts) == 1 {
		onlyAccount = accounts[0]
	}
	return l.changeLogins(ctx, audit.AccountExpire, k.NKey(), onlyAccount, detail, func(k bus.UserKey) (change.Result, error) {
		return l.Store.ExpireGrants(ctx, k)
	})
}

// changeLogins resolves user, a username or key, calls do with the user's key, and audits the change, which affects no
// room. account is empty unless the change concerns exactly one application account, whose owners may then read about it.
func (l *Live) changeLogins(
	ctx context.Context, action, user string, account bus.AppAccount, detail string, do func(bus.UserKey) (change.Result, error),
) (bus.Change, error) {
	u, err := l.findUser(user)
	if err != nil {
		return bus.Change{}, err
	}

	entry := bus.AuditEntry{User: u.Key.NKey(), Account: account, Detail: detail}
	result, err := l.recordChange(ctx, action, entry, func() (change.Result, error) { return do(u.Key) })
	if u.Key != l.caller.Key {
		err = l.withHintForCaller(err, account)
	}
	return result, err
}

// CreateLoginToken creates a login token for a user. Its secret is returned only once.
func (l *Live) CreateLoginToken(ctx context.Context, user string, request bus.NewLoginToken) (created bus.LoginTokenCreated, err error) {
	// Describe the token for the audit log.
	detail := "for the rooms"
	if request.Account != "" {
		detail = fmt.Sprintf("for account %.32s", request.Account)
	}
	if request.Leaf {
		detail += ", for a leaf node"
	}
	if request.Permanent {
		detail += ", no expiry"
	}

	if err := request.Validate(); err != nil {
		return created, err
	}

	secret, token := record.GenerateLoginToken()
	detail = "token " + token.ID + " " + detail
	_, err = l.changeLogins(ctx, audit.TokenCreate, user, request.Account, detail, func(k bus.UserKey) (res change.Result, err error) {
		created.LoginTokenInfo, res, err = l.Store.AddLoginToken(ctx, k, token, request)
		return res, err
	})
	if err != nil {
		return bus.LoginTokenCreated{}, err
	}

	// Return the secret even if the change is not confirmed: the token works on every node a moment later.
	created.Token = secret
	return created, nil
}

// RevokeLoginToken revokes a login token permanently, and closes its connections.
func (l *Live) RevokeLoginToken(ctx context.Context, id string) (bus.Change, error) {
	holder, token, err := l.findToken(id)
	if err != nil {
		return bus.Change{}, err
	}

	detail := "token " + id
	if token.Account != "" {
		detail += ", for account " + string(token.Account)
	}

	return l.changeLogins(ctx, audit.TokenRevoke, holder.Key.NKey(), token.Account, detail, func(k bus.UserKey) (change.Result, error) {
		return l.Store.RevokeLoginToken(ctx, k, id)
	})
}
