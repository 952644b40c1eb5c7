package cmdutil

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/access/offboard"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/wording"
)

// This file has what the commands that remove people share: each needs a decision about the secrets that they know.

// The values of --known-secrets.
const (
	EndSecrets  = "end"
	KeepSecrets = "keep"
)

// SecretsFlag returns the flag --known-secrets, which stores EndSecrets or KeepSecrets in decision.
func SecretsFlag(decision *string) cli.Flag {
	return &cli.StringFlag{
		Name: "known-secrets", Action: ParseInto(decision, OneOf("--known-secrets", EndSecrets, KeepSecrets)),
		Usage: "`end|keep` the keys, tokens and webhook secrets of applications that a removed user knows; ending them stops those " +
			"applications",
	}
}

// SecretScope selects the secrets that DecideSecrets may end.
type SecretScope int

// The scopes of DecideSecrets.
const (
	AllSecrets       SecretScope = iota
	UndecidedSecrets             // spares the secrets that were kept before
)

// DecideSecrets carries out decision, the value of --known-secrets, for the secrets that user knows. It returns the changes
// that it made, and what the user knows afterwards if it has ended any. If a secret is neither ended nor kept, the error
// causes exit code 3 or 4.
func DecideSecrets(ctx context.Context, a *App, b Backend, user, decision string, scope SecretScope) (offboard.EndResult, error) {
	var result offboard.EndResult
	var err error
	if decision == KeepSecrets {
		result.Changes, err = keepSecrets(ctx, a, b, user)
	} else {
		o := offboard.EndOptions{
			OnlyUndecided: scope == UndecidedSecrets, Timeout: cmp.Or(a.Timeout, dialog.ChangeTimeout), Now: func() time.Time { return ClusterNow(a) },
		}
		if api, isAPI := b.(*client.Client); isAPI {
			o.Caller = api.Key().NKey()
		}
		result, err = offboard.End(ctx, b, user, o)
	}

	for _, change := range result.Changes {
		hint := bus.Command("once all nodes are back, run unibusctl conn list to check that the connections are closed")
		if unconfirmed := CheckConfirmed(change, hint); unconfirmed != nil {
			return result, errors.Join(unconfirmed, err)
		}
	}
	if err != nil {
		problem := fmt.Errorf("%s has no access, but %w: %w", user, clierr.ErrKnowsSecrets, err)
		return result, bus.E(bus.CodeOf(err), "%w", problem).WithHint("unibusctl user secrets %s", user)
	}
	return result, nil
}

// keepSecrets stores the decision to keep the secrets that user knows. During an upgrade it only warns, because the
// admin has made the decision, and the cluster merely goes on reporting the secrets.
func keepSecrets(ctx context.Context, a *App, b Backend, user string) ([]bus.Change, error) {
	ctx, cancel := a.WithTimeout(ctx, dialog.ChangeTimeout)
	defer cancel()

	change, err := offboard.Keep(ctx, b, user)
	switch {
	case offboard.NeedsUpgrade(err):
		a.WarnAlways("the secrets stay in use, but %v, so `unibusctl status` still reports them. After the upgrade, run: %s", err,
			bus.Command("unibusctl user secrets %s --keep", user))
		return nil, nil
	case err != nil:
		return nil, err
	}
	return []bus.Change{change}, nil
}

// PrintSecretChanges says on stderr which secrets DecideSecrets has ended or kept.
func PrintSecretChanges(a *App, changes []bus.Change) {
	for _, change := range changes {
		a.Infof("%s.", describeChange(change.What))
	}
}

// SettleDeparted finishes a command that has removed people, and that never prompts. It carries out decision, the value
// of --known-secrets, for the undecided secrets of the users that isRemoved selects. Without a decision, it returns an error
// with exit code 4 if there are any. Users that an earlier run has removed count too, so that a retry hides nothing.
func SettleDeparted(ctx context.Context, a *App, b Backend, decision string, isRemoved func(bus.UserInfo) bool) error {
	readCtx, cancel := a.WithTimeout(ctx, DepartedTimeout)
	defer cancel()
	departed, err := offboard.FindDeparted(readCtx, b, "" /* all users */, ClusterNow(a))
	if err != nil {
		return fmt.Errorf("couldn't check which secrets the removed users know: %w", err)
	}

	var names []string
	var errs []error
	for _, d := range departed {
		if record.CountSecrets(d.Undecided) == 0 || !isRemoved(d.User) {
			continue
		}
		names = append(names, string(d.User.Handle))
		if decision != "" {
			result, err := DecideSecrets(ctx, a, b, string(d.User.Handle), decision, UndecidedSecrets)
			PrintSecretChanges(a, result.Changes)
			errs = append(errs, err)
		}
	}

	if decision == "" && len(names) > 0 {
		return KnownSecretsError(names...)
	}
	return FirstByExitCode(errs...)
}

// DepartedTimeout limits the search for the secrets of all users who have left. It allows for one request for each.
const DepartedTimeout = 5 * time.Minute

// KnownSecretsError returns the error, with exit code 4, for users who have been removed but know undecided secrets.
func KnownSecretsError(users ...string) error {
	problem := fmt.Errorf("%s has no access, but %w", users[0], clierr.ErrKnowsSecrets)
	if len(users) > 1 {
		problem = fmt.Errorf("%w, as do %s", problem, strings.Join(users[1:], ", "))
	}
	return bus.E(bus.Conflict, "%w", problem).WithHint("replace them as unibusctl user secrets %s shows, or repeat the command with "+
		"--known-secrets end or --known-secrets keep", users[0])
}

// FirstByExitCode returns the first of errs with exit code 3, because "not confirmed" takes precedence over known
// secrets. If there is none, it returns the first error.
func FirstByExitCode(errs ...error) error {
	for _, err := range errs {
		if clierr.ExitCode(err) == clierr.ExitUnavailable {
			return err
		}
	}
	return cmp.Or(errs...)
}

// PrintSecretsInUse lists on stderr what would end each of the secrets, and the connections that use it.
func PrintSecretsInUse(ctx context.Context, a *App, known bus.Credentials) {
	list, err := QueryBackend(ctx, a, func(ctx context.Context, b Backend) (bus.ConnectionList, error) {
		return b.Connections(ctx, bus.ConnectionQuery{})
	})

	a.Infof("Ending %s would:", wording.Pluralize(record.CountSecrets(known), "secret"))
	for _, secret := range offboard.ListSecrets(known) {
		if !secret.IsLogin() || err != nil {
			a.Infof("- %s", secret.Action)
			continue
		}

		connections := secret.ConnectionsIn(list.Connections)
		a.Infof("- %s, and close %s", secret.Action, wording.Pluralize(len(connections), "connection"))
		for _, c := range connections[:min(len(connections), MaxShownPerList)] {
			a.Infof("  Used by %s from %s", DescribeClient(c), c.Address)
		}
	}

	switch {
	case err != nil:
		a.Infof("Couldn't check which connections use them: %v", err)
	case len(list.Missing) > 0:
		a.Infof("There may be more connections, because %s didn't respond.", strings.Join(list.Missing, " and "))
	}
}
