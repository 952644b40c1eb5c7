package accesscmd

import (
	"context"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/accessapply"
	"unibus.internal/cli/unibusctl/internal/access/accessfile"
	"unibus.internal/cli/unibusctl/internal/access/offboard"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/internal/control/record"
)

// appliedSecrets deals with the secrets known to the users that an access file revokes, or that --prune suspends.
type appliedSecrets struct {
	decision     string // the value of --known-secrets
	hasUndecided bool   // a step has removed a user who knows a secret
}

// note takes note of the result of one step.
func (s *appliedSecrets) note(c bus.Change) {
	if c.Consequences != nil && c.Consequences.LosesAccess && record.CountSecrets(offboard.UndecidedAfter(c)) > 0 {
		s.hasUndecided = true
	}
}

// settle finishes a run of "apply" that ended with applyErr, and returns the command's error.
func (s *appliedSecrets) settle(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, f accessfile.File, o accessapply.ApplyOptions, applyErr error) error {
	// While a node is down, the removals are in effect but not confirmed, and the secrets can be ended all the same.
	isApplied := applyErr == nil || (clierr.ExitCode(applyErr) == clierr.ExitUnavailable && s.decision != "")
	if !isApplied || !a.Yes || o.Check || o.Account != "" || ctx.Err() != nil || !mayRemoveUsers(f, o.Prune) {
		return applyErr
	}

	err := cmdutil.SettleDeparted(ctx, a, b, s.decision, func(u bus.UserInfo) bool {
		entry, isInFile := f.Users[u.Handle]
		if isInFile {
			return entry.Status == bus.Revoked && u.Status == bus.Revoked
		}
		return o.Prune && u.Kind().MayBePruned() && u.Status != bus.Active
	})

	// A caller who may not list the users is a room's owner, who has removed none, or an admin who has just resigned.
	if code := bus.CodeOf(err); clierr.ExitCode(err) == clierr.ExitFailed && (code == bus.Forbidden || code == bus.Unauthenticated) {
		err = nil
		if s.hasUndecided {
			err = bus.E(bus.Forbidden, "a removed user %w, and you are no longer an admin", clierr.ErrKnowsSecrets).
				WithHint("ask an admin to run: unibusctl user secrets")
		}
	}
	return cmdutil.FirstByExitCode(applyErr, err)
}

func mayRemoveUsers(f accessfile.File, prune bool) bool {
	for _, entry := range f.Users {
		if entry.Status == bus.Revoked {
			return true
		}
	}
	return prune
}
