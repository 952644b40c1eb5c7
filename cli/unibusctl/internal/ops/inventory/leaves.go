package inventory

import (
	"cmp"
	"net"
	"slices"
	"strconv"

	"unibus.internal/bus"
)

// LeavesKey is the account setting that allows leaf nodes, written as leaves=on.
const LeavesKey = "leaves"

const (
	leafPortName    = "leaf"
	defaultLeafPort = 7422
)

// LeafPort returns the port for leaf nodes. The default is shifted by as much as the client port, so that nodes can
// share a host.
func (p Ports) LeafPort() int { return cmp.Or(p.Leaf, defaultLeafPort+p.NATS-DefaultPorts().NATS) }

// LeafAddress returns the host:port for leaf nodes.
func (n Node) LeafAddress() string {
	return net.JoinHostPort(n.Public, strconv.Itoa(n.Ports.LeafPort()))
}

// LeafAccounts returns the accounts that allow leaf nodes.
func (r AccountRows) LeafAccounts() (names []bus.AppAccount) {
	for _, a := range r.Accounts {
		if a.AllowsLeaves {
			names = append(names, a.Name)
		}
	}
	return names
}

// LeafAccounts returns the accounts that allow leaf nodes.
func (inv *Inventory) LeafAccounts() []bus.AppAccount {
	return AccountRows{Accounts: inv.Accounts}.LeafAccounts()
}

// HasLeafListener reports whether the nodes listen for leaf nodes.
func (inv *Inventory) HasLeafListener() bool { return len(inv.LeafAccounts()) > 0 }

// PortsInUse returns the ports on which node n listens, keyed by their names in the inventory file, such as "nats".
func (inv *Inventory) PortsInUse(n Node) map[string]int {
	ports := map[string]int{}
	for name, port := range n.Ports.ByName() {
		ports[name] = *port
	}
	ports[leafPortName] = n.Ports.LeafPort()
	if !inv.HasLeafListener() {
		delete(ports, leafPortName)
	}
	return ports
}

// CheckLeafShares returns an error if a share (an export from account From to account To) would give a leaf node more
// access to another account than a client has. nats-server doesn't check a leaf node's reply subjects, and passes some
// of them on to the other account. So an account in leafAccounts, which allow leaf nodes, may neither export anything
// nor import a consumer.
func CheckLeafShares(leafAccounts []bus.AppAccount, shares []bus.AppShare) error {
	const refusal = "account %s cannot both allow leaf nodes and have the share %q: a leaf node could then reach the JetStream API of account %s"
	const hint = "an account with leaf nodes can import subjects and services, but can't export any. See unibusctl help leaf-nodes"

	for _, s := range shares {
		switch {
		case slices.Contains(leafAccounts, s.From):
			return bus.E(bus.Conflict, refusal, s.From, s, s.To).WithHint(hint)
		case slices.Contains(leafAccounts, s.To) && s.Kind == bus.ShareConsumer:
			return bus.E(bus.Conflict, refusal, s.To, s, s.From).WithHint(hint)
		}
	}
	return nil
}

// CheckLeafOrder returns an error if changing from the running accounts and shares to those of inv would be unsafe
// during the rollout, when some servers have the old configuration and others the new one. See CheckLeafShares.
func (inv *Inventory) CheckLeafOrder(running AccountRows) error {
	err := cmp.Or(CheckLeafShares(running.LeafAccounts(), inv.Shares), CheckLeafShares(inv.LeafAccounts(), running.Shares))
	if err != nil {
		return bus.E(bus.Conflict, "%w", err).WithHint("use two steps: first remove the existing share or leaves=on setting and apply that " +
			"change, then add the new one")
	}
	return nil
}
