package cluster

import (
	"context"
	"net"
	"os/exec"
	"testing"
)

// Outsider simulates a host behind a strict firewall. It is a network namespace that can reach one address of this
// host, and nothing that listens on loopback. It needs root.
type Outsider struct {
	network *network
	// Gateway is the address that the Outsider can reach. Hidden is another address of this host, to which its packets
	// are dropped.
	Gateway, Hidden string
}

// StartOutsider creates a simulated host behind a firewall, which lasts until the test ends. It skips the test if
// network namespaces aren't available.
func StartOutsider(t testing.TB) *Outsider {
	t.Helper()
	requireNamespaces(t)

	// The reserved port block only serves to get a subnet that no other test uses.
	nw := startNetwork(t, (ReservePorts(t)-firstBlock)/blockSize, 1)
	o := &Outsider{network: nw, Gateway: nw.host(254), Hidden: nw.host(253)}

	// Give this host a second address, Hidden, that the Outsider can't reach: its packets for that address go to a MAC
	// address that doesn't exist, and are dropped as a firewall would drop them.
	for _, args := range [][]string{
		{"addr", "add", o.Hidden + "/32", "dev", nw.bridge()},
		{"-n", nw.namespaceName(1), "neigh", "add", o.Hidden, "lladdr", "02:00:00:00:00:01", "dev", "eth0"},
	} {
		if err := runIP(args...); err != nil {
			t.Fatal(err)
		}
	}
	return o
}

// Command returns a command that runs on the Outsider.
func (o *Outsider) Command(ctx context.Context, program string, args ...string) *exec.Cmd {
	return exec.CommandContext(ctx, "ip", append([]string{"netns", "exec", o.network.namespaceName(1), program}, args...)...)
}

// DialContext connects from the Outsider.
func (o *Outsider) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	return o.network.dial(ctx, 1, network, address)
}
