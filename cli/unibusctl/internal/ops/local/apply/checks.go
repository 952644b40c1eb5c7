package apply

import (
	"context"
	"net"
	"os"
	"slices"
	"strconv"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/local"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// This file has the checks of an inventory that don't need a quorum, so that they also protect a stopped cluster.

// CheckInventory returns an error if the cluster's inventory removes an account that has streams, or adds leaf nodes on
// a port that is taken.
func CheckInventory(ctx context.Context, c *local.Cluster) error {
	if err := checkAccountsKept(ctx, c, c.Inventory.AccountNames()); err != nil {
		return err
	}
	return checkNewLeafListener(c, c.Inventory)
}

// checkAccountsKept guards against removing an application account that still has data. kept lists the accounts that
// will remain. It returns an error if any other account still has streams on a local node.
func checkAccountsKept(ctx context.Context, c *local.Cluster, kept []bus.AppAccount) error {
	for _, n := range c.LocalNodes() {
		streams, err := remote.StoredAppStreams(c.StoreDir(n.Name))
		if err != nil {
			return err
		}

		// The store on disk doesn't show memory streams, so also ask a running server.
		if c.IsRunning(n.Name, local.NATSServer) && losesAccount(c, n, kept) {
			running, err := c.RunningAppStreams(ctx, n)
			if err != nil {
				return err
			}
			streams = append(streams, running...)
		}

		if err := remote.CheckAccountsKept(kept, streams); err != nil {
			return err
		}
	}
	return nil
}

// losesAccount reports whether a node's generated configuration has an account that isn't in kept.
func losesAccount(c *local.Cluster, n inventory.Node, kept []bus.AppAccount) bool {
	text, _ := os.ReadFile(c.Path(n.Name, "etc", nodeconf.AccountsConf)) // missing before the first start
	return slices.ContainsFunc(nodeconf.DeclaredAccounts(text), func(a bus.AppAccount) bool { return !slices.Contains(kept, a) })
}

// renderedAccountRows returns the accounts and shares in the nodes' generated configuration.
func renderedAccountRows(c *local.Cluster) (rows inventory.AccountRows) {
	for _, n := range c.LocalNodes() {
		rows.AddLoaded(nodeconf.DeclaredMetadata(c.RenderedLists(n)))
	}
	return rows
}

// checkNewLeafListener returns an error if inv enables leaf nodes where they were off, and a leaf port is taken.
func checkNewLeafListener(c *local.Cluster, inv *inventory.Inventory) error {
	// Nothing to check unless inv needs the listener and the current configuration has no account with leaf nodes.
	if !inv.HasLeafListener() || len(renderedAccountRows(c).LeafAccounts()) > 0 {
		return nil
	}

	for _, n := range c.LocalNodes() {
		listener, err := net.Listen("tcp", ":"+strconv.Itoa(n.Ports.LeafPort()))
		if err != nil {
			return bus.E(bus.Conflict, "node %s cannot listen for leaf nodes: %w", n.Name, err).
				WithHint("stop the other program, or add leaf=PORT to the row of %s in %s", n.Name, inv.Path)
		}
		_ = listener.Close() // the listener only tested the port
	}
	return nil
}

// WarnOfEditedShares warns if shares that were added to the inventory by hand would let one account's messages reach a
// third account.
func WarnOfEditedShares(c *local.Cluster) {
	added := addedShares(c)
	inventory.WarnOfIndirectShares(c.Console, inventory.SharesNotIn(added, c.Inventory.Shares), added)
}

// addedShares returns the shares in the inventory that the generated configuration doesn't have yet.
func addedShares(c *local.Cluster) []bus.AppShare {
	if c.Inventory == nil || len(c.LocalNodes()) == 0 {
		return nil
	}
	return inventory.SharesNotIn(nodeconf.DeclaredShares(c.RenderedLists(c.LocalNodes()[0])), c.Inventory.Shares)
}
