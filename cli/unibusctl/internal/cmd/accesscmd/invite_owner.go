package accesscmd

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/internal/control/change"
	"unibus.internal/internal/control/record"
)

// This file has the parts of the invite commands that differ for an account's owner.

// listInvites returns the invites that the caller may see, newest first. An owner gets those of their accounts.
func listInvites(ctx context.Context, b cmdutil.Backend, c caller) ([]bus.InviteInfo, error) {
	if !c.seesOnlyOwnAccounts() {
		return b.Invites(ctx)
	}

	invites := []bus.InviteInfo{}
	for _, account := range c.OwnedAccounts {
		inAccount, err := b.AccountInvites(ctx, account)
		if err != nil {
			return nil, err
		}
		invites = append(invites, inAccount...)
	}
	slices.SortStableFunc(invites, func(x, y bus.InviteInfo) int { return y.CreatedAt.Compare(x.CreatedAt) })
	return invites, nil
}

// listInvitesTo is like listInvites, but if account isn't empty, it returns only the invites that give access to it.
func listInvitesTo(ctx context.Context, b cmdutil.Backend, c caller, account bus.AppAccount) ([]bus.InviteInfo, error) {
	switch {
	case account == "":
		return listInvites(ctx, b, c)
	case c.seesOnlyOwnAccounts():
		return b.AccountInvites(ctx, account)
	}

	invites, err := b.Invites(ctx)
	return slices.DeleteFunc(invites, func(invite bus.InviteInfo) bool {
		return !slices.ContainsFunc(invite.Accounts, func(granted bus.AccountAccess) bool { return granted.Account == account })
	}), err
}

// explainRejectedInvite returns the error for an invite whose creation has failed with cause. An owner who has asked for an
// invite that only admins can create learns which command they can run instead.
func explainRejectedInvite(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, invite bus.NewInvite, cause error) error {
	if !cmdutil.IsRejection(cause) {
		return cause
	}

	c, _ := readCaller(ctx, a, b)
	if c.actsAsOwner() {
		if err := checkOwnerInvite(c, invite); err != nil {
			return err
		}
	}

	namesOneGrant := invite.Handle != "" && len(invite.Accounts) == 1
	if bus.CodeOf(cause) != bus.Conflict || !namesOneGrant {
		return cause
	}
	grant, _, _ := findGrantOf(ctx, b, invite.Accounts[0].Account, string(invite.Handle)) // only improves the hint
	return cmp.Or(suggestGrantInstead(c, invite, grant), cause)
}

// suggestGrantInstead returns an error with the command that gives the invite's access to the user who has its username
// and grant. It returns nil unless that is a home user of the account whose access c may change.
func suggestGrantInstead(c caller, invite bus.NewInvite, grant bus.GrantInfo) error {
	if !grant.Home || grant.Status == bus.Revoked || (!grant.Delegated && !c.isAdmin()) {
		return nil
	}

	flags := change.GrantFlags(record.AccountGrant{AccountAccess: invite.Accounts[0]})
	if invite.Access > 0 {
		flags = append(flags, "--expires", bus.BriefDuration(invite.Access))
	}
	return bus.E(bus.Conflict, "user %s exists already in account %s, and needs no invite", invite.Handle, grant.Account).
		WithHint("if it is the same person: unibusctl account grant %s %s %s", grant.Account, invite.Handle, flags)
}

// checkOwnerInvite returns an error unless invite is one that c, who owns accounts but isn't an admin, may create. The
// error shows the command for the closest such invite.
func checkOwnerInvite(c caller, invite bus.NewInvite) error {
	account := bus.AppAccount("ACCOUNT")
	namesOwnAccount := len(invite.Accounts) == 1 && c.actsAsOwnerOf(invite.Accounts[0].Account)
	if namesOwnAccount {
		account = invite.Accounts[0].Account
	} else if len(c.OwnedAccounts) == 1 {
		account = c.OwnedAccounts[0]
	}
	example := bus.Command("unibusctl invite create %s-NAME --account %s --read-only", account, account)

	switch {
	case invite.Role != bus.Member || invite.Reusable != nil || len(invite.Rooms) > 0:
		return bus.E(bus.Forbidden, "only an admin may create an invite with --role, --uses or --room").WithHint("%s", bus.ShellLiteral(example))
	case len(invite.Accounts) == 0 || invite.Handle == "":
		return &clierr.UsageError{Problem: "an owner's invite needs the new user's name and --account", Next: example}
	case !namesOwnAccount:
		return bus.E(bus.Forbidden, "an owner's invite is for exactly one account that they own").WithHint("%s", bus.ShellLiteral(example))
	}
	return nil
}

// checkHomeInvite returns the error with which the cluster would reject an owner's invite, for --dry-run.
func checkHomeInvite(ctx context.Context, b cmdutil.Backend, c caller, invite bus.NewInvite) error {
	if err := checkOwnerInvite(c, invite); err != nil {
		return err
	}

	granted := invite.Accounts[0]
	grant, exists, err := findGrantOf(ctx, b, granted.Account, string(invite.Handle))
	if err != nil {
		return err
	}
	if err := suggestGrantInstead(c, invite, grant); err != nil {
		return err
	}
	if exists {
		return bus.E(bus.Conflict, "user %s exists already", invite.Handle).WithHint("unibusctl account show %s", granted.Account)
	}

	// Invites have no preview, but the same rules apply to the name of a new service.
	_, err = b.PreviewService(ctx, granted.Account, invite.Handle, bus.GrantChange{})
	return err
}

// readUsersOfHomeInvite returns the creator of an invite and the user who joined with it, as far as an owner can see them.
func readUsersOfHomeInvite(ctx context.Context, b cmdutil.Backend, invite bus.InviteInfo) (users []bus.UserInfo, err error) {
	keys := cmdutil.UserKeysAmong([]string{invite.CreatedBy})
	if invite.UsedBy != nil {
		keys = append(keys, *invite.UsedBy)
	}

	for _, key := range keys {
		u, err := b.User(ctx, key.NKey())
		if bus.CodeOf(err) == bus.NotFound { // the user is no longer active
			continue
		}
		if err != nil {
			return nil, err
		}
		users = append(users, u.UserInfo)
	}
	return users, nil
}

// readInviteeNames returns the usernames of the users who have joined with one of the invites.
func readInviteeNames(ctx context.Context, b cmdutil.Backend, c caller, invites []bus.InviteInfo) (map[bus.UserKey]bus.Handle, error) {
	usernames := map[bus.UserKey]bus.Handle{}
	for _, invite := range invites {
		if invite.UsedBy != nil {
			usernames[*invite.UsedBy] = invite.Handle
		}
	}
	if c.seesOnlyOwnAccounts() || len(usernames) == 0 { // an owner's invites always name the user
		return usernames, nil
	}

	users, err := b.UsersByKey(ctx, slices.Collect(maps.Keys(usernames)))
	for _, u := range users {
		usernames[u.SignPub] = u.Handle
	}
	return usernames, err
}
