package accesscmd

import (
	"context"
	"fmt"
	"slices"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/consequence"
	"unibus.internal/cli/unibusctl/internal/access/offboard"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/control/record"
)

type userRevokeOptions struct {
	user                string
	secrets             string // the value of --known-secrets, or ""
	onlyThisKey, dryRun bool
}

// userRevokeCommand returns the "user revoke" command.
func userRevokeCommand(a *cmdutil.App) *cli.Command {
	var o userRevokeOptions
	return &cli.Command{
		Name: "revoke", ArgsUsage: "USER", Usage: "revoke a user's access permanently",
		Description: "Revokes the user's key and disconnects them. Their record is kept and their username stays reserved. To block " +
			"someone temporarily, use `unibusctl user suspend` instead.\n\n" +
			"If USER is a username, their current key is revoked. If it is a public key, any keys that the user rotated to " +
			"from that key are revoked too, so a thief can't keep access by rotating a stolen key.\n\n" +
			"The user may also know keys, tokens and webhook secrets that they created for applications. After the revocation, the " +
			"command lists these and asks whether to end or keep them. With --yes or in a script, add --known-secrets end or --known-secrets keep, " +
			"or the command exits with code 4 until you have replaced them.\n\n" +
			"The command waits until every node rejects the user. You can safely run it again to confirm this.\n\n" +
			"   unibusctl user revoke alice\n" +
			"   unibusctl user revoke alice --known-secrets end --yes",
		Flags: []cli.Flag{
			cmdutil.SecretsFlag(&o.secrets),
			&cli.BoolFlag{
				Name:  "only-this-key",
				Usage: "revoke only the old public key given as USER, and not the key that replaced it", Destination: &o.onlyThisKey,
			},
			term.DryRunFlag(&o.dryRun),
		},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&o.user, cmdutil.ParseUserName)),
		Action: func(c *cli.Context) error {
			if _, err := bus.ParseHandle(o.user); o.onlyThisKey && err == nil {
				return &clierr.UsageError{
					Problem: "--only-this-key needs a key: specify the user by public key instead of by username",
					Next:    "unibusctl user show " + o.user,
				}
			}
			if o.dryRun {
				return a.ReadBackend(c.Context, func(ctx context.Context, b cmdutil.Backend) error { return planRevoke(ctx, a, b, o) })
			}
			return runUserRevoke(c.Context, a, o)
		},
	}
}

// runUserRevoke asks for confirmation and revokes a user. Only then does it deal with the secrets that they know.
func runUserRevoke(ctx context.Context, a *cmdutil.App, o userRevokeOptions) error {
	// Report a mistyped username before asking for confirmation.
	if _, parseErr := bus.ParseHandle(o.user); parseErr == nil && !a.Yes && a.CanConfirm() {
		if _, err := readUser(ctx, a, o.user); bus.CodeOf(err) == bus.NotFound { // the change reports any other error
			return err
		}
	}

	question := fmt.Sprintf("revoke %s permanently?", o.user)
	if o.secrets == cmdutil.EndSecrets {
		question = fmt.Sprintf("revoke %s permanently, and end the secrets that they know?", o.user)
	}
	previewBeforePrompt(ctx, a, o.user, consequence.Revoke, func(c *bus.Consequences) {
		if o.secrets == cmdutil.EndSecrets && record.CountSecrets(c.Left) > 0 {
			cmdutil.PrintSecretsInUse(ctx, a, c.Left)
			omitSecrets(c)
		}
	})

	var undecided bus.Credentials
	var decided offboard.EndResult
	var secretsErr error
	revokeErr := a.PromptAndMakeChange(ctx, question, func(changeCtx context.Context, b cmdutil.Backend) (bus.Change, error) {
		change, err := b.RevokeUser(changeCtx, o.user, o.onlyThisKey)
		if err != nil {
			return change, err
		}

		// Left also has the secrets that were kept, but lacks any that the user created during the revocation.
		undecided = offboard.UndecidedAfter(change)
		mustEndLeft := o.secrets == cmdutil.EndSecrets && change.Consequences != nil && record.CountSecrets(change.Consequences.Left) > 0
		if mustEndLeft || (o.secrets != "" && record.CountSecrets(undecided) > 0) {
			// Each secret gets a timeout of its own, so don't pass changeCtx.
			decided, secretsErr = cmdutil.DecideSecrets(ctx, a, b, o.user, o.secrets, cmdutil.AllSecrets)
			change = withDecision(change, decided, secretsErr)
		}
		return change, nil
	})
	cmdutil.PrintSecretChanges(a, decided.Changes)

	if o.secrets == "" && record.CountSecrets(undecided) > 0 {
		secretsErr = askAboutSecrets(ctx, a, o.user, undecided)
	}
	return cmdutil.FirstByExitCode(revokeErr, secretsErr)
}

// withDecision returns the result of a revocation with its lists of secrets brought up to date. decided and err are the
// results of ending or keeping the secrets.
func withDecision(change bus.Change, decided offboard.EndResult, err error) bus.Change {
	switch after := decided.After; {
	case after != nil: // they were ended
		change.KnownSecrets = &after.Undecided
		if change.Consequences != nil {
			change.Consequences.Left = after.Left
		}
		change.Tokens = after.Left.Tokens
		change.Hooks = slices.DeleteFunc(change.Hooks, func(h bus.HookInfo) bool {
			isLeft := slices.ContainsFunc(after.Left.Hooks, func(left bus.HookInfo) bool { return left.SignPub == h.SignPub })
			return !isLeft && !h.Reads // a read token has stopped by itself, and needs renewing
		})
	case err == nil && len(decided.Changes) > 0: // they were kept
		change.KnownSecrets = &bus.Credentials{}
	}
	return change
}

// askAboutSecrets lets a person at a terminal end or keep the secrets that a revoked user knows. For anybody else, and
// for any other answer, it returns the error with exit code 4.
func askAboutSecrets(ctx context.Context, a *cmdutil.App, user string, undecided bus.Credentials) error {
	if !cmdutil.IsAttended(a) || ctx.Err() != nil {
		return cmdutil.KnownSecretsError(user)
	}

	const later = "later"
	cmdutil.PrintSecretsInUse(ctx, a, undecided)
	decision, err := a.Choose("End them now, keep them for good, or replace them later?", cmdutil.EndSecrets, cmdutil.KeepSecrets, later)
	if err != nil || decision == later {
		return cmdutil.KnownSecretsError(user)
	}

	b, err := a.OpenBackend(ctx)
	if err != nil {
		return err
	}
	defer b.Close()
	decided, err := cmdutil.DecideSecrets(ctx, a, b, user, decision, cmdutil.UndecidedSecrets)
	cmdutil.PrintSecretChanges(a, decided.Changes)
	return err
}

// omitSecrets removes from a preview the keys, tokens, webhooks and invites that would stay valid.
func omitSecrets(c *bus.Consequences) {
	c.Left = bus.Credentials{Workloads: c.Left.Workloads, Issuers: c.Left.Issuers, UnmarkedUsers: c.Left.UnmarkedUsers}
}

// planRevoke prints what "user revoke" would do, for --dry-run. It returns the error with which the cluster would
// reject the revocation, if any.
func planRevoke(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, o userRevokeOptions) error {
	u, err := b.User(ctx, o.user)
	if err != nil {
		return err
	}

	var endedSecrets []string
	previewChange(ctx, a, b, u.NKey, consequence.Revoke, func(c *bus.Consequences) {
		if o.secrets == cmdutil.EndSecrets && u.RotatedTo == nil {
			for _, secret := range offboard.ListSecrets(c.Left) {
				endedSecrets = append(endedSecrets, secret.Action)
			}
			omitSecrets(c)
		}
	})

	// A key that was replaced (RotatedTo) is revoked already. The command then has all nodes confirm ("prove") that
	// again. It also revokes the newer keys that this key's holder has switched to.
	if u.RotatedTo != nil && !o.onlyThisKey {
		return a.PrintPlan(fmt.Sprintf("prove again that this key of %s is revoked, and revoke the newer keys that it made itself",
			u.Handle),
			append([]string{"it was replaced by " + u.RotatedTo.NKey()}, endedSecrets...)...)
	}

	// Likewise for any other revoked key, without the newer keys.
	if u.Status == bus.Revoked {
		return a.PrintPlan(fmt.Sprintf("prove again that %s is revoked", u.Handle), endedSecrets...)
	}

	if err := validateUserChange(ctx, a, b, u.UserInfo, bus.UserPatch{}, true /* revokes */); err != nil {
		return err
	}

	// The usual case, such as "revoke bob permanently: KEY, member, active".
	return a.PrintPlan(fmt.Sprintf("revoke %s permanently: %s, %s, %s", u.Handle, u.NKey, u.Role,
		effectiveStatus(a, u.UserInfo)), append(describeMemberships(u), endedSecrets...)...)
}
