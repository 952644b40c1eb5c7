package accesscmd

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/tick"
)

const (
	// machineSetupTimeout is how long after a user was registered another command may still be setting it up.
	machineSetupTimeout = 15 * time.Second
	machinePollInterval = 200 * time.Millisecond
)

// addTokenMachine handles the MACHINE argument of "token create": it adds that machine user, and grants it the account.
// If the user exists, nothing changes, so that a script that renews its token cannot undo a revocation or a limit.
func addTokenMachine(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, m machineAccess) error {
	c, err := readCaller(ctx, a, b)
	switch {
	case err != nil:
		return err
	case c.is(string(m.username)):
		return m.checkSamePermissions(a, c.Grants)
	case c.actsAsOwnerOf(m.accounts[0]):
		return addHomeService(ctx, a, b, m.withinOwnershipOf(c))
	case !c.isAdmin():
		return otherUsersTokenError(m.accounts[0])
	}
	return addMachineAsAdmin(ctx, a, b, m)
}

// otherUsersTokenError returns the error for a member who asks for another user's token.
func otherUsersTokenError(account bus.AppAccount) error {
	return bus.E(bus.Forbidden, "only an admin or an owner of account %s may create a token for an application", account).
		WithHint("create a token for yourself with `unibusctl token create --account %s`, or ask one of them", account)
}

// addMachineAsAdmin adds the machine user m, unless it exists. That takes several requests, and several hosts may run the
// command for the same new user at once. One of them adds it, and the others wait for that.
func addMachineAsAdmin(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, m machineAccess) error {
	existing, err := b.User(ctx, string(m.username))
	if bus.CodeOf(err) == bus.NotFound {
		createErr := createTokenMachine(ctx, a, b, m)
		if !errors.As(createErr, new(*notRegisteredError)) {
			return createErr
		}

		// Another command may have taken the name since the first lookup.
		if existing, err = b.User(ctx, string(m.username)); err != nil {
			return createErr
		}
	}
	if err != nil {
		return err
	}

	if existing, err = waitForMachineSetup(ctx, a, b, existing, m.accounts[0]); err != nil {
		return err
	}
	if err := checkNameNotTaken(ctx, b, existing, m.accounts[0]); err != nil {
		return err
	}
	return m.checkSamePermissions(a, existing.Grants)
}

// checkNameNotTaken returns an error if u has access elsewhere, and has never had any to account. It is then probably
// another team's application, and the usual hint would give it this account too.
func checkNameNotTaken(ctx context.Context, b cmdutil.Backend, u bus.UserDetail, account bus.AppAccount) error {
	if _, hasGrant := cmdutil.FindGrant(u.Grants, account); hasGrant || len(u.Grants)+len(u.Rooms) == 0 {
		return nil
	}
	if _, hadGrant, err := findGrantOf(ctx, b, account, u.NKey); err != nil || hadGrant {
		return err
	}
	return bus.E(bus.Conflict, "user %s exists already, and has no grant for account %s", u.Handle, account).
		WithHint("if that is a different application, choose another name, such as %s-%s. To check: unibusctl user show %s", account, u.Handle, u.Handle)
}

// notRegisteredError is a conflict that has stopped the setup of a machine user before it changed anything.
type notRegisteredError struct{ error }

func (e *notRegisteredError) Unwrap() error { return e.error }

// markIfConflict wraps err in a notRegisteredError if it is a conflict, such as a username that is taken.
func markIfConflict(err error) error {
	if bus.CodeOf(err) == bus.Conflict {
		return &notRegisteredError{err}
	}
	return err
}

// waitForMachineSetup waits while another command may still be giving u, a user that it has just registered, access to
// account. It returns the user's latest state, also if the setup was never finished.
func waitForMachineSetup(
	ctx context.Context, a *cmdutil.App, b cmdutil.Backend, u bus.UserDetail, account bus.AppAccount,
) (bus.UserDetail, error) {
	mayBeUnfinished := func(u bus.UserDetail) bool {
		return u.Status == bus.Active && len(u.Grants) == 0 && cmdutil.ClusterNow(a).Sub(u.CreatedAt) < machineSetupTimeout
	}
	if !mayBeUnfinished(u) {
		return u, nil
	}

	// Any grant for the account, even one that has ended, shows that the setup is over. If the lookup fails, just wait.
	if grants, _ := b.Grants(ctx, bus.GrantQuery{User: u.NKey, Account: account, All: true}); len(grants) > 0 {
		return b.User(ctx, u.NKey)
	}

	a.Infof("User %s has just been added, and has no access yet. Waiting in case another command is still setting it up.", u.Handle)
	for mayBeUnfinished(u) {
		if err := tick.Pause(ctx, machinePollInterval); err != nil {
			return u, err
		}
		latest, err := b.User(ctx, u.NKey)
		if err != nil {
			return u, err
		}
		u = latest
	}
	return u, nil
}

// checkSamePermissions returns an error if there are permission flags, and the existing user's grants don't have exactly
// the permissions that they describe. Flags that don't mention the inbox or the queue groups accept the user's.
func (m *machineAccess) checkSamePermissions(a *cmdutil.App, grants []bus.GrantInfo) error {
	if m.change.Rights == nil {
		return nil
	}

	// The flags give the existing user nothing, so they needn't name everything that they describe.
	described := record.GrantExactly(*m.change.Rights).WithDefaults(m.accounts[0], grants...).Rights
	previews, err := previewFirstGrants(a, m.username, m.accounts, record.GrantExactly(described.WithSharedAccessNamed()))
	if err != nil {
		return err
	}

	wanted := previews[0] // a token is for one account
	grant, hasGrant := cmdutil.FindGrant(grants, wanted.Account)
	if hasGrant && grant.Afterwards == nil && grant.Equal(*wanted.After[0].Rights) {
		return nil
	}
	return bus.E(bus.Conflict, "user %s exists already with other permissions, and creating a token can't change them", m.username).
		WithHint("omit the permission flags, or first run: unibusctl account grant %s %s%s", wanted.Account, m.username, bus.ShellLiteral(m.permissionFlags))
}

// checkNewMachine returns an error if adding the machine user would fail: first for what unibusctl can tell itself, and
// then if the cluster would reject a step.
func (m *machineAccess) checkNewMachine(ctx context.Context, a *cmdutil.App, b cmdutil.Backend) error {
	if _, err := m.check(ctx, a, b, false /* replace */); err != nil {
		return err
	}
	return m.dryRunOnCluster(ctx, a, b, false /* replace */)
}

// createTokenMachine adds a machine user that logs in only with tokens, and grants it m's account.
func createTokenMachine(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, m machineAccess) error {
	if err := m.checkNewMachine(ctx, a, b); err != nil {
		return markIfConflict(err)
	}

	// Every user needs a key, but this machine logs in only with tokens. So generate a key, discard its seed, and have
	// it marked as disabled.
	pair, err := nkeys.CreatePairWithRand(nkeys.PrefixByteUser, nkeys.AlgEd25519, a.Rand)
	if err != nil {
		return fmt.Errorf("cannot generate a key: %w", err)
	}
	defer pair.Wipe()
	setup := machineSetup{machineAccess: m, backend: b, disablesKey: true}
	if setup.key, err = cmdutil.UserKeyOf(pair); err != nil {
		return err
	}

	// Add the user, and grant the account.
	if err := setup.registerKey(ctx, a, nil /* no existing user */); err != nil {
		return markIfConflict(err)
	}
	if err := setup.grantAccess(ctx, a); err != nil {
		return bus.E(bus.CodeOf(err), "machine user %s was added, but has no access yet because the grant failed: %w", m.username, err).
			WithHint("%s", setup.finishTokenMachineHint())
	}

	m.reportAdded(a, setup.unconfirmed)
	return nil
}

// reportAdded says that the machine user m was added to its account. unconfirmed is nil if all nodes have confirmed that.
func (m *machineAccess) reportAdded(a *cmdutil.App, unconfirmed error) {
	a.Infof("Added machine user %s, with %s access to account %s.", m.username, summarizePermissions(m.change.Rights), m.accounts[0])
	if unconfirmed != nil {
		a.WarnAlways("%v", unconfirmed)
	}
}

// summarizePermissions describes a new grant's permissions in one word. Without permission flags they are nil, which
// gives full access.
func summarizePermissions(permissions *bus.AccountRights) string {
	switch {
	case permissions == nil:
		return "full"
	case permissions.IsReadOnly():
		return "read-only"
	case permissions.Mode != bus.AccountFull:
		return "limited"
	}
	return "full"
}

// finishTokenMachineHint returns the commands that give a half-created machine user exactly the access that was
// requested. For example: "unibusctl user set billing --machine; unibusctl account grant shop billing; then repeat the
// command".
func (s *machineSetup) finishTokenMachineHint() bus.ShellLiteral {
	markCommand := bus.Command("unibusctl user set %s --machine --no-key", s.username)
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
	if ca := a.Settings.CA; ca != "" && ca != protocol.SystemCA && !userfile.IsInlineCA(ca) {
		a.Infof("CA:  %s", ca)
	}
}
