package accesscmd

import (
	"context"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/term"
)

// runAccountGrant changes a grant, and then prints what the result does not show: when the grant ends,
// and which grant follows it.
func runAccountGrant(ctx context.Context, a *cmdutil.App, o accountGrantOptions) error {
	var before bus.GrantInfo
	grant := func(ctx context.Context, b cmdutil.Backend) (_ bus.Change, err error) {
		o.change.Expires = o.expires != nil
		if o.change.Expires {
			if o.change.ExpiresAt, err = o.expires.ResolveTime(ctx, a, b); err != nil {
				return bus.Change{}, err
			}
		}
		o.change.Temporary = o.change.ExpiresAt != nil && (o.change.Rights != nil || o.change.MaxConnections != nil)
		before = o.lookUpGrant(ctx, b)
		return b.GrantAccount(ctx, o.account, o.user, o.change)
	}
	return a.ApplyChange(ctx, grant, func(ctx context.Context, b cmdutil.Backend) {
		after := o.lookUpGrant(ctx, b)
		if before.Account == "" && o.change.Amend && hasOnlyDenies(after.AccountRights) {
			a.Infof("User %s had no access to the account before, and may now use every subject that is not denied.", after.Handle)
		}
		reportGrantTerm(a, before, after)
		a.PrintNote(cmdutil.ReplicaStatusLine(ctx, b))
	})
}

func hasOnlyDenies(r bus.AccountRights) bool {
	publish, subscribe := r.Permissions()
	return r.Mode == bus.AccountPatterns && len(publish.Allow)+len(subscribe.Allow) == 0
}

// lookUpGrant returns the user's present grant, or zero. It ignores errors, because the grant is needed only for notes.
func (o accountGrantOptions) lookUpGrant(ctx context.Context, b cmdutil.Backend) bus.GrantInfo {
	grants, _ := b.Grants(ctx, bus.GrantQuery{Account: o.account, User: o.user})
	g, _ := cmdutil.FindGrant(grants, o.account)
	return g
}

// reportGrantTerm says how long a changed grant lasts, wherever an admin could expect otherwise. Either grant may be zero.
func reportGrantTerm(a *cmdutil.App, before, after bus.GrantInfo) {
	if after.Account == "" {
		return
	}
	user := after.Handle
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
	wouldHaveLasted := before.Account != "" && (before.ExpiresAt == nil || before.Afterwards != nil)
	switch end := term.FormatTime(after.ExpiresAt); {
	case after.Afterwards != nil:
		a.Infof("From %s on, user %s will have these permissions: %s.", end, user, after.Afterwards)
	case wouldHaveLasted:
		a.Infof("From %s on, %s has no access to the account.", end, user)
	}
}
