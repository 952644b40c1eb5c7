package install

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/wording"
)

// Layout holds the operator's choices for a new cluster. Zero fields get defaults, which depend on the hosts.
type Layout struct {
	Names        []string        // node names; default: n1, n2, ...
	Ports        inventory.Ports // default: the standard ports, except for loopback ports that are in use
	RouteNetwork string          // default: "private" if a private network connects the hosts
}

// Network holds the nodes of a new inventory, and which of their addresses ("private" or "public") the routes use.
type Network struct {
	RouteNetwork string
	Nodes        []inventory.Node
}

// FindNodes works out the addresses and ports of a new cluster's nodes, given an ssh login for each host. A node's
// public address is the one that ssh connects to. Routes between the nodes use a private network if one connects all
// hosts, unless layout says otherwise.
func FindNodes(ctx context.Context, c dialog.Console, access remote.Access, logins []string, layout Layout) (Network, error) {
	network := Network{RouteNetwork: "public"}
	for i, login := range logins {
		n := inventory.Node{Name: fmt.Sprintf("n%d", i+1), SSH: login}
		if i < len(layout.Names) {
			n.Name = layout.Names[i]
		}
		network.Nodes = append(network.Nodes, n)
	}

	machines, err := inspectNew(ctx, c, access, network.Nodes)
	if err != nil {
		return Network{}, err
	}

	ports := cmp.Or(layout.Ports, freePorts(machines)) // the layout's ports, if it has any
	for i, m := range machines {
		network.Nodes[i].Public = m.Host.Public
		network.Nodes[i].Ports = ports
	}
	if layout.RouteNetwork == "public" {
		return network, nil
	}

	// Try each private network that the hosts seem to share, and take the first that works. privateAddrs has each
	// host's address in that network, in the order of network.Nodes.
	for _, privateAddrs := range privateNetworks(machines, resolve(ctx, network.Nodes[0].Public)) {
		// routeAddress returns where node n would listen for routes in this network.
		routeAddress := func(n inventory.Node) string {
			i := slices.IndexFunc(network.Nodes, func(other inventory.Node) bool { return other.Name == n.Name })
			return net.JoinHostPort(privateAddrs[i].String(), strconv.Itoa(ports.Route))
		}

		// Test that address from the other hosts. ForNodes says how serious it is if they can't reach it, and setting
		// it turns the test on.
		blockedLinks, err := findClosedPorts(ctx, machines, []remote.NeededPort{{Name: "route", Address: routeAddress, ForNodes: diag.Critical}})
		if err != nil {
			return Network{}, err
		}
		if len(blockedLinks) > 0 {
			c.Infof("The private network with address %s can't be used for routes between the nodes: %s.", privateAddrs[0], blockedLinks[0])
			continue
		}

		network.RouteNetwork = "private"
		for i, address := range privateAddrs {
			network.Nodes[i].Private = address.String()
		}
		return network, nil
	}

	if layout.RouteNetwork == "private" {
		return Network{}, bus.E(bus.NotFound, "found no private network that connects the hosts").
			WithHint("open port %d between the hosts, or add their private addresses to the inventory (nodes.env)", ports.Route)
	}
	return network, nil
}

// FindNode works out the addresses of a host that will join the cluster in inv under the given node name. If the
// cluster's routes use a private network and the host has no address in it, the error has the code bus.NotFound.
func FindNode(ctx context.Context, c dialog.Console, access remote.Access, inv *inventory.Inventory, name, login string) (inventory.Node, error) {
	machines, err := inspectNew(ctx, c, access, []inventory.Node{{Name: name, SSH: login, Ports: inv.Nodes[0].Ports}})
	if err != nil {
		return inventory.Node{}, err
	}
	node := machines[0].Host.Node
	if inv.RouteNetwork != "private" {
		return node, nil
	}

	for _, peer := range inv.Nodes {
		peerAddress, _ := netip.ParseAddr(peer.Private) // invalid for a DNS name, which then matches no address
		if address := nearestPrivateAddress(machines[0], peerAddress); address.IsValid() {
			node.Private = address.String()
			return node, nil
		}
	}
	return node, bus.E(bus.NotFound, "found no address for host %s in the private network of the other nodes", login)
}

// inspectNew examines hosts that aren't in an inventory yet, and sets each one's public address to the address that ssh
// connects to. It rejects invalid or duplicate logins, loopback addresses, and hosts that are installed under another
// node name.
func inspectNew(ctx context.Context, c dialog.Console, access remote.Access, newNodes []inventory.Node) ([]*remote.Machine, error) {
	for i, n := range newNodes {
		if !inventory.IsLogin(n.SSH) {
			return nil, clierr.Usagef("the ssh login %s is not in the form [USER@]HOST", wording.Quote(n.SSH))
		}
		if slices.ContainsFunc(newNodes[:i], func(other inventory.Node) bool { return other.SSH == n.SSH }) {
			return nil, clierr.Usagef("host %s is named twice: each node needs its own host", n.SSH)
		}
	}

	hosts, err := remote.Hosts(&inventory.Inventory{Nodes: newNodes}, access.WithExplicitLogin())
	if err != nil {
		return nil, err
	}
	for _, h := range hosts {
		if h.Public, err = h.LoginAddress(ctx); err != nil {
			return nil, err
		}
		if err := inventory.CheckHost(h.Public); err != nil {
			return nil, bus.E(bus.Invalid, "%s %w", wording.Quote(h.Public), err).WithHint("use the form [USER@]HOST. " +
				"To use another ssh port, set it in ~/.ssh/config")
		}
		if inventory.IsLoopback(h.Public) {
			return nil, bus.E(bus.Invalid, "the ssh login %s resolves to address %s, which other machines cannot use to reach that host",
				h.SSH, h.Public).
				WithHint("specify the host by an address that the other hosts can reach, or write the inventory (nodes.env) yourself")
		}
	}

	machines, err := inspect(ctx, c, hosts)
	if err != nil {
		return nil, err
	}
	for _, m := range machines {
		if m.Name != "" && m.Name != m.Host.Name {
			return nil, occupiedError(m)
		}
	}
	return machines, nil
}

// inspect examines the hosts concurrently over ssh. It returns an error if any can't be examined, or if two are the
// same host.
func inspect(ctx context.Context, c dialog.Console, hosts []*remote.Host) ([]*remote.Machine, error) {
	type result struct {
		machine *remote.Machine
		err     error
	}
	results, _ := nodes.MapConcurrently(hosts, func(h *remote.Host) (result, error) {
		m, err := h.Inspect(ctx, c.Now)
		return result{m, err}, nil
	})

	var machines []*remote.Machine
	for i, r := range results {
		// ssh may have failed because it doesn't know the host's key. At a terminal, let the user confirm the key and
		// try again.
		if r.err != nil && c.IsInteractive() && !c.Invoked().NoInput {
			hosts[i].ConfirmHostKey(ctx)
			r.machine, r.err = hosts[i].Inspect(ctx, c.Now)
		}
		if r.err != nil {
			return nil, r.err
		}

		for _, other := range machines {
			if other.MachineID == r.machine.MachineID && other.MachineID != "unknown" {
				return nil, bus.E(bus.Conflict, "hosts %s and %s are the same machine, but each node needs its own host",
					other.Host.SSH, hosts[i].SSH).
					WithHint("choose a different host. If this one is a clone, give it an /etc/machine-id of its own")
			}
		}
		machines = append(machines, r.machine)
	}
	return machines, nil
}

// freePorts returns the default ports, but increments each loopback port until it is free on all hosts. For example,
// another nats-server may be using the monitoring port. The other ports appear in firewall rules, so only the operator
// changes them.
func freePorts(machines []*remote.Machine) inventory.Ports {
	ports := inventory.DefaultPorts()
	for _, port := range []*int{&ports.Monitor, &ports.MembershipAdmin, &ports.AuthcalloutAdmin} {
		for slices.ContainsFunc(machines, func(m *remote.Machine) bool { return slices.Contains(m.Listening, *port) }) {
			*port++
		}
	}
	return ports
}

// guestInterfacePattern matches the interfaces that lead to a host's own containers and virtual machines.
var guestInterfacePattern = regexp.MustCompile(`^(lo$|docker|podman|br-|veth|virbr|lx[cd]br|incusbr|cni|flannel|cali|cilium|kube)`)

// sharedAddressSpace (RFC 6598) counts as private too. VPNs such as Tailscale use it.
var sharedAddressSpace = netip.MustParsePrefix("100.64.0.0/10")

// privateAddresses returns a host's private addresses, except those on interfaces for its containers and virtual
// machines.
func privateAddresses(m *remote.Machine) (addresses []netip.Addr) {
	for _, a := range m.Addresses {
		isPrivate := a.Addr().IsPrivate() || sharedAddressSpace.Contains(a.Addr())
		if isPrivate && !guestInterfacePattern.MatchString(a.Interface) {
			addresses = append(addresses, a.Addr())
		}
	}
	return addresses
}

// nearestPrivateAddress returns the host's private address that shares the longest prefix with target, or the zero
// address if none shares at least 8 bits. Netmasks don't help here: clouds give each zone its own subnet, or each host
// a /32.
func nearestPrivateAddress(m *remote.Machine, target netip.Addr) netip.Addr {
	const shortestPrefix = 8
	addresses := privateAddresses(m)
	for bits := target.BitLen(); bits >= shortestPrefix; bits-- {
		if i := slices.IndexFunc(addresses, netip.PrefixFrom(target, bits).Contains); i >= 0 {
			return addresses[i]
		}
	}
	return netip.Addr{}
}

// privateNetworks returns the private networks that may connect all hosts, best first. Each network is a list with one
// address per host. public holds the addresses at which clients reach the first host.
func privateNetworks(machines []*remote.Machine, public []string) (networks [][]netip.Addr) {
	for _, first := range privateAddresses(machines[0]) {
		network := []netip.Addr{first}
		for _, m := range machines[1:] {
			if address := nearestPrivateAddress(m, first); address.IsValid() && !slices.Contains(network, address) {
				network = append(network, address)
			}
		}
		if len(network) == len(machines) {
			networks = append(networks, network)
		}
	}

	// Prefer a network dedicated to the nodes, then the one that clients use, then a VPN, and finally IPv6.
	rank := func(network []netip.Addr) int {
		switch {
		case network[0].Is6():
			return 3
		case sharedAddressSpace.Contains(network[0]): // 100.64.0.0/10, which VPNs use
			return 2
		case slices.Contains(public, network[0].String()):
			return 1
		}
		return 0
	}
	slices.SortStableFunc(networks, func(x, y []netip.Addr) int { return rank(x) - rank(y) })
	return networks
}

// resolve returns the IP addresses of a host. It ignores errors, because the result is used only to rank networks.
func resolve(ctx context.Context, host string) []string {
	addresses, _ := net.DefaultResolver.LookupHost(ctx, host)
	return addresses
}

// findClosedPorts tests the firewalls of hosts that don't run a node yet, using temporary listeners, and returns the
// blocked links. If any host has a node's data, it tests nothing.
func findClosedPorts(ctx context.Context, machines []*remote.Machine, ports []remote.NeededPort) ([]remote.Link, error) {
	check := remote.PortCheck{Ports: ports}
	for _, m := range machines {
		// A host with a store has run a node, and a test listener could take that node's port. Whether such a host is
		// acceptable is for Cluster.Inspect to decide.
		if m.HasStore {
			return nil, nil
		}
		check.Hosts = append(check.Hosts, m.Host)
	}
	check.Empty = check.Hosts // all of them need temporary listeners
	return check.FindClosed(ctx)
}
