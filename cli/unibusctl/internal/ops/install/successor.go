package install

import (
	"cmp"
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/cli/unibusctl/internal/wording"
)

// FindSuccessor returns the inventory entries of the node that is being replaced, whose name is lost, and of the node
// that will replace it. given has the new host's ssh login, and any name or addresses that the operator has chosen.
// Other addresses are discovered over ssh.
//
// If the inventory no longer has the lost node, but already lists the new host under another name, then only old.Name
// is set.
func FindSuccessor(
	ctx context.Context, c *term.Console, access remote.Access, inv *inventory.Inventory, lost string, given inventory.Node,
) (old, successor inventory.Node, err error) {
	old, err = inv.Node(lost)
	successor = old
	listedIndex := slices.IndexFunc(inv.Nodes, func(n inventory.Node) bool { return n.SSHHost() == given.SSHHost() }) // -1 if the new host isn't listed
	switch {
	case err != nil && listedIndex < 0:
		return old, successor, err
	case err != nil: // an interrupted run or the operator has already replaced the entry
		old = inventory.Node{Name: lost}
		successor = inv.Nodes[listedIndex]
	case listedIndex >= 0 && inv.Nodes[listedIndex].Name != lost:
		return old, successor, bus.E(bus.Conflict, "cannot use this host for a new node: %s is node %s already",
			given.SSH, inv.Nodes[listedIndex].Name).WithHint("choose a " +
			"host without unibus data")
	}

	if !inventory.IsLogin(given.SSH) {
		return old, successor, term.Usagef("the ssh login %s is not in the form [USER@]HOST", wording.Quote(given.SSH))
	}
	successor.Name = cmp.Or(given.Name, successor.Name)
	successor.SSH = given.SSH

	if listedIndex < 0 {
		lookupInventory := *inv
		if given.Private != "" {
			lookupInventory.RouteNetwork = "public" // skip the search for a private address
		}
		discovered, err := FindNode(ctx, c, access, &lookupInventory, successor.Name, given.SSH)
		if bus.CodeOf(err) == bus.NotFound {
			err = bus.E(bus.NotFound, "%w", err).WithHint("specify the address with --private ADDRESS")
		}
		if err != nil {
			return old, successor, err
		}
		successor.Public = discovered.Public
		successor.Private = discovered.Private
	}

	successor.Public = cmp.Or(given.Public, successor.Public)
	successor.Private = cmp.Or(given.Private, successor.Private)

	// Check that the new host doesn't already have a node's data.
	remote.UseLogin(ctx, successor, successor.SSH)
	hosts, err := remote.Hosts(&inventory.Inventory{Nodes: []inventory.Node{successor}}, access.WithExplicitLogin())
	if err != nil {
		return old, successor, err
	}
	state, err := hosts[0].JoinState(ctx)
	switch {
	case err != nil, !state.HasStore: // failed, or the host is empty
	case listedIndex < 0: // includes the outdated data of an abandoned replacement
		err = hosts[0].StoreInUseError()
	// The host is listed and has data, but the lost node isn't in the inventory. That is fine only if the host is in
	// the middle of replacing that node.
	case old.SSH == "" && state.Replaces != lost:
		err = bus.E(bus.NotFound, "the inventory %s has no node %s to replace, and host %s is already in use as node %s",
			inv.Path, lost, successor.SSH, successor.Name).WithHint("unibusctl cluster status")
	}
	return old, successor, err
}
