package rollout

import (
	"context"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/doctor"
	"unibus.internal/cli/unibusctl/internal/ops/leftovers"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

func accountNames(list bus.AppAccountList) (names []bus.AppAccount) {
	for _, a := range list.Accounts {
		names = append(names, a.Name)
	}
	return names
}

// checkNewAccountsOn returns an error if old credentials would open an account that the configuration on node h's disk
// adds to the running ones.
func (r *Rollout) checkNewAccountsOn(ctx context.Context, h *remote.Host, running bus.AppAccountList) error {
	files, err := h.Read(ctx, nodeconf.AccountsConf)
	if err != nil {
		return err
	}
	added := leftovers.Added(accountNames(running), nodeconf.DeclaredAccounts(files[nodeconf.AccountsConf]))
	if len(added) == 0 {
		return nil
	}

	stored, err := h.StoredAppStreams(ctx)
	if err != nil {
		return err
	}
	return leftovers.Check{Open: r.Live, Reach: r.Reach, Stored: stored, Kept: r.checkedAccounts}.Run(ctx, added)
}

// checkLoadedAccounts returns an error if a reload has added an account that has stored access, or if that can't be
// ruled out. It is for commands that can't read the node's files beforehand.
func checkLoadedAccounts(ctx context.Context, open doctor.OpenLiveFunc, reach nodes.Reach, before, after bus.AppAccountList) error {
	added := leftovers.Added(accountNames(before), accountNames(after))
	if len(added) == 0 {
		return nil
	}

	live, err := open(ctx, reach)
	if err != nil {
		return bus.E(bus.Unavailable, "cannot check whether old credentials open the added account %s: %w", added[0], err)
	}
	defer live.Close()
	found, err := live.RecordsOfAccounts(ctx, added)
	if err != nil || len(found) == 0 {
		return err
	}
	return bus.E(bus.Conflict, "the reload has added account %s, and access that was already stored for this name now applies to it (%s). "+
		"Remove the account from the node's configuration and reload again, or repeat the command to keep that access",
		found[0].Account, strings.Join(leftovers.Describe(found[0]), "; "))
}

// checkNewAccounts returns an error if old credentials would open an account that the inventory adds.
func (r *Rollout) checkNewAccounts(ctx context.Context, records *sharedRecords) error {
	existing := accountNames(r.facts.accounts)
	if r.facts.isClusterDown {
		existing = r.facts.InstalledAccounts
	}

	check := leftovers.Check{Open: records.open, Reach: r.Reach, Kept: r.facts.KeptAccess}
	for _, n := range r.facts.Nodes {
		check.Stored = append(check.Stored, n.Streams...)
	}
	if err := check.Run(ctx, leftovers.Added(existing, r.Cluster.AccountNames())); err != nil {
		return err
	}
	r.checkedAccounts = r.Cluster.AccountNames()
	return nil
}

// checkAccountsOn returns an error unless the configuration on node h's disk keeps every account that has streams, and
// adds none that old credentials would open.
func (r *Rollout) checkAccountsOn(ctx context.Context, h *remote.Host, running bus.AppAccountList) error {
	if err := checkAccountsKept(ctx, h, running); err != nil {
		return err
	}
	return r.checkNewAccountsOn(ctx, h, running)
}

// checkReloadOn is like checkAccountsOn, and also checks the shares, whose order matters for a reload.
func (r *Rollout) checkReloadOn(ctx context.Context, h *remote.Host, running bus.AppAccountList) error {
	if err := r.checkAccountsOn(ctx, h, running); err != nil {
		return err
	}
	return checkShareOrderOn(ctx, h, running)
}
