package admin

import (
	"context"
	"fmt"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/change"
)

// Accounts administers the company's provider of accounts. Live and client.Client have it
// beside them, as [LiveAccounts] and client.Accounts.
type Accounts interface {
	// SSO returns the record of the provider. Its Issuer is empty if nobody can sign in.
	SSO(ctx context.Context) (bus.SSO, error)
	// SetSSO changes it, and returns when the change has acted on everybody with an account.
	SetSSO(ctx context.Context, to bus.SSOSettings) (bus.Change, error)
}

// LiveAccounts implements Accounts on the records.
type LiveAccounts struct{ Live *Live }

var _ Accounts = LiveAccounts{}

// SSO returns the record of the provider.
func (a LiveAccounts) SSO(context.Context) (bus.SSO, error) {
	now := a.Live.View.State()
	if err := now.Unreadable(access.SSOKey); err != nil {
		return bus.SSO{}, err
	}
	sso, _ := access.SSO(now)
	if sso.Groups == nil {
		sso.Groups = []bus.SSOGroup{}
	}
	return sso, nil
}

// SetSSO changes the record of the provider.
func (a LiveAccounts) SetSSO(ctx context.Context, to bus.SSOSettings) (bus.Change, error) {
	detail := fmt.Sprintf("issuer %s client %s groups %d", to.Issuer, to.Client, len(to.Groups))
	for _, p := range to.Previous {
		detail += fmt.Sprintf(", previous %s client %s same_provider %t", p.Issuer, p.Client, p.Same)
	}
	if to.Issuer == "" {
		detail = "nobody signs in any more"
	}
	return a.Live.Change(ctx, SSOSet, bus.AuditEntry{Detail: detail}, func() (change.Result, error) { return change.SetSSO(ctx, a.Live.Store, to) })
}

// SignIn lets a person in whom the provider vouches for, or prolongs their access.
func (a LiveAccounts) SignIn(ctx context.Context, t access.Token, k bus.UserKey, handle bus.Handle, replace bool) (bus.Change, error) {
	action, detail := UserSignIn, "account "+t.Subject
	if t.SignedIn.IsZero() {
		action = UserRenew
	}
	if replace {
		detail += ", in place of the key on another machine"
	}
	return a.Live.Record(ctx, action, bus.AuditEntry{User: k.NKey(), Detail: detail}, func() (bus.Change, error) {
		return a.Live.changed(change.SignIn(ctx, a.Live.Store, t, k, handle, replace))
	})
}
