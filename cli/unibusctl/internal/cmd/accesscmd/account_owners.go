package accesscmd

import (
	"context"
	"fmt"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
)

// This file has what an admin is told when they hand something over to an account's owners, or take it back.

// noteImports lists what an account imports from other accounts, because its new owner decides who can use that.
func noteImports(ctx context.Context, a *cmdutil.App, account bus.AppAccount) {
	hasHeading := false
	for _, share := range readShares(ctx, a, bus.AppAccountQuery{Account: account}) {
		if share.To != account {
			continue
		}
		if !hasHeading {
			a.Infof("An owner also decides who can use what account %s imports:", account)
			hasHeading = true
		}
		a.Infof("- %s %s from account %s", share.Kind, share.Name(), share.From)
	}
}

// checkHomeFlags rejects a use of --home or --no-home that can't be right.
func (o userSetOptions) checkHomeFlags() error {
	_, parseErr := bus.ParseHandle(o.user)
	isUsername := parseErr == nil
	switch {
	case o.patch.Home != "" && o.patch.NoHome:
		return clierr.Usagef("--home and --no-home can't be combined")
	case o.patch.NoHome && isUsername:
		return &clierr.UsageError{
			Problem: fmt.Sprintf("--no-home needs the public key of %s instead of the username, because an owner of their account could "+
				"have joined under that name. Get the key from the person: they can see it with `unibusctl whoami`", o.user),
			Next: "unibusctl user set KEY --no-home",
		}
	}
	return nil
}

// confirmRelease warns of who may still log in as a home user whom --no-home is about to release, and lets a person decide.
func confirmRelease(ctx context.Context, a *cmdutil.App, user string) error {
	u, err := readUser(ctx, a, user)
	if err != nil || u.Home == "" {
		return err
	}
	return warnAndConfirm(a, describeRelease(ctx, a, u), fmt.Sprintf("release %s from account %s?", u.Handle, u.Home))
}

// describeRelease returns the warning about releasing u from their home account.
func describeRelease(ctx context.Context, a *cmdutil.App, u bus.UserDetail) string {
	if u.KeyDisabled {
		return fmt.Sprintf("the owners of account %s can no longer create tokens for %s, but those that they have created keep working",
			u.Home, u.Handle)
	}
	return fmt.Sprintf("%s was invited by %s, who could have used the invite themselves. Whoever has this key gets any access that "+
		"you give %s from now on", u.Handle, lookUpInviter(ctx, a, u), u.Handle)
}

// lookUpInviter returns the username of whoever invited the home user u. Used invites are deleted after some time, so it
// may return only a description.
func lookUpInviter(ctx context.Context, a *cmdutil.App, u bus.UserDetail) string {
	invites, _ := cmdutil.QueryBackend(ctx, a, func(ctx context.Context, b cmdutil.Backend) ([]bus.InviteInfo, error) {
		return b.AccountInvites(ctx, u.Home)
	})
	for _, invite := range invites {
		if invite.UsedBy == nil || *invite.UsedBy != u.SignPub {
			continue
		}
		if inviter, err := readUser(ctx, a, invite.CreatedBy); err == nil {
			return string(inviter.Handle)
		}
	}
	return "an owner of account " + string(u.Home)
}

// previewHomeChange returns the error with which the cluster would reject a patch of u, who has a home or gets one.
func previewHomeChange(ctx context.Context, b cmdutil.Backend, u bus.UserInfo, patch bus.UserPatch) error {
	preview, err := b.PreviewPlan(ctx, bus.PlanRequest{Changes: []bus.PlannedChange{{Action: bus.PlanPatchUser, User: u.SignPub, Patch: &patch}}})
	switch {
	case err != nil:
		return cmdutil.ExplainDryRunError(err)
	case preview.Changes[0].Forbidden != "":
		return bus.E(bus.Forbidden, "%s", preview.Changes[0].Forbidden)
	case preview.Changes[0].Rejected != "":
		return bus.E(bus.Conflict, "%s", preview.Changes[0].Rejected)
	}
	return nil
}
