package accesscmd

import (
	"context"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/wording"
)

// runAccountGrant creates or changes a user's grant for an account. It then prints what the result does not show: when
// the grant expires, and which grant follows it.
func runAccountGrant(ctx context.Context, a *cmdutil.App, o accountGrantOptions) error {
	var before bus.GrantInfo
	applyGrant := func(ctx context.Context, b cmdutil.Backend) (_ bus.Change, err error) {
		// Expires means "set the expiry to ExpiresAt", where nil is no expiry.
		o.change.Expires = o.expires != nil
		if o.change.Expires {
			if o.change.ExpiresAt, err = o.expires.ResolveTime(ctx, a, b); err != nil {
				return bus.Change{}, err
			}
		}

		// If new permissions come with an expiry, the previous ones apply again afterwards.
		o.change.Temporary = o.change.ExpiresAt != nil && (o.change.Rights != nil || o.change.MaxConnections != nil)

		before = o.lookUpGrant(ctx, b)
		return b.GrantAccount(ctx, o.account, o.user, o.change)
	}

	return a.ApplyChange(ctx, applyGrant, func(ctx context.Context, b cmdutil.Backend) {
		after := o.lookUpGrant(ctx, b)

		// Amending a grant that didn't exist with only deny rules gives access to everything else, which may surprise
		// the admin.
		if before.Account == "" && o.change.Amend && hasOnlyDenies(after.AccountRights) {
			a.Infof("User %s had no access to the account before, and may now use every subject that is not denied.", after.Handle)
		}
		reportGrantLifetime(a, before, after)
		a.PrintNote(cmdutil.ReplicaStatusLine(ctx, b))
	})
}

// hasOnlyDenies reports whether r consists of patterns without any allow list, and so allows every subject that it
// doesn't deny.
func hasOnlyDenies(r bus.AccountRights) bool {
	publish, subscribe := r.Permissions()
	return r.Mode == bus.AccountPatterns && len(publish.Allow)+len(subscribe.Allow) == 0
}

// lookUpGrant returns the user's current grant, or zero. It ignores errors, because the grant is needed only for notes.
func (o accountGrantOptions) lookUpGrant(ctx context.Context, b cmdutil.Backend) bus.GrantInfo {
	grants, _ := b.Grants(ctx, bus.GrantQuery{Account: o.account, User: o.user})
	g, _ := cmdutil.FindGrant(grants, o.account)
	return g
}

// reportGrantLifetime tells the admin how long a changed grant lasts, wherever they could expect otherwise: whether it
// ends with a single sign-on group membership, and what happens when it expires. before and after are the grant around
// the change, and either may be zero.
func reportGrantLifetime(a *cmdutil.App, before, after bus.GrantInfo) {
	if after.Account == "" {
		return
	}

	user := after.Handle

	// The grant stops depending on the group if it came from one before, or if a direct grant has just begun to
	// override a group's.
	leavesGroup := before.GrantedBy == bus.SSOActor || (after.OverrulesGroup && !before.OverrulesGroup)
	switch {
	case after.GrantedBy == bus.SSOActor:
		a.Infof("User %s gets access to the account through a single sign-on group, and loses it with the group membership.", user)
	case leavesGroup:
		a.WarnAlways("user %s now has direct access to the account. This access does not end with their single sign-on group "+
			"membership. To make it depend on the group again, run: %s",
			user, bus.Command("unibusctl account grant %s %s --follow-groups", after.Account, user))
	}

	if after.ExpiresAt == nil {
		return
	}

	// The previous grant was open-ended, or had a follow-up grant (Afterwards), so the admin may not expect the access
	// to end.
	hadLongerAccess := before.Account != "" && (before.ExpiresAt == nil || before.Afterwards != nil)
	switch expiry := wording.FormatTime(after.ExpiresAt); {
	case after.Afterwards != nil:
		a.Infof("From %s on, user %s will have these permissions: %s.", expiry, user, after.Afterwards)
	case hadLongerAccess:
		a.Infof("From %s on, %s has no access to the account.", expiry, user)
	}
}
