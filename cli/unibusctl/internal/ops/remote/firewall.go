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

	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/term"
)

// NeededPort is a port of each node that firewalls must let through.
type NeededPort struct {
	Name    string
	Address func(inventory.Node) string // host:port

	// These say how bad it is if the port is closed to the other nodes, and to the operator. With term.OK that is not tried.
	ForNodes    term.Severity
	ForOperator term.Severity
}

// NeededPorts returns the ports that the nodes of an inventory offer to other machines.
func NeededPorts(inv *inventory.Inventory) []NeededPort {
	ports := []NeededPort{
		{Name: "client", Address: inventory.Node.NATSAddress, ForOperator: term.Critical},
		{Name: "API", Address: inventory.Node.APIAddress, ForOperator: term.Critical, ForNodes: term.Warning}, // healthy nodes do without
		{Name: "route", Address: inv.RouteAddress, ForNodes: term.Critical},
	}
	if inv.HasLeafListener() {
		ports = append(ports, LeafPort())
	}
	return ports
}

// LeafPort returns the port for leaf nodes. No site can be asked, so the operator's machine stands for them.
func LeafPort() NeededPort {
	return NeededPort{Name: "leaf", Address: inventory.Node.LeafAddress, ForOperator: term.Warning}
}

// The results of an attempt to connect. Any other means that nothing has answered.
const (
	portAccepted = "accepted"
	portRefused  = "refused"
)

// Link is the way from one machine to a port of a node.
type Link struct {
	From     string // a node, or "" for the operator's machine
	To       string
	Port     string // its name
	Address  string
	Severity term.Severity // if it is closed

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
		return fmt.Sprintf("open port %s to your sites, and for this check to your machine", port)
	}
	if l.From == "" {
		return fmt.Sprintf("open port %s to your machine and your users", port)
	}
	return fmt.Sprintf("check the address, and open port %s between the nodes", port)
}

// LinkFindings returns closed links for ReportMachines.
func LinkFindings(closed []Link) (findings term.Findings) {
	for _, l := range closed {
		findings = append(findings, term.Finding{Severity: l.Severity, Problem: l.String(), Fix: l.Fix()})
	}
	return findings
}

// PortCheck tries the ports of nodes from the other nodes, and from this machine.
type PortCheck struct {
	Ports []NeededPort
	Hosts []*Host
	// Empty are those of Hosts on which no node runs yet. They listen while the check lasts. If there are any, only the links
	// from and to them are tried.
	Empty []*Host
}

// FindClosed returns the links that do not work. If ssh does not reach a node, it returns an error beside what the others have found.
func (c PortCheck) FindClosed(ctx context.Context) ([]Link, error) {
	stops, _ := nodes.MapConcurrently(c.Empty, func(h *Host) (func(), error) { return h.listen(ctx, c.Ports), nil })
	lacksListener := map[string]bool{}
	for i, stop := range stops {
		if stop == nil {
			lacksListener[c.Empty[i].Name] = true
			continue
		}
		defer stop()
	}
	tried, err := nodes.MapConcurrently(append([]*Host{nil}, c.Hosts...), func(from *Host) ([]Link, error) {
		if from == nil {
			return nodes.MapConcurrently(c.linksFrom(nil), func(l Link) (Link, error) { return tryFromHere(ctx, l), nil })
		}
		return from.tryLinks(ctx, c.linksFrom(from))
	})
	mayWork := func(l Link) bool { return l.result == portAccepted || (l.result == portRefused && lacksListener[l.To]) }
	return slices.DeleteFunc(slices.Concat(tried...), mayWork), cmp.Or(ctx.Err(), err)
}

// linksFrom returns the links to try from a node, or for nil from this machine.
func (c PortCheck) linksFrom(from *Host) (links []Link) {
	for _, to := range c.Hosts {
		isWanted := len(c.Empty) == 0 || slices.Contains(c.Empty, from) || slices.Contains(c.Empty, to)
		if to == from || !isWanted {
			continue
		}
		for _, port := range c.Ports {
			l := Link{To: to.Name, Port: port.Name, Address: port.Address(to.Node), Severity: port.ForOperator}
			if from != nil {
				l.From = from.Name
				l.Severity = port.ForNodes
			}
			if l.Severity != term.OK {
				links = append(links, l)
			}
		}
	}
	return links
}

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

// IsRefused reports whether a machine has refused a connection.
func IsRefused(err error) bool {
	const refusedOnWindows = syscall.Errno(10061) // WSAECONNREFUSED
	return errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, refusedOnWindows)
}

func (h *Host) tryLinks(ctx context.Context, links []Link) ([]Link, error) {
	var targets []string
	for _, l := range links {
		host, port, _ := net.SplitHostPort(l.Address)
		targets = append(targets, host+"/"+port)
	}
	output, err := h.Run(ctx, append([]string{"machine_reach"}, targets...)...)
	if err != nil {
		return nil, err
	}
	for i, target := range targets {
		links[i].result = output.Get(target)
	}
	return links, nil
}

// listen makes the machine accept connections until stop is called, or this program dies: either closes the stdin of the remote
// shell. It returns nil if the machine cannot.
func (h *Host) listen(ctx context.Context, ports []NeededPort) (stop func()) {
	call := "machine_listen"
	for _, port := range ports {
		_, number, _ := net.SplitHostPort(port.Address(h.Node))
		call += " " + number
	}
	ctx, cancel := context.WithTimeout(ctx, sshTimeout)
	cmd := h.sshCommand(ctx, rootShellCommand)
	stdin, inErr := cmd.StdinPipe()
	stdout, outErr := cmd.StdoutPipe()
	if inErr != nil || outErr != nil || cmd.Start() != nil {
		cancel()
		return nil
	}
	context.AfterFunc(ctx, func() { _ = stdout.Close() }) // a shared connection would keep it open
	stop = func() {
		_ = stdin.Close()
		_ = cmd.Wait() // the ports are free then
		cancel()
	}
	_, _ = io.WriteString(stdin, nodeScript+call+"\n") // after a failure the answer is missing
	if !skipToLine(bufio.NewReader(io.LimitReader(stdout, maxStdoutBytes)), "listening\n") {
		stop()
		return nil
	}
	return stop
}
