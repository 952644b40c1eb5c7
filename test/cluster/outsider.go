package cluster

import (
	"context"
	"net"
	"os/exec"
	"testing"
)

// Outsider is a machine behind a strict firewall: a network namespace that reaches one address of this machine,
// and nothing that listens on loopback. It needs root.
type Outsider struct {
	network *network
	// Gateway is the address that it reaches. Hidden is another address of this machine; packets to it vanish.
	Gateway, Hidden string
}

// StartOutsider makes an Outsider for the time of the test, or skips the test if that is impossible.
func StartOutsider(t testing.TB) *Outsider {
	t.Helper()
	requireNamespaces(t)
	nw := startNetwork(t, (ReservePorts(t)-firstBlock)/blockSize, 1)
	o := &Outsider{network: nw, Gateway: nw.host(254), Hidden: nw.host(253)}
	for _, args := range [][]string{
		{"addr", "add", o.Hidden + "/32", "dev", nw.bridge()},
		{"-n", nw.namespaceName(1), "neigh", "add", o.Hidden, "lladdr", "02:00:00:00:00:01", "dev", "eth0"}, // a MAC address that nobody has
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
