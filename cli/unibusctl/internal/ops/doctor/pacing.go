package doctor

import (
	"context"
	"fmt"
	"slices"

	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// manyConnections is the number of connections from which a reconnect storm can overload small nodes.
const manyConnections = 1000

// checkPacing checks whether the nodes of a busy cluster can slow down new connections during a reconnect storm, which
// needs nftables. The cluster works without that, so a problem is only a recommendation.
func (c *checker) checkPacing(ctx context.Context) {
	connections := c.connections.Load()
	if connections < manyConnections || !c.ChecksPorts { // ChecksPorts enables the checks that need ssh
		return
	}
	if c.Inventory == nil {
		c.addMissingFlag("connection pacing", "--inventory")
		return
	}

	recommend := func(fix string) {
		c.addRecommendation(fmt.Sprintf("%s. Without connection pacing, your %d clients may overload the cluster when they reconnect", fix, connections))
	}
	hosts, err := remote.Hosts(c.Inventory, c.Access)
	switch {
	case c.Access.Local != "" || isOnOneMachine(c.Inventory):
		recommend("run the cluster on three hosts with nftables")
		return
	case !c.Inventory.AllowsPacing():
		recommend("remove " + inventory.PacingKey + "=off from nodes.env")
		return
	case err != nil:
		c.addSkipped("connection pacing: " + err.Error())
		return
	}

	// Ask each host over ssh.
	states, _ := nodes.MapConcurrently(hosts, func(h *remote.Host) (string, error) {
		output, _ := h.Run(ctx, "machine_pacing") // without a response, the check is skipped
		return output.Get("pacing"), nil
	})
	for i, h := range hosts {
		switch states[i] {
		case "ready":
			c.addCheck(diag.OK, h.Name, "pacing", "", "nftables works, and unibus-pace.path is active")
		case "no-nft":
			recommend("install the nftables package on " + h.Name)
		case "no-kernel":
			recommend("give " + h.Name + " a kernel or container that allows nftables")
		case "no-unit":
			recommend("upgrade " + h.Name + ", or start the unit unibus-pace.path there")
		case "failed":
			recommend("fix the error in the journal of unibus-pace.service on " + h.Name)
		default:
			c.addSkipped("connection pacing on " + h.Name + ": it needs your ssh login there")
		}
	}
}

// isOnOneMachine reports whether all nodes share a host, as those of `local up` do.
func isOnOneMachine(inv *inventory.Inventory) bool {
	return !slices.ContainsFunc(inv.Nodes, func(n inventory.Node) bool {
		return n.SSH != "" || (n.Public != inv.Nodes[0].Public && !inventory.IsLoopback(n.Public))
	})
}
