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

// addTokenMachine handles the MACHINE argument of "token create": it adds that machine user, and grants it the account.
// If the user exists, nothing changes, so that a script that renews its token cannot undo a revocation or a limit.
func addTokenMachine(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, m machineAccess) error {
	account := m.accounts[0]

	// Go on only if the user doesn't exist yet.
	switch _, err := b.User(ctx, string(m.username)); {
	case err == nil && m.change.Rights != nil: // the user exists, and permission flags were given
		return bus.E(bus.Conflict, "user %s exists already, and creating a token can't change its permissions", m.username).
			WithHint("omit the permission flags, or pass them to: unibusctl account grant %s %s", account, m.username)
	case err == nil, // the user exists, so there is nothing to do: return nil
		bus.CodeOf(err) != bus.NotFound:
		return err
	}

	// Check before changing anything: first what unibusctl can tell itself, and then whether the cluster would accept
	// each step.
	if _, err := m.check(ctx, a, b, false /* replace */); err != nil {
		return err
	}
	if err := m.dryRunOnCluster(ctx, a, b, false /* replace */); err != nil {
		return err
	}
	canDisableKey, err := b.CanDisableKeys(ctx) // false for an older cluster
	if err != nil {
		return err
	}

	// Every user needs a key, but this machine logs in only with tokens. So generate a key, discard its seed, and have
	// it marked as disabled if the cluster supports that.
	pair, err := nkeys.CreatePairWithRand(nkeys.PrefixByteUser, a.Rand)
	if err != nil {
		return fmt.Errorf("cannot generate a key: %w", err)
	}
	defer pair.Wipe()
	setup := machineSetup{machineAccess: m, backend: b, disablesKey: canDisableKey}
	if setup.key, err = cmdutil.UserKeyOf(pair); err != nil {
		return err
	}

	// Add the user, and grant the account.
	if err := setup.registerKey(ctx, a, nil /* no existing user */); err != nil {
		return err
	}
	if err := setup.grantAccess(ctx, a); err != nil {
		return bus.E(bus.CodeOf(err), "machine user %s was added, but has no access yet because the grant failed: %w", m.username, err).
			WithHint("%s", setup.finishTokenMachineHint())
	}

	// Report the result.
	accessText := "full"
	switch permissions := m.change.Rights; {
	case permissions == nil: // without permission flags, the default is full access
	case permissions.IsReadOnly():
		accessText = "read-only"
	case permissions.Mode != bus.AccountFull:
		accessText = "limited"
	}
	a.Infof("Added machine user %s, with %s access to account %s.", m.username, accessText, account)
	if setup.unconfirmed != nil {
		a.WarnAlways("%v", setup.unconfirmed)
	}
	return nil
}

// finishTokenMachineHint returns the commands that give a half-created machine user exactly the access that was
// requested. For example: "unibusctl user set billing --machine; unibusctl account grant shop billing; then repeat the
// command".
func (s *machineSetup) finishTokenMachineHint() bus.ShellLiteral {
	markCommand := bus.Command("unibusctl user set %s --machine", s.username)
	if s.disablesKey {
		markCommand += " --no-key"
	}
	grantCommand := bus.Command("unibusctl account grant %s %s", s.accounts[0], s.username) + s.permissionFlags
	lastStep := "then repeat the command"
	if s.permissionFlags != "" {
		lastStep += " without the permission flags"
	}
	return bus.ShellLiteral(markCommand + "; " + grantCommand + "; " + lastStep)
}

// printConnectionSettings prints what an application needs besides its token: the NATS URLs and the CA file.
func printConnectionSettings(a *cmdutil.App) {
	a.Infof("URL: %s", nodes.WithoutUserinfo(strings.Join(natsURLsToKeep(a), ",")))
	if ca := a.Settings.CA; ca != "" && ca != bus.SystemCA && !bus.IsInlineCA(ca) {
		a.Infof("CA:  %s", ca)
	}
}
