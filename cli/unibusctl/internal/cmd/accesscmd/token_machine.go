package accesscmd

import (
	"context"
	"fmt"
	"strings"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
)

// addTokenMachine adds the machine of `token create MACHINE` with its grant, unless it exists. An existing machine gains nothing,
// so that a script that renews its token cannot undo a revoke or a limit.
func addTokenMachine(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, m machineAccess) error {
	account := m.accounts[0]
	switch _, err := b.User(ctx, string(m.username)); {
	case err == nil && m.change.Rights != nil:
		return bus.E(bus.Conflict, "user %s exists already, and creating a token can't change its permissions", m.username).
			WithHint("omit the permission flags, or pass them to: unibusctl account grant %s %s", account, m.username)
	case err == nil, bus.CodeOf(err) != bus.NotFound:
		return err
	}
	if _, err := m.check(ctx, a, b, false); err != nil {
		return err
	}
	if err := m.dryRunOnCluster(ctx, a, b, false); err != nil {
		return err
	}
	canDisableKey, err := b.CanDisableKeys(ctx)
	if err != nil {
		return err
	}
	pair, err := nkeys.CreatePairWithRand(nkeys.PrefixByteUser, a.Rand)
	if err != nil {
		return fmt.Errorf("cannot generate a key: %w", err)
	}
	defer pair.Wipe() // nobody keeps the seed: the machine logs in only with tokens
	setup := machineSetup{machineAccess: m, backend: b, disablesKey: canDisableKey}
	if setup.key, err = cmdutil.UserKeyOf(pair); err != nil {
		return err
	}
	if err := setup.registerKey(ctx, a, nil); err != nil {
		return err
	}
	if err := setup.grantAccess(ctx, a); err != nil {
		return bus.E(bus.CodeOf(err), "machine user %s was added, but has no access yet because the grant failed: %w", m.username, err).
			WithHint("%s", setup.finishTokenMachineHint())
	}
	extent := "full"
	switch rights := m.change.Rights; {
	case rights == nil:
	case rights.IsReadOnly():
		extent = "read-only"
	case !rights.Equal(bus.AccountRights{}):
		extent = "limited"
	}
	a.Infof("Added machine user %s, with %s access to account %s.", m.username, extent, account)
	if setup.unconfirmed != nil {
		a.WarnAlways("%v", setup.unconfirmed)
	}
	return nil
}

// finishTokenMachineHint returns the commands that give a half-created machine exactly the access that was requested.
func (s *machineSetup) finishTokenMachineHint() bus.ShellLiteral {
	mark := bus.Command("unibusctl user set %s --machine", s.username)
	if s.disablesKey {
		mark += " --no-key"
	}
	grant := bus.Command("unibusctl account grant %s %s", s.accounts[0], s.username) + s.permissionFlags
	repeat := "then repeat the command"
	if s.permissionFlags != "" {
		repeat += " without the permission flags"
	}
	return bus.ShellLiteral(mark + "; " + grant + "; " + repeat)
}

// printConnectionSettings tells what a program needs besides its token.
func printConnectionSettings(a *cmdutil.App) {
	a.Infof("URL: %s", nodes.WithoutUserinfo(strings.Join(natsURLsToKeep(a), ",")))
	if ca := a.Settings.CA; ca != "" && ca != bus.SystemCA && !bus.IsInlineCA(ca) {
		a.Infof("CA:  %s", ca)
	}
}
