package local

import (
	"context"
	"os"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/ops/rollout"
)

// renderedAccounts returns the application accounts in the generated configuration of the first local node.
func (c *Cluster) renderedAccounts() []bus.AppAccount {
	if c.inventory == nil || len(c.localNodes()) == 0 {
		return nil
	}
	text, _ := os.ReadFile(c.path(c.localNodes()[0].Name, "etc", nodeconf.AccountsConf)) // missing before the first start
	return nodeconf.DeclaredAccounts(text)
}

// rememberChangedAccounts records in the state file which accounts the generated configuration has gained or lost since
// before. Their leftovers, such as grants and invites, can be read only while the cluster runs, so a later command may
// have to report them.
func (c *Cluster) rememberChangedAccounts(before []bus.AppAccount) error {
	after := c.renderedAccounts()

	// Keep the names that are in only one of the two lists, and aren't recorded yet.
	changed := slices.DeleteFunc(slices.Concat(before, after), func(name bus.AppAccount) bool {
		return slices.Contains(before, name) == slices.Contains(after, name) || slices.Contains(c.state.ChangedAccounts, name)
	})
	hasNeverRun := !localfile.Exists(c.path(stateFile))
	if len(changed) == 0 || hasNeverRun {
		return nil
	}

	c.state.ChangedAccounts = append(c.state.ChangedAccounts, changed...)
	return c.saveState()
}

// warnOfLeftoverGrants warns about the grants, invites and other data that recently added accounts inherit, or that removed
// accounts leave behind. It then clears the list that rememberChangedAccounts recorded. The cluster must be running.
func (c *Cluster) warnOfLeftoverGrants(ctx context.Context) error {
	if len(c.state.ChangedAccounts) == 0 {
		return nil
	}

	var changes rollout.AccountChanges
	for _, name := range c.state.ChangedAccounts {
		if _, isDeclared := c.inventory.Account(name); isDeclared {
			changes.Added = append(changes.Added, name)
		} else {
			changes.Removed = append(changes.Removed, name)
		}
	}

	for _, n := range c.localNodes() {
		stored, err := remote.StoredAppStreams(c.storeDir(n.Name))
		if err != nil {
			return err
		}
		changes.Stored = append(changes.Stored, stored...)
	}

	rollout.WarnOfLeftovers(ctx, c.Console, c.Live, c.operatorEndpoints(), changes)
	c.state.ChangedAccounts = nil
	return c.saveState()
}
