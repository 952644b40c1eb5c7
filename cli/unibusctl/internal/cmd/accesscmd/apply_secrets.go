package accesscmd

import (
	"context"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/term"
)

// settleAppliedSecrets finishes a run of "apply" that ended with applyErr. It deals with the secrets known to the users
// that the file revokes, or that --prune suspends. decision is the value of --secrets.
func settleAppliedSecrets(
	ctx context.Context, a *cmdutil.App, b cmdutil.Backend, f access.File, o access.ApplyOptions, decision string, applyErr error,
) error {
	// While a node is down, the removals are in effect but not confirmed, and the secrets can be ended all the same.
	isApplied := applyErr == nil || (term.ExitCode(applyErr) == term.ExitUnavailable && decision != "")
	if !isApplied || !a.Yes || o.Check || ctx.Err() != nil || !mayRemoveUsers(f, o.Prune) {
		return applyErr
	}

	err := cmdutil.SettleDeparted(ctx, a, b, decision, func(u bus.UserInfo) bool {
		entry, isInFile := f.Users[u.Handle]
		if isInFile {
			return entry.Status == bus.Revoked && u.Status == bus.Revoked
		}
		return o.Prune && u.Kind().MayBePruned() && u.Status != bus.Active
	})

	// Only admins can remove users. A caller who may not list them is a room's owner, or has just resigned.
	if code := bus.CodeOf(err); term.ExitCode(err) == term.ExitFailed && (code == bus.Forbidden || code == bus.Unauthenticated) {
		a.Infof("If the file has removed users, an admin should check which secrets they know: unibusctl user secrets")
		return applyErr
	}
	return cmdutil.FirstByExitCode(applyErr, err)
}

func mayRemoveUsers(f access.File, prune bool) bool {
	for _, entry := range f.Users {
		if entry.Status == bus.Revoked {
			return true
		}
	}
	return prune
}
