package install

import (
	"cmp"
	"context"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
)

// FindSuccessor returns the row of a lost node, and the one that takes its place. given has the login of the new machine, and
// whatever else the operator has chosen. If the inventory has the successor already, under another name, old has only its name.
func FindSuccessor(
	ctx context.Context, c *term.Console, by remote.Access, inv *inventory.Inventory, lost string, given inventory.Node,
) (old, next inventory.Node, err error) {
	old, err = inv.Node(lost)
	next = old
	listed := slices.IndexFunc(inv.Nodes, func(n inventory.Node) bool { return n.SSHHost() == given.SSHHost() })
	switch {
	case err != nil && listed < 0:
		return old, next, err
	case err != nil: // an interrupted run or the operator has changed the row
		old = inventory.Node{Name: lost}
		next = inv.Nodes[listed]
	case listed >= 0 && inv.Nodes[listed].Name != lost:
		return old, next, bus.E(bus.Conflict, "cannot use this host for a new node: %s is node %s already",
			given.SSH, inv.Nodes[listed].Name).WithHint("choose a " +
			"host without unibus data")
	}
	if !inventory.IsLogin(given.SSH) {
		return old, next, term.Usagef("the ssh login %s is not in the form [USER@]HOST", term.Quote(given.SSH))
	}
	next.Name = cmp.Or(given.Name, next.Name)
	next.SSH = given.SSH
	if listed < 0 {
		network := *inv
		if given.Private != "" {
			network.RouteNetwork = "public" // so that none is looked for
		}
		found, err := FindNode(ctx, c, by, &network, next.Name, given.SSH)
		if bus.CodeOf(err) == bus.NotFound {
			err = bus.E(bus.NotFound, "%w", err).WithHint("specify the address with --private ADDRESS")
		}
		if err != nil {
			return old, next, err
		}
		next.Public = found.Public
		next.Private = found.Private
	}
	next.Public = cmp.Or(given.Public, next.Public)
	next.Private = cmp.Or(given.Private, next.Private)
	remote.UseLogin(ctx, next, next.SSH)
	hosts, err := remote.Hosts(&inventory.Inventory{Nodes: []inventory.Node{next}}, by.Typed())
	if err != nil {
		return old, next, err
	}
	state, err := hosts[0].JoinState(ctx)
	switch {
	case err != nil, !state.HasStore:
	case listed < 0: // also that of an abandoned replacement, which is out of date
		err = hosts[0].StoreInUseError()
	case old.SSH == "" && state.Replaces != lost:
		err = bus.E(bus.NotFound, "the inventory %s has no node %s to replace, and host %s is already in use as node %s",
			inv.Path, lost, next.SSH, next.Name).WithHint("unibusctl cluster status")
	}
	return old, next, err
}
