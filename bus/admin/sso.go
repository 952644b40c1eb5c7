package admin

import (
	"context"
	"fmt"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/access"
	"unibus.internal/bus/change"
)

// Accounts administers single sign-on (OIDC). [LiveAccounts] and client.Client implement it.
type Accounts interface {
	// SSO returns the single sign-on settings. Issuer is empty if SSO is off.
	SSO(ctx context.Context) (bus.SSO, error)
	// SetSSO changes the settings, and returns once they are applied to every user with an SSO account.
	SetSSO(ctx context.Context, to bus.SSOSettings) (bus.Change, error)
}

// LiveAccounts implements Accounts directly on the KV records.
type LiveAccounts struct{ Live *Live }

var _ Accounts = LiveAccounts{}

// SSO returns the single sign-on settings.
func (a LiveAccounts) SSO(context.Context) (bus.SSO, error) {
	state := a.Live.View.State()
	if err := state.Unreadable(access.SSOKey); err != nil {
		return bus.SSO{}, err
	}
	sso, _ := access.SSO(state)
	if sso.Groups == nil {
		sso.Groups = []bus.SSOGroup{}
	}
	return sso, nil
}

// SetSSO changes the single sign-on settings.
func (a LiveAccounts) SetSSO(ctx context.Context, to bus.SSOSettings) (bus.Change, error) {
	detail := fmt.Sprintf("issuer %s client %s groups %d", to.Issuer, to.Client, len(to.Groups))
	for _, p := range to.Previous {
		detail += fmt.Sprintf(", previous %s client %s same_provider %t", p.Issuer, p.Client, p.Same)
	}
	for _, g := range to.Groups {
		for _, given := range g.Accounts {
			detail += fmt.Sprintf(", group %s account %s (%s)", g.Group, given.Account, given.AccountRights)
		}
	}
	detail += describeLossesOfPairs(to)
	if to.Issuer == "" {
		detail = "nobody signs in any more"
	}
	return a.Live.Change(ctx, SSOSet, bus.AuditEntry{Detail: detail}, func() (change.Result, error) {
		return change.SetSSO(ctx, a.Live.Store, to)
	})
}

// SignIn registers the user whom an OIDC token identifies, or refreshes their access.
func (a LiveAccounts) SignIn(
	ctx context.Context, t access.Token, k bus.UserKey, handle bus.Handle, replace bool,
) (bus.Change, error) {
	action := UserSignIn
	detail := "account " + t.Subject
	if t.SignedIn.IsZero() {
		action = UserRenew
	}
	if replace {
		detail += ", in place of the key on another machine"
	}
	entry := bus.AuditEntry{User: k.NKey(), Detail: detail}
	return a.Live.record(ctx, action, &entry, func() (bus.Change, error) {
		known := groupLossesOf(a.Live.View.State(), k)
		done, err := a.Live.toChange(change.SignIn(ctx, a.Live.Store, t, k, handle, replace))
		for _, loss := range groupLossesOf(a.Live.View.State(), k) {
			if !slices.Contains(known, loss) {
				entry.Detail += "; " + loss
			}
		}
		return done, err
	})
}

// groupLossesOf returns a clause for each grant of a group that user k does not get because of another group.
func groupLossesOf(state access.State, k bus.UserKey) (clauses []string) {
	u, _, _ := state.User(k)
	sso, _ := access.SSO(state)
	if u.Account == nil {
		return nil
	}
	for _, loss := range sso.LossesOf(u.Account.Groups) {
		clauses = append(clauses, loss.String())
	}
	return clauses
}

// describeLossesOfPairs returns the end of an audit detail that says what a member of two groups loses, or "".
func describeLossesOfPairs(s bus.SSOSettings) (text string) {
	const maxLength = 4 << 10
	if s.Validate() != nil { // the change refuses them, and nothing bounds their pairs
		return ""
	}
	for loss := range s.LossesOfPairs() {
		if len(text) > maxLength {
			return text + "; and more"
		}
		text += "; " + loss.String()
	}
	return text
}
