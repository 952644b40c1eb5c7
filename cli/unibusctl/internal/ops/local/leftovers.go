package local

import (
	"context"
	"os"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/ops/rollout"
	"unibus.internal/cli/unibusctl/internal/term"
)

// renderedAccounts returns the application accounts in the configuration of the first node that is here.
func (c *Cluster) renderedAccounts() []bus.AppAccount {
	if c.inventory == nil || len(c.localNodes()) == 0 {
		return nil
	}
	text, _ := os.ReadFile(c.path(c.localNodes()[0].Name, "etc", nodeconf.AccountsConf)) // missing before the first start
	return nodeconf.DeclaredAccounts(text)
}

// noteChangedAccounts remembers the accounts that the configuration has gained or lost compared with before. Their leftovers can
// be read only while the cluster runs, so a later command may have to report them.
func (c *Cluster) noteChangedAccounts(before []bus.AppAccount) error {
	after := c.renderedAccounts()
	changed := slices.DeleteFunc(slices.Concat(before, after), func(name bus.AppAccount) bool {
		return slices.Contains(before, name) == slices.Contains(after, name) || slices.Contains(c.state.ChangedAccounts, name)
	})
	hasNeverRun := !term.Exists(c.path(stateFile))
	if len(changed) == 0 || hasNeverRun {
		return nil
	}
	c.state.ChangedAccounts = append(c.state.ChangedAccounts, changed...)
	return c.saveState()
}

// warnOfLeftovers says what the accounts of noteChangedAccounts inherit or leave, and forgets them. The cluster must be running.
func (c *Cluster) warnOfLeftovers(ctx context.Context) error {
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
