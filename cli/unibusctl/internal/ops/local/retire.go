package local

import (
	"context"
	"errors"
	"net"
	"slices"
	"strconv"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/internal/wording"
)

// Retire stops a local node permanently, and makes the remaining nodes connect to its replacement on another host. row
// is the replacement's line for the inventory. The node's store stays on disk.
func (c *Cluster) Retire(ctx context.Context, node, row string) error {
	return c.WithLock(ctx, func() error { return c.retire(ctx, node, row) })
}

func (c *Cluster) retire(ctx context.Context, node, row string) error {
	if c.Inventory == nil {
		return c.NoClusterError()
	}

	i := slices.IndexFunc(c.Inventory.Nodes, func(n inventory.Node) bool { return n.Name == node })
	if i < 0 || !strings.HasPrefix(row, node+" ssh=") {
		return clierr.Usagef("%s is not a valid inventory row for the node that replaces %s", wording.Quote(row), wording.Quote(node))
	}

	// The remaining servers reload together below, so one bad setting could stop them all.
	if err := c.ServerConfs().CheckNoConfEdit(); err != nil {
		return err
	}

	// Update the inventory first, so that nothing starts the node again.
	old := c.Inventory.Nodes[i]
	oldRows := formatRows(c.Inventory.Nodes)
	rows := slices.Clone(oldRows)
	rows[i] = row
	if err := c.writeNodeRows(rows); err != nil {
		return err
	}

	if err := c.stop(ctx, nodeProcessKeys(node)); err != nil {
		return err
	}

	// If something still answers on the node's monitoring port, the node may still be running, so undo the
	// inventory change.
	if IsLocal(old) && TryConnect(ctx, net.JoinHostPort(Loopback, strconv.Itoa(old.Ports.Monitor))) == nil {
		return errors.Join(bus.E(bus.Conflict, "port %d of node %s is still in use by an unknown process (one not recorded in %s)",
			old.Ports.Monitor, node, c.Path(stateFile)), c.writeNodeRows(oldRows))
	}

	if err := c.reloadRoutes(ctx); err != nil {
		return err
	}
	return errors.Join(c.SaveProfile(), c.writeDescription())
}

// reloadRoutes regenerates the configuration after a node has moved, and makes the local servers reload it. Services
// that were up to date still count as such, because they pick up everything that a move changes without a restart.
func (c *Cluster) reloadRoutes(ctx context.Context) error {
	upToDate := map[string][]Service{}
	for _, n := range c.LocalNodes() {
		for _, s := range Services() {
			isOutdated, err := c.IsOutdated(n.Name, s)
			if err != nil {
				return err
			}
			if !isOutdated {
				upToDate[n.Name] = append(upToDate[n.Name], s)
			}
		}
	}

	if err := c.Configure(ctx); err != nil {
		return err
	}
	for _, n := range c.LocalNodes() {
		if err := c.ReloadServer(n.Name); err != nil {
			return err
		}
		for _, s := range upToDate[n.Name] {
			if err := c.MarkUpToDate(n.Name, s); err != nil {
				return err
			}
		}
	}
	return nil
}
