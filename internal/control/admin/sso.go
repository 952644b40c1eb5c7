package admin

import (
	"context"
	"fmt"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/ssorule"
)

// Accounts administers single sign-on (OIDC). [LiveAccounts] and client.Client implement it.
type Accounts interface {
	// SSO returns the single sign-on settings. Issuer is empty if SSO is off.
	SSO(ctx context.Context) (bus.SSO, error)
	// SetSSO changes the settings, and returns once they are applied to every user with an SSO identity.
	SetSSO(ctx context.Context, to bus.SSOSettings) (bus.Change, error)
}

// LiveAccounts implements Accounts directly on the KV records.
type LiveAccounts struct{ Live *Live }

var _ Accounts = LiveAccounts{}

// SSO returns the single sign-on settings. Their list of groups is never nil.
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

// SetSSO changes the single sign-on settings, and describes the new ones in the audit log.
func (a LiveAccounts) SetSSO(ctx context.Context, settings bus.SSOSettings) (bus.Change, error) {
	settings = a.Live.withGroupDefaults(settings)

	detail := fmt.Sprintf("issuer %s client %s groups %d", settings.Issuer, settings.Client, len(settings.Groups))
	for _, p := range settings.Previous {
		detail += fmt.Sprintf(", previous %s client %s same_provider %t", p.Issuer, p.Client, p.Same)
	}
	for _, g := range settings.Groups {
		for _, granted := range g.Accounts {
			detail += fmt.Sprintf(", group %s account %s (%s)", g.Group, granted.Account, granted.AccountRights)
		}
	}
	detail += describeGroupConflicts(settings)
	if settings.Issuer == "" {
		detail = "nobody signs in any more"
	}

	return a.Live.Change(ctx, audit.SSOSet, bus.AuditEntry{Detail: detail}, func() (change.Result, error) {
		return change.SetSSO(ctx, a.Live.Store, settings)
	})
}

// SignIn registers the user whom an OIDC token identifies, or refreshes their access, and audits that. See
// change.SignIn for the parameters.
func (a LiveAccounts) SignIn(
	ctx context.Context, token access.Token, key bus.UserKey, handle bus.Handle, replace bool,
) (bus.Change, error) {
	action := audit.UserSignIn
	detail := "account " + token.Subject
	if token.SignedIn.IsZero() { // a refreshed token, rather than an interactive sign-in
		action = audit.UserRenew
	}
	if replace {
		detail += audit.SignInReplacesKey
	}

	entry := bus.AuditEntry{User: key.NKey(), Detail: detail}
	return a.Live.record(ctx, action, &entry, func() (bus.Change, error) {
		// Note in the audit log any group grant that another of the user's groups newly overrules.
		oldLosses := overruledGroupGrants(a.Live.View.State(), key)
		oldGroups := groupsOf(a.Live.View.State(), key)
		result, err := a.Live.toChange(change.SignIn(ctx, a.Live.Store, token, key, handle, replace))
		if groups := groupsOf(a.Live.View.State(), key); action == audit.UserRenew && !slices.Equal(groups, oldGroups) {
			entry.Detail += audit.GroupsChanged + fmt.Sprint(groups)
		}
		for _, loss := range overruledGroupGrants(a.Live.View.State(), key) {
			if !slices.Contains(oldLosses, loss) {
				entry.Detail += "; " + loss
			}
		}
		return result, err
	})
}

// groupsOf returns user k's single sign-on groups.
func groupsOf(state access.State, k bus.UserKey) []string {
	u, _, _ := state.User(k)
	if u.Account == nil {
		return nil
	}
	return u.Account.Groups
}

// overruledGroupGrants describes each application account grant of user k's single sign-on groups that the user doesn't
// fully get, because another of their groups overrules it.
func overruledGroupGrants(state access.State, k bus.UserKey) (clauses []string) {
	u, _, _ := state.User(k)
	sso, _ := access.SSO(state)
	if u.Account == nil { // the user has no single sign-on identity
		return nil
	}

	for _, loss := range ssorule.LossesOf(sso.SSOSettings, u.Account.Groups) {
		clauses = append(clauses, loss.String())
	}
	return clauses
}

// describeGroupConflicts returns a suffix for an audit detail, which lists the grants that a member of two single
// sign-on groups would lose because one group overrules the other. It is cut off at about 4 KiB, and is "" if there are
// none.
func describeGroupConflicts(settings bus.SSOSettings) (text string) {
	const maxLength = 4 << 10

	// The change rejects invalid settings anyway, and nothing limits their number of group pairs.
	if settings.Validate() != nil {
		return ""
	}

	for loss := range ssorule.LossesOfPairs(settings) {
		if len(text) > maxLength {
			return text + "; and more"
		}
		text += "; " + loss.String()
	}
	return text
}
