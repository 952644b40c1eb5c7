package accesscmd

import (
	"cmp"
	"context"
	"fmt"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/wording"
)

// This file previews the access that invite create, credential create and token create give.

// previewFirstGrants returns the access that request gives a new user in each of accounts. username is empty if the
// user will choose it.
func previewFirstGrants(a *cmdutil.App, username bus.Handle, accounts []bus.AppAccount, request bus.GrantChange) ([]bus.AccessPreview, error) {
	var previews []bus.AccessPreview
	for _, account := range accounts {
		preview, err := change.PreviewFirstGrant(account, cmp.Or(username, bus.HandlePlaceholder), request.WithDefaults(account), cmdutil.ClusterNow(a))
		if err != nil {
			return nil, err
		}
		previews = append(previews, preview)
	}
	return previews, nil
}

// previewFirstMembership returns the access that a new user gets from a membership in a room.
func previewFirstMembership(username bus.Handle, room bus.MachineRoom) bus.AccessPreview {
	return bus.AccessPreview{
		Handle: cmp.Or(username, bus.HandlePlaceholder), Room: room.Room, Before: []bus.AccessPeriod{},
		After: []bus.AccessPeriod{{Role: room.Role, Topics: room.Topics, ExpiresAt: room.ExpiresAt}},
	}
}

// previewNewMachine returns the access that m gives to a machine user who doesn't exist yet.
func (m *machineAccess) previewNewMachine(a *cmdutil.App) ([]bus.AccessPreview, error) {
	previews, err := previewFirstGrants(a, m.username, m.accounts, m.change)
	if err != nil {
		return nil, err
	}

	for _, g := range m.copiedGrants {
		copied, err := previewFirstGrants(a, m.username, []bus.AppAccount{g.Account}, copyOfGrant(g))
		if err != nil {
			return nil, err
		}
		previews = append(previews, copied...)
	}
	for _, room := range m.memberships() {
		previews = append(previews, previewFirstMembership(m.username, room))
	}
	return previews, nil
}

// previewExistingMachine returns the access that m gives to the existing machine user with that name.
func (m *machineAccess) previewExistingMachine(ctx context.Context, b cmdutil.Backend) ([]bus.AccessPreview, error) {
	var previews []bus.AccessPreview
	for _, account := range m.accounts {
		preview, err := b.PreviewGrant(ctx, account, string(m.username), m.change)
		if err != nil {
			return nil, err
		}
		previews = append(previews, preview)
	}

	for _, room := range m.memberships() {
		preview, err := b.PreviewMember(ctx, room.Room, string(m.username), room.Grant())
		if err != nil {
			return nil, err
		}
		previews = append(previews, preview)
	}
	return previews, nil
}

// previewCredential returns the access that "credential create" gives. existing is the user whose key is replaced, or
// nil for a new user.
func previewCredential(ctx context.Context, a *cmdutil.App, o credentialOptions, existing *bus.UserDetail) ([]bus.AccessPreview, error) {
	if existing == nil {
		return o.previewNewMachine(a)
	}

	previews, err := cmdutil.QueryBackend(ctx, a, o.previewExistingMachine)
	switch {
	case err == nil:
		return previews, nil
	case existing.Status == bus.Revoked && cmdutil.IsRejection(err):
		// The cluster accepts changes to a revoked user only once they have the new key.
		a.WarnAlways("the resulting access can't be shown in advance, because user %s is revoked", o.username)
		return nil, nil
	}
	return nil, cmdutil.ExplainDryRunError(err)
}

// printCredentialPlan prints what "credential create" would do, for --dry-run.
func printCredentialPlan(ctx context.Context, a *cmdutil.App, o credentialOptions, existing *bus.UserDetail) error {
	previews, err := previewCredential(ctx, a, o, existing)
	if err != nil {
		return err
	}

	what := fmt.Sprintf("create machine user %s (%s) and its credential", o.username, cmp.Or(o.role, bus.Member))
	if existing != nil {
		what = fmt.Sprintf("give %s (%s) a new credential, and revoke the old one", o.username, cmp.Or(o.role, existing.Role))
	}
	return cmdutil.PrintAccessPlan(a, what, nil /* details */, previews...)
}

// printTokenPlan prints what "token create" would do, for --dry-run.
func printTokenPlan(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, o tokenCreateOptions) error {
	if err := o.token.Validate(); err != nil {
		return err
	}
	c, err := readCaller(ctx, a, b)
	isForOther := o.user != "" && !c.is(o.user)
	switch {
	case err != nil:
		return err
	case !isForOther:
		return printExistingUserTokenPlan(a, o, c.Handle, c.Grants)
	case c.actsAsOwnerOf(o.token.Account) && o.token.Leaf:
		return leafNeedsAdminError()
	case c.actsAsOwnerOf(o.token.Account):
		o.machine = o.machine.withinOwnershipOf(c)
		return printOwnerTokenPlan(ctx, a, b, o)
	case !c.isAdmin() && o.token.Account != "":
		return otherUsersTokenError(o.token.Account)
	}

	u, err := b.User(ctx, o.user)
	switch {
	case bus.CodeOf(err) == bus.NotFound && o.machine.username != "":
		if err := o.machine.checkNewMachine(ctx, a, b); err != nil {
			return err
		}
		previews, err := o.machine.previewNewMachine(a)
		if err != nil {
			return err
		}
		return printNewMachineTokenPlan(a, o, previews...)
	case err != nil:
		return err
	}

	if o.machine.username != "" {
		if err := checkNameNotTaken(ctx, b, u, o.token.Account); err != nil {
			return err
		}
	}
	return printExistingUserTokenPlan(a, o, u.Handle, u.Grants)
}

func printNewMachineTokenPlan(a *cmdutil.App, o tokenCreateOptions, previews ...bus.AccessPreview) error {
	what := fmt.Sprintf("add machine user %s, and create its token for account %s", o.user, o.token.Account)
	return cmdutil.PrintAccessPlan(a, what, nil /* details */, previews...)
}

// printExistingUserTokenPlan prints the plan for a token of user, who has these grants and keeps them.
func printExistingUserTokenPlan(a *cmdutil.App, o tokenCreateOptions, user bus.Handle, grants []bus.GrantInfo) error {
	if err := o.machine.checkSamePermissions(a, grants); err != nil {
		return err
	}

	var details []string
	if grant, hasGrant := cmdutil.FindGrant(grants, o.token.Account); hasGrant {
		details = append(details, "Access, which doesn't change: "+describeGrant(grant))
	} else if o.token.Account != "" {
		return bus.E(bus.Conflict, "%s has no grant for account %s", user, o.token.Account).WithHint("unibusctl user show %s", user)
	}
	target := tokenTarget(bus.LoginTokenInfo{Account: o.token.Account})
	return cmdutil.PrintAccessPlan(a, fmt.Sprintf("create a token of %s for %s", user, target), details)
}

// previewInvite returns the access that the recipient of an invite gets by joining.
func previewInvite(a *cmdutil.App, invite bus.NewInvite, accounts invitedAccountFlags) ([]bus.AccessPreview, error) {
	request, err := accounts.permissionFlags.grantChange()
	if err != nil {
		return nil, err
	}
	previews, err := previewFirstGrants(a, invite.Handle, accounts.accounts, request)
	if err != nil {
		return nil, err
	}

	for _, room := range invite.Rooms {
		previews = append(previews, previewFirstMembership(invite.Handle, bus.MachineRoom{InvitedRoom: room}))
	}
	return previews, nil
}

// printInvitePlan prints what "invite create" would do, for --dry-run.
func printInvitePlan(ctx context.Context, a *cmdutil.App, invite bus.NewInvite, previews []bus.AccessPreview) error {
	err := a.ReadBackend(ctx, func(ctx context.Context, b cmdutil.Backend) error { return checkInvite(ctx, a, b, invite) })
	if err != nil {
		return err
	}

	details := []string{"Role: " + string(invite.Role)}
	if invite.Access > 0 {
		details = append(details, fmt.Sprintf("All access expires %s after joining", wording.FormatDuration(invite.Access)))
	}
	return cmdutil.PrintAccessPlan(a, "create an invite that is valid for "+wording.FormatDuration(invite.TTL), details, previews...)
}

// checkInvite checks that the caller may create an invite, that no user has its username, and that its rooms and accounts
// exist.
func checkInvite(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, invite bus.NewInvite) error {
	switch c, err := readCaller(ctx, a, b); {
	case err != nil:
		return err
	case c.actsAsOwner():
		return checkHomeInvite(ctx, b, c, invite)
	case !c.isAdmin():
		return bus.E(bus.Forbidden, "only an admin or an account's owner may create an invite").WithHint("unibusctl whoami")
	}

	if invite.Handle != "" {
		u, err := b.User(ctx, string(invite.Handle))
		if err == nil {
			return bus.E(bus.Conflict, "user %s exists already", u.Handle).WithHint("unibusctl user show %s", u.Handle)
		}
		if bus.CodeOf(err) != bus.NotFound {
			return err
		}
	}

	for _, invited := range invite.Rooms {
		if _, err := b.Room(ctx, invited.Room); err != nil {
			return err
		}
	}

	wanted := machineAccess{username: invite.Handle}
	if invite.Reusable == nil { // a reusable invite may be created before its accounts
		for _, granted := range invite.Accounts {
			wanted.accounts = append(wanted.accounts, granted.Account)
		}
	}
	return wanted.checkAccounts(ctx, b)
}
