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
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
)

// Layout is what is decided before the machines are asked. Each field may be zero.
type Layout struct {
	Names        []string        // of the nodes; default: n1, n2, ...
	Ports        inventory.Ports // default: the usual ones, but free ones on loopback
	RouteNetwork string          // default: private if a private network joins the machines
}

// Network has the nodes of a new inventory.
type Network struct {
	RouteNetwork string
	Nodes        []inventory.Node
}

// FindNodes finds the addresses of the machines behind the ssh logins. The public one is that to which ssh connects.
func FindNodes(ctx context.Context, c *term.Console, by remote.Access, logins []string, l Layout) (Network, error) {
	found := Network{RouteNetwork: "public"}
	for i, login := range logins {
		n := inventory.Node{Name: fmt.Sprintf("n%d", i+1), SSH: login}
		if i < len(l.Names) {
			n.Name = l.Names[i]
		}
		found.Nodes = append(found.Nodes, n)
	}
	machines, err := inspectNew(ctx, c, by, found.Nodes)
	if err != nil {
		return Network{}, err
	}
	ports := cmp.Or(l.Ports, freePorts(machines))
	for i, m := range machines {
		found.Nodes[i].Public = m.Host.Public
		found.Nodes[i].Ports = ports
	}
	if l.RouteNetwork == "public" {
		return found, nil
	}
	for _, addresses := range privateNetworks(machines, resolve(ctx, found.Nodes[0].Public)) {
		routeAddress := func(n inventory.Node) string {
			i := slices.IndexFunc(found.Nodes, func(other inventory.Node) bool { return other.Name == n.Name })
			return net.JoinHostPort(addresses[i].String(), strconv.Itoa(ports.Route))
		}
		blocked, err := findClosedPorts(ctx, machines, []remote.NeededPort{{Name: "route", Address: routeAddress, ForNodes: term.Critical}})
		if err != nil {
			return Network{}, err
		}
		if len(blocked) > 0 {
			c.Infof("The private network with address %s can't be used for routes between the nodes: %s.", addresses[0], blocked[0])
			continue
		}
		found.RouteNetwork = "private"
		for i, address := range addresses {
			found.Nodes[i].Private = address.String()
		}
		return found, nil
	}
	if l.RouteNetwork == "private" {
		return Network{}, bus.E(bus.NotFound, "found no private network that connects the hosts").
			WithHint("open port %d between the hosts, or add their private addresses to the inventory (nodes.env)", ports.Route)
	}
	return found, nil
}

// FindNode finds the addresses of one machine that is to join the nodes of inv under this name.
func FindNode(ctx context.Context, c *term.Console, by remote.Access, inv *inventory.Inventory, name, login string) (inventory.Node, error) {
	machines, err := inspectNew(ctx, c, by, []inventory.Node{{Name: name, SSH: login, Ports: inv.Nodes[0].Ports}})
	if err != nil {
		return inventory.Node{}, err
	}
	n := machines[0].Host.Node
	if inv.RouteNetwork != "private" {
		return n, nil
	}
	for _, peer := range inv.Nodes {
		known, _ := netip.ParseAddr(peer.Private) // no address is near a DNS name
		if address := nearestPrivateAddress(machines[0], known); address.IsValid() {
			n.Private = address.String()
			return n, nil
		}
	}
	return n, bus.E(bus.NotFound, "found no address for host %s in the private network of the other nodes", login)
}

// inspectNew describes machines that are in no inventory yet, and sets their public addresses.
func inspectNew(ctx context.Context, c *term.Console, by remote.Access, list []inventory.Node) ([]*remote.Machine, error) {
	for i, n := range list {
		if !inventory.IsLogin(n.SSH) {
			return nil, term.Usagef("the ssh login %s is not in the form [USER@]HOST", term.Quote(n.SSH))
		}
		if slices.ContainsFunc(list[:i], func(other inventory.Node) bool { return other.SSH == n.SSH }) {
			return nil, term.Usagef("host %s is named twice: each node needs its own host", n.SSH)
		}
	}
	hosts, err := remote.Hosts(&inventory.Inventory{Nodes: list}, by.Typed())
	if err != nil {
		return nil, err
	}
	for _, h := range hosts {
		if h.Public, err = h.LoginAddress(ctx); err != nil {
			return nil, err
		}
		if err := inventory.CheckHost(h.Public); err != nil {
			return nil, bus.E(bus.Invalid, "%s %w", term.Quote(h.Public), err).WithHint("use the form [USER@]HOST. " +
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

// inspect describes the machines. At a terminal, ssh may ask about the key of one that it has not met.
func inspect(ctx context.Context, c *term.Console, hosts []*remote.Host) ([]*remote.Machine, error) {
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
		if r.err != nil && c.IsInteractive() && !c.NoInput {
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

// freePorts returns the default ports, but moves those on loopback that are taken: another nats-server has the same port for
// monitoring. The other ports are in firewall rules, so only the operator changes them.
func freePorts(machines []*remote.Machine) inventory.Ports {
	ports := inventory.DefaultPorts()
	for _, port := range []*int{&ports.Monitor, &ports.MembershipAdmin, &ports.AuthcalloutAdmin} {
		for slices.ContainsFunc(machines, func(m *remote.Machine) bool { return slices.Contains(m.Listening, *port) }) {
			*port++
		}
	}
	return ports
}

// guestInterfacePattern matches the interfaces that lead to a machine's own containers and virtual machines.
var guestInterfacePattern = regexp.MustCompile(`^(lo$|docker|podman|br-|veth|virbr|lx[cd]br|incusbr|cni|flannel|cali|cilium|kube)`)

// sharedAddressSpace is private too. VPNs such as Tailscale use it.
var sharedAddressSpace = netip.MustParsePrefix("100.64.0.0/10")

func privateAddresses(m *remote.Machine) (out []netip.Addr) {
	for _, a := range m.Addresses {
		isPrivate := a.Addr().IsPrivate() || sharedAddressSpace.Contains(a.Addr())
		if isPrivate && !guestInterfacePattern.MatchString(a.Interface) {
			out = append(out, a.Addr())
		}
	}
	return out
}

// nearestPrivateAddress returns the machine's address that shares the longest prefix with to, or the zero address. Netmasks do
// not help: clouds give each zone its own subnet, or each machine a /32.
func nearestPrivateAddress(m *remote.Machine, to netip.Addr) netip.Addr {
	const shortestPrefix = 8
	addresses := privateAddresses(m)
	for bits := to.BitLen(); bits >= shortestPrefix; bits-- {
		if i := slices.IndexFunc(addresses, netip.PrefixFrom(to, bits).Contains); i >= 0 {
			return addresses[i]
		}
	}
	return netip.Addr{}
}

// privateNetworks returns the networks that may join the machines, each as one address for every machine. A network of the
// nodes' own comes first, then the one by which clients come, and then a VPN. public has the first machine's addresses for clients.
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
	rank := func(network []netip.Addr) int {
		switch {
		case network[0].Is6():
			return 3
		case sharedAddressSpace.Contains(network[0]):
			return 2
		case slices.Contains(public, network[0].String()):
			return 1
		}
		return 0
	}
	slices.SortStableFunc(networks, func(x, y []netip.Addr) int { return rank(x) - rank(y) })
	return networks
}

// resolve returns the addresses of a host, or none. They only rank the networks.
func resolve(ctx context.Context, host string) []string {
	addresses, _ := net.DefaultResolver.LookupHost(ctx, host)
	return addresses
}

// findClosedPorts checks the firewalls of machines on which no node runs yet.
func findClosedPorts(ctx context.Context, machines []*remote.Machine, ports []remote.NeededPort) ([]remote.Link, error) {
	check := remote.PortCheck{Ports: ports}
	for _, m := range machines {
		if m.HasStore { // Inspect decides about it; a listener could take the port from its node
			return nil, nil
		}
		check.Hosts = append(check.Hosts, m.Host)
	}
	check.Empty = check.Hosts
	return check.FindClosed(ctx)
}
