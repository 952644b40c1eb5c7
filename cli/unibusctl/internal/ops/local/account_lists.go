package local

import (
	"context"
	"os"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
)

// renderedLists returns the generated files of a node that hold its lists of accounts and routes, by name.
func (d *Directory) renderedLists(n inventory.Node) map[string][]byte {
	files := map[string][]byte{}
	for _, name := range []string{nodeconf.NodeConf, nodeconf.ListsConf, nodeconf.SecretsConf} {
		files[name], _ = os.ReadFile(d.Path(n.Name, "etc", name)) // missing before the first start
	}
	return files
}

// Regenerate renders the nodes' configuration again and makes the running servers load it. It changes nothing if the
// inventory has edits that were never applied.
func (c *Cluster) Regenerate(ctx context.Context) error {
	return c.withLock(ctx, func() error {
		if err := c.checkAllNodesLocal(); err != nil {
			return err
		}
		changes, err := c.changesNotYetGenerated(c.Inventory)
		if err != nil {
			return err
		}
		if len(changes)+len(c.withheldAccounts) > 0 {
			return bus.E(bus.Conflict, "the cluster's files in %s have changes that were never applied", c.ShortDir())
		}

		file, err := inventory.Open(c.Inventory.Path)
		if err != nil {
			return err
		}
		change := applied.Change{Item: applied.Templates.Item(""), Effect: applied.Alters, Text: "update the generated files"}
		return c.applyAndAudit(ctx, []applied.Change{change}, func() error { return c.applyFile(ctx, file) })
	})
}
