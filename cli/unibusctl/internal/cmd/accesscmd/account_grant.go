package accesscmd

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/consequence"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/internal/wording"
)

// request returns the change that the flags ask for. It needs the backend to read the cluster's clock.
func (o accountGrantOptions) request(ctx context.Context, a *cmdutil.App, b cmdutil.Backend) (_ bus.GrantChange, err error) {
	request := o.change

	// Expires means "set the expiry to ExpiresAt", where nil is no expiry.
	request.Expires = o.expires != nil
	if request.Expires {
		if request.ExpiresAt, err = o.expires.ResolveTime(ctx, a, b); err != nil {
			return request, err
		}
	}

	// If new permissions come with an expiry, the previous ones apply again afterwards.
	request.Temporary = request.ExpiresAt != nil && (request.Rights != nil || request.MaxConnections != nil)
	return request, nil
}

// preview returns the user's access before and after the change.
func (o accountGrantOptions) preview(ctx context.Context, a *cmdutil.App) (preview bus.AccessPreview, err error) {
	err = a.WithBackend(ctx, dialog.ChangeTimeout, func(ctx context.Context, b cmdutil.Backend) error {
		request, err := o.request(ctx, a, b)
		if err != nil {
			return err
		}
		preview, err = b.PreviewGrant(ctx, o.account, o.user, request)
		return err
	})
	return preview, err
}

// printGrantPlan prints what "account grant" would do, for --dry-run.
func printGrantPlan(ctx context.Context, a *cmdutil.App, o accountGrantOptions) error {
	preview, err := o.preview(ctx, a)
	if err != nil {
		return cmdutil.ExplainDryRunError(err)
	}

	if o.owner {
		noteImports(ctx, a, o.account)
	}

	var details []string
	if o.change.Delegate {
		details = append(details, "The account's owners control the grant")
	}
	if o.change.Default {
		details = append(details, "The account becomes the user's default account")
	}
	return cmdutil.PrintAccessPlan(a, fmt.Sprintf("grant account %s to %s", o.account, preview.Handle), details, preview)
}

// confirm asks a person at a terminal before a change that ends access although its flags don't say so.
func (o accountGrantOptions) confirm(ctx context.Context, a *cmdutil.App) error {
	if o.change.FollowGroups {
		const question = "none of the user's groups gives access to this account, so they will lose access. Continue?"
		return confirmEndedCredentials(ctx, a, o.user, consequence.FollowGroups(o.account), question)
	}

	// --expires alone says that the access ends. With permission flags, it usually means that only those do.
	if o.change.Rights == nil || !cmdutil.IsAttended(a) {
		return nil
	}
	preview, _ := o.preview(ctx, a) // the change reports its own errors
	if consequence.IsEverOwner(preview.Before) && !consequence.IsEverOwner(preview.After) {
		question := fmt.Sprintf("take the ownership of account %s away from %s?", o.account, preview.Handle)
		if err := confirmEndedCredentials(ctx, a, o.user, consequence.DropOwnership(o.account), question); err != nil {
			return err
		}
	}

	newEnd := consequence.EarlierEnd(preview)
	if o.expires == nil || newEnd == nil {
		return nil
	}
	warning := fmt.Sprintf("%s won't get their present permissions back. At %s, they lose all access to account %s, and their "+
		"tokens for it stop working", preview.Handle, wording.FormatTime(newEnd), o.account)
	return warnAndConfirm(a, warning, "change the grant?")
}

// runAccountGrant creates or changes a user's grant for an account. It then prints what the result does not show: when
// the grant expires, and which grant follows it.
func runAccountGrant(ctx context.Context, a *cmdutil.App, o accountGrantOptions) error {
	var before bus.GrantInfo
	applyGrant := func(ctx context.Context, b cmdutil.Backend) (bus.Change, error) {
		request, err := o.request(ctx, a, b)
		if err != nil {
			return bus.Change{}, err
		}

		before = o.lookUpGrant(ctx, b)
		return b.GrantAccount(ctx, o.account, o.user, request)
	}

	return a.ApplyChange(ctx, applyGrant, func(ctx context.Context, b cmdutil.Backend) {
		after := o.lookUpGrant(ctx, b)
		if o.permissions.readOnly {
			warnOfDroppedDenies(a, before, after)
		}
		reportGrantLifetime(a, before, after)
		if before.Delegated && after.Account != "" && !after.Delegated && !after.Owner {
			a.Infof("The account's owners can no longer widen or restore this grant. To hand it back to them: %s",
				bus.Command("unibusctl account grant %s %s --delegate", o.account, after.Handle))
		}
		a.PrintNote(cmdutil.ReplicaStatusLine(ctx, b))
	})
}

// warnOfDroppedDenies warns if read-only access has replaced a grant with deny rules. An admin who denied a subject
// probably doesn't want the user to read it from a stream either, even if that was possible before.
func warnOfDroppedDenies(a *cmdutil.App, before, after bus.GrantInfo) {
	var dropped []string
	for _, rule := range before.Terms() {
		if strings.HasPrefix(rule, "deny ") && !slices.Contains(after.Terms(), rule) {
			dropped = append(dropped, rule)
		}
	}

	if len(dropped) > 0 && after.Account != "" {
		a.WarnAlways("--read-only lets %s read every stream in the account, and has replaced these rules: %s",
			after.Handle, strings.Join(dropped, ", "))
	}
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
