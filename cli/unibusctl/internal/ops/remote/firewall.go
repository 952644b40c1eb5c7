package remote

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"syscall"

	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
)

// NeededPort is a port of each node that firewalls must let through.
type NeededPort struct {
	Name    string
	Address func(inventory.Node) string // host:port

	// ForNodes and ForOperator are the severities of finding the port closed to the other nodes and to the operator's
	// host. With diag.OK, that connection isn't tested.
	ForNodes    diag.Severity
	ForOperator diag.Severity
}

// NeededPorts returns the ports on the inventory's nodes that other hosts must be able to reach.
func NeededPorts(inv *inventory.Inventory) []NeededPort {
	ports := []NeededPort{
		{Name: "client", Address: inventory.Node.NATSAddress, ForOperator: diag.Critical},
		// While they are healthy, nodes don't need each other's API.
		{Name: "API", Address: inventory.Node.APIAddress, ForOperator: diag.Critical, ForNodes: diag.Warning},
		{Name: "route", Address: inv.RouteAddress, ForNodes: diag.Critical},
	}
	if inv.HasLeafListener() {
		ports = append(ports, LeafPort())
	}
	return ports
}

// LeafPort returns the port for leaf nodes. It can't be tested from the leaf sites, so the operator's host stands in
// for them.
func LeafPort() NeededPort {
	return NeededPort{Name: "leaf", Address: inventory.Node.LeafAddress, ForOperator: diag.Warning}
}

// The results of a connection attempt. Any other value means that nothing responded.
const (
	portAccepted = "accepted"
	portRefused  = "refused"
)

// Link is the network path from one host to a port of a node.
type Link struct {
	From     string // a node, or "" for the operator's host
	To       string
	Port     string // the port's name
	Address  string
	Severity diag.Severity // how serious it is if the link is closed

	result string
}

// String describes a closed link.
func (l Link) String() string {
	why := "no answer"
	if l.result == portRefused {
		why = portRefused
	}
	return fmt.Sprintf("%s does not reach %s at %s (%s port, %s)", cmp.Or(l.From, "your machine"), l.To, l.Address, l.Port, why)
}

// Fix says how to open a closed link.
func (l Link) Fix() string {
	_, port, _ := net.SplitHostPort(l.Address)
	if l.Port == LeafPort().Name {
		return fmt.Sprintf("open port %s to your sites, and for this check to your machine", port) // sites are the remote leaf nodes
	}
	if l.From == "" { // the link from the operator's host
		return fmt.Sprintf("open port %s to your machine and your users", port)
	}
	return fmt.Sprintf("check the address, and open port %s between the nodes", port)
}

// LinkFindings converts closed links to findings for ReportMachines.
func LinkFindings(closed []Link) (findings diag.Findings) {
	for _, l := range closed {
		findings = append(findings, diag.Finding{Severity: l.Severity, Problem: l.String(), Fix: l.Fix()})
	}
	return findings
}

// PortCheck tests that the nodes' ports can be reached from the other nodes and from this host.
type PortCheck struct {
	Ports []NeededPort
	Hosts []*Host
	// Empty lists those of Hosts that don't run a node yet. They get temporary listeners for the duration of the check.
	// If there are any, only the links to and from them are tested.
	Empty []*Host
}

// FindClosed tests the links between the hosts, and returns those that don't work. If a node can't be reached by ssh,
// it returns an error along with the results from the other nodes.
func (c PortCheck) FindClosed(ctx context.Context) ([]Link, error) {
	// Start temporary listeners on the hosts that don't run a node yet (c.Empty).
	stopFuncs, _ := nodes.MapConcurrently(c.Empty, func(h *Host) (func(), error) { return h.listen(ctx, c.Ports), nil })
	lacksListener := map[string]bool{}
	for i, stop := range stopFuncs {
		if stop == nil {
			lacksListener[c.Empty[i].Name] = true
			continue
		}
		defer stop()
	}

	// Test from every host at once. A nil host stands for the operator's own.
	tested, err := nodes.MapConcurrently(append([]*Host{nil}, c.Hosts...), func(from *Host) ([]Link, error) {
		if from == nil {
			return nodes.MapConcurrently(c.linksFrom(nil), func(l Link) (Link, error) { return tryFromHere(ctx, l), nil })
		}
		return from.tryLinks(ctx, c.linksFrom(from))
	})

	// Without a listener, a refused connection doesn't show that a firewall is blocking the port.
	mayWork := func(l Link) bool { return l.result == portAccepted || (l.result == portRefused && lacksListener[l.To]) }
	return slices.DeleteFunc(slices.Concat(tested...), mayWork), cmp.Or(ctx.Err(), err)
}

// linksFrom returns the links to test from a node, or from the operator's host if from is nil.
func (c PortCheck) linksFrom(from *Host) (links []Link) {
	for _, to := range c.Hosts {
		// If some hosts don't run a node yet (c.Empty), test only the links to and from those.
		isWanted := len(c.Empty) == 0 || slices.Contains(c.Empty, from) || slices.Contains(c.Empty, to)
		if to == from || !isWanted {
			continue
		}

		// A link's severity says how bad it is if the port is closed to the other nodes, or to the operator.
		for _, port := range c.Ports {
			l := Link{To: to.Name, Port: port.Name, Address: port.Address(to.Node), Severity: port.ForOperator}
			if from != nil {
				l.From = from.Name
				l.Severity = port.ForNodes
			}
			if l.Severity != diag.OK { // diag.OK means that this link isn't needed
				links = append(links, l)
			}
		}
	}
	return links
}

// tryFromHere connects to l's address from this host, and returns l with its result set. The result stays empty if the
// connection was neither accepted nor refused, as after a timeout.
func tryFromHere(ctx context.Context, l Link) Link {
	switch conn, err := (Port{Address: l.Address}).Dial(ctx); {
	case err == nil:
		_ = conn.Close() // nothing was written
		l.result = portAccepted
	case IsRefused(err):
		l.result = portRefused
	}
	return l
}

// IsRefused reports whether err is a "connection refused" error.
func IsRefused(err error) bool {
	const refusedOnWindows = syscall.Errno(10061) // WSAECONNREFUSED
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, refusedOnWindows)
}

// tryLinks makes the node connect to each link's address, and returns the links with their results set.
func (h *Host) tryLinks(ctx context.Context, links []Link) ([]Link, error) {
	var targets []string
	for _, l := range links {
		host, port, _ := net.SplitHostPort(l.Address)
		targets = append(targets, host+"/"+port)
	}

	output, err := h.Run(ctx, append([]string{"machine_reach"}, targets...)...) // the node script's function for testing addresses
	if err != nil {
		return nil, err
	}

	for i, target := range targets {
		links[i].result = output.Get(target)
	}
	return links, nil
}

// listen makes the host accept connections on the given ports until stop is called or this process dies, either of
// which closes the remote shell's stdin. It returns nil if the listeners couldn't be started.
func (h *Host) listen(ctx context.Context, ports []NeededPort) (stop func()) {
	scriptCall := "machine_listen"
	for _, port := range ports {
		_, number, _ := net.SplitHostPort(port.Address(h.Node))
		scriptCall += " " + number
	}

	ctx, cancel := context.WithTimeout(ctx, sshTimeout)
	cmd := h.sshCommand(ctx, rootShellCommand)
	stdin, inErr := cmd.StdinPipe()
	stdout, outErr := cmd.StdoutPipe()
	if inErr != nil || outErr != nil || cmd.Start() != nil {
		cancel()
		return nil
	}

	context.AfterFunc(ctx, func() { _ = stdout.Close() }) // a shared ssh connection would keep the pipe open
	stop = func() {
		_ = stdin.Close()
		_ = cmd.Wait() // wait until the ports are free
		cancel()
	}

	_, _ = io.WriteString(stdin, nodeScript+scriptCall+"\n") // if this fails, the "listening" line below never arrives
	if !skipToLine(bufio.NewReader(io.LimitReader(stdout, maxStdoutBytes)), "listening\n") {
		stop()
		return nil
	}
	return stop
}
