package accesscmd

import (
	"context"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
)

// This file adds a service for an account's owner: a machine user whose home is that account. An owner can neither look up
// nor add users, so everything here goes through the account.

// findGrantOf returns the grant that user has or had in account, and whether there is one.
func findGrantOf(ctx context.Context, b cmdutil.Backend, account bus.AppAccount, user string) (bus.GrantInfo, bool, error) {
	grants, err := b.Grants(ctx, bus.GrantQuery{Account: account, User: user, All: true})
	if bus.CodeOf(err) == bus.NotFound {
		return bus.GrantInfo{}, false, nil
	}
	grant, exists := cmdutil.FindGrant(grants, account)
	return grant, exists, err
}

// withinOwnershipOf returns m with a grant that ends when owner's ownership does, because the cluster rejects a longer one.
func (m machineAccess) withinOwnershipOf(owner caller) machineAccess {
	if len(m.accounts) == 0 {
		return m
	}

	grant, _ := cmdutil.FindGrant(owner.Grants, m.accounts[0])
	end := grant.ExpiresAt
	hasFixedExpiry := owner.ExpiresAt != nil && !owner.Kind().UsesSSO() // a session's end moves
	if hasFixedExpiry && (end == nil || owner.ExpiresAt.Before(*end)) {
		end = owner.ExpiresAt
	}
	m.change.Expires, m.change.ExpiresAt = end != nil, end
	return m
}

// serviceGrant returns the grant of a new service. Without permission flags that is full access, which a request with an
// expiry has to name.
func (m machineAccess) serviceGrant() bus.GrantChange {
	grant := m.change
	if grant.Rights == nil && grant.MaxConnections == nil {
		grant.Rights = &bus.AccountRights{Mode: bus.AccountFull}
	}
	return grant
}

// addHomeService adds the machine user m to its account, unless the account has that user already. An existing user never
// changes, so that a script that renews its token can't undo a revocation or a limit.
func addHomeService(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, m machineAccess) error {
	account := m.accounts[0]
	grant, exists, err := findGrantOf(ctx, b, account, string(m.username))
	if err != nil {
		return err
	}
	if exists {
		return m.checkSamePermissions(a, validGrants(grant))
	}

	added, err := b.CreateService(ctx, account, m.username, m.serviceGrant())
	if err != nil {
		return err
	}
	if added.Already { // another command has added it since the lookup
		if grant, _, err = findGrantOf(ctx, b, account, string(m.username)); err != nil {
			return err
		}
		return m.checkSamePermissions(a, validGrants(grant))
	}

	m.reportAdded(a, cmdutil.CheckConfirmed(added, bus.Command("unibusctl account show %s", account)))
	if end := m.change.ExpiresAt; end != nil {
		a.WarnAlways("the access of %s ends with your ownership, at %s, unless another owner extends it",
			m.username, end.UTC().Format(time.RFC3339))
	}
	return nil
}

// validGrants returns a list with g, or an empty one if g has ended.
func validGrants(g bus.GrantInfo) []bus.GrantInfo {
	if g.Ended {
		return nil
	}
	return []bus.GrantInfo{g}
}

// printOwnerTokenPlan prints what "token create" would do for another user of an account that the caller owns.
func printOwnerTokenPlan(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, o tokenCreateOptions) error {
	account := o.token.Account
	grant, exists, err := findGrantOf(ctx, b, account, o.user)
	switch {
	case err != nil:
		return err
	case exists && (!grant.Home || !grant.Machine):
		return bus.E(bus.Forbidden, "an owner can create tokens only for the account's own services, and %s isn't one", grant.Handle).
			WithHint("unibusctl token create %s-NAME --account %s", account, account)
	case exists:
		return printExistingUserTokenPlan(a, o, grant.Handle, validGrants(grant))
	case o.machine.username == "":
		return bus.E(bus.NotFound, "account %s has no user %s", account, o.user).WithHint("unibusctl account show %s", account)
	}

	preview, err := b.PreviewService(ctx, account, o.machine.username, o.machine.serviceGrant())
	if err != nil {
		return err
	}
	return printNewMachineTokenPlan(a, o, preview)
}

// addWorkloadService adds the machine user of a new workload login, if the caller manages the rule's account as an owner and
// the user is missing. An admin adds machine users with other commands.
func addWorkloadService(ctx context.Context, a *cmdutil.App, ref workloadRef, rule bus.WorkloadRule) error {
	username, err := bus.ParseHandle(ref.user)
	if isKey := err != nil; isKey {
		return nil
	}
	c, err := lookUpCaller(ctx, a)
	if err != nil || !c.actsAsOwnerOf(rule.Account) {
		return err
	}

	// A username can't be used again, so look for mistakes before taking it.
	if _, err := findIssuer(ctx, a, rule.Issuer); err != nil {
		return err
	}
	if err := confirmSimilarMachine(ctx, a, rule.Account, username); err != nil {
		return err
	}
	return a.RunWithInterruptGrace(ctx, "run the same command again", func(ctx context.Context, b cmdutil.Backend) error {
		return addHomeService(ctx, a, b, machineAccess{username: username, accounts: []bus.AppAccount{rule.Account}})
	})
}
