package cluster

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// Cut is a kind of network failure that isolates a node.
type Cut int

// The kinds. In all of them packets are dropped, as by a broken switch, so neither side gets an error or a
// reset.
const (
	CutBoth Cut = iota // packets are dropped in both directions
	CutOut             // packets from the node to the others are dropped
	CutIn              // packets from the others to the node are dropped
)

func (c Cut) String() string { return [...]string{"both directions", "outwards", "inwards"}[c] }

// network has a network namespace for each node. A bridge connects them with each
// other and with this process. It needs root.
type network struct {
	name           string // prefix of all kernel objects, with our process id
	prefix         string // the first three octets of the addresses, with the trailing dot
	namespaceFiles []*os.File
	paths          map[[2]int]*atomic.Pointer[Path] // by their two endpoints, the lower one first
}

// networkNamePattern matches the names of our kernel objects. They contain the process
// id, so that a later run can remove those of killed processes.
var networkNamePattern = regexp.MustCompile(`^ub(\d+)x\d+[bnv]\d*$`)

var networkCount atomic.Int64 // number of networks that this process has made

// requireNamespaces skips the test if this host can't create network namespaces.
func requireNamespaces(t testing.TB) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("network namespaces need root")
	}
	if _, err := exec.LookPath("ip"); err != nil {
		t.Skip("there is no ip (Debian: apt-get install iproute2)")
	}

	probe := nextNetworkName() + "n0"
	if err := runIP("netns", "add", probe); err != nil {
		t.Skipf("no network namespace can be made here: %v", err)
	}
	if err := runIP("netns", "del", probe); err != nil {
		t.Fatal(err)
	}
}

func nextNetworkName() string { return fmt.Sprintf("ub%dx%d", os.Getpid(), networkCount.Add(1)) }

// startNetwork creates a network with a namespace for each node, and removes it when the test ends. subnet selects the
// address range, and must not be in use by any other running test.
func startNetwork(t testing.TB, subnet, nodes int) *network {
	t.Helper()
	removeStaleNetworks()

	// RFC 2544 reserves 198.18.0.0/15 for tests, so no real network has these
	// addresses.
	nw := &network{name: nextNetworkName(), prefix: fmt.Sprintf("198.%d.%d.", 18+subnet/256, subnet%256)}
	nw.paths = map[[2]int]*atomic.Pointer[Path]{}
	t.Cleanup(nw.close)

	if err := nw.create(nodes); err != nil {
		t.Fatal(err)
	}
	return nw
}

// create sets up a bridge, and for each node a network namespace that is connected to the bridge by a veth pair.
func (nw *network) create(nodes int) error {
	for _, args := range [][]string{
		// Without its own hardware address, a bridge borrows that of a port, and changes it when that port is cut.
		{"link", "add", nw.bridge(), "address", "02:00:00:00:00:fe", "type", "bridge"},
		{"addr", "add", nw.host(Outside) + "/24", "dev", nw.bridge()},
		{"link", "set", nw.bridge(), "up"},
	} {
		if err := runIP(args...); err != nil {
			return err
		}
	}

	for i := 1; i <= nodes; i++ {
		ns := nw.namespaceName(i)
		for _, args := range [][]string{
			{"netns", "add", ns},
			{"link", "add", nw.vethName(i), "type", "veth", "peer", "name", "eth0", "netns", ns},
			{"link", "set", nw.vethName(i), "master", nw.bridge(), "up"},
			{"-n", ns, "addr", "add", nw.host(i) + "/24", "dev", "eth0"},
			{"-n", ns, "link", "set", "lo", "up"},
			{"-n", ns, "link", "set", "eth0", "up"},
		} {
			if err := runIP(args...); err != nil {
				return err
			}
		}

		// Keep the namespace open, so that threads can enter it later.
		nsFile, err := os.Open(filepath.Join(netnsDir, ns))
		if err != nil {
			return err
		}
		nw.namespaceFiles = append(nw.namespaceFiles, nsFile)
	}
	return nil
}

func (nw *network) bridge() string             { return nw.name + "b" }
func (nw *network) namespaceName(i int) string { return fmt.Sprintf("%sn%d", nw.name, i) }
func (nw *network) vethName(i int) string      { return fmt.Sprintf("%sv%d", nw.name, i) }

// host returns the IP address of node i, or of the test process if i is Outside.
func (nw *network) host(i int) string {
	if i == Outside {
		return nw.prefix + "254"
	}
	return nw.prefix + strconv.Itoa(i)
}

// cut isolates node i from the other nodes. CutOut drops only the packets that it sends to them, and CutIn only those
// that it receives from them. With CutBoth, this process can't reach the node either.
func (nw *network) cut(i int, how Cut) error {
	switch how {
	case CutBoth:
		// Detach the node from the bridge, so that it doesn't see its link go down. With ARP, the detached link would
		// respond for this process's address, and accept the node's packets.
		return runIP("link", "set", nw.vethName(i), "nomaster", "arp", "off")
	case CutOut:
		return nw.forEachPeer(i, func(j int) error { return nw.blackhole("add", i, j) })
	case CutIn:
		return nw.forEachPeer(i, func(j int) error { return nw.blackhole("add", j, i) })
	}
	return fmt.Errorf("there is no cut %d", how)
}

// heal undoes a cut of the same kind.
func (nw *network) heal(i int, how Cut) error {
	switch how {
	case CutBoth:
		return runIP("link", "set", nw.vethName(i), "master", nw.bridge(), "arp", "on")
	case CutOut:
		return nw.forEachPeer(i, func(j int) error { return nw.blackhole("del", i, j) })
	case CutIn:
		return nw.forEachPeer(i, func(j int) error { return nw.blackhole("del", j, i) })
	}
	return fmt.Errorf("there is no cut %d", how)
}

// blackhole adds (verb "add") or removes (verb "del") a route that drops the packets from one node to another.
func (nw *network) blackhole(verb string, from, to int) error {
	return runIP("-n", nw.namespaceName(from), "route", verb, "blackhole", nw.host(to)+"/32")
}

// forEachPeer calls do for every node except i, and stops at the first error.
func (nw *network) forEachPeer(i int, do func(j int) error) error {
	for j := 1; j <= len(nw.namespaceFiles); j++ {
		if j == i {
			continue
		}
		if err := do(j); err != nil {
			return err
		}
	}
	return nil
}

// close removes the network's links, namespaces and bridge, ignoring errors. The links go first, because a namespace
// continues to exist as long as a socket in it is open.
func (nw *network) close() {
	for i, f := range nw.namespaceFiles {
		_ = runIP("link", "del", nw.vethName(i+1))
		_ = f.Close()
	}
	for i := range nw.namespaceFiles {
		_ = runIP("netns", "del", nw.namespaceName(i+1))
	}
	_ = runIP("link", "del", nw.bridge())
}

const netnsDir = "/run/netns" // the ip command keeps them here

// removeStaleNetworks removes the links and namespaces that were left behind by test processes that have exited.
func removeStaleNetworks() {
	for dir, verbs := range map[string][]string{"/sys/class/net": {"link", "del"}, netnsDir: {"netns", "del"}} {
		removeStaleEntries(dir, networkNamePattern, func(name string) {
			_ = runIP(append(verbs, name)...) // fails for a link that disappeared together with its other end
		})
	}
}

func runIP(args ...string) error {
	cmd := exec.CommandContext(context.Background(), "ip", args...)
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("ip %v: %w: %s", args, err, bytes.TrimSpace(out))
	}
	return nil
}

// enterNamespace moves the calling thread into node i's network namespace. The goroutine must be locked to its thread.
// leave returns the thread to its original namespace.
func (nw *network) enterNamespace(i int) (leave func() error, err error) {
	original, err := os.Open("/proc/thread-self/ns/net")
	if err != nil {
		return nil, err
	}

	if err := unix.Setns(int(nw.namespaceFiles[i-1].Fd()), unix.CLONE_NEWNET); err != nil {
		_ = original.Close()
		return nil, fmt.Errorf("enter %s: %w", nw.namespaceName(i), err)
	}

	return func() error {
		defer func() { _ = original.Close() }()
		if err := unix.Setns(int(original.Fd()), unix.CLONE_NEWNET); err != nil {
			return fmt.Errorf("leave %s: %w", nw.namespaceName(i), err)
		}
		return nil
	}, nil
}

// dial connects from inside node i's network namespace. A socket stays in the namespace in which it was created, even
// if another thread uses it. address must be an IP address and port, not a host name.
func (nw *network) dial(ctx context.Context, i int, network, address string) (net.Conn, error) {
	type result struct {
		conn net.Conn
		err  error
	}
	dialled := make(chan result, 1)

	go func() {
		// The goroutine never unlocks its thread, so the thread exits with it and can't be reused in the wrong
		// namespace.
		runtime.LockOSThread()
		if _, err := nw.enterNamespace(i); err != nil {
			dialled <- result{nil, err}
			return
		}
		conn, err := new(net.Dialer).DialContext(ctx, network, address)
		dialled <- result{conn, err}
	}()

	r := <-dialled
	return r.conn, r.err
}

// Dialer connects from one node's host. It implements nats.CustomDialer.
type Dialer struct {
	layout *Layout
	node   int
}

// From returns a Dialer for node i. If the cluster has namespaces, it connects
// from inside the node's own one, so a Cut does not affect connections to the
// node itself.
func (l *Layout) From(i int) Dialer { return Dialer{l, i} }

// Dial connects. It waits for at most 5 s.
func (d Dialer) Dial(network, address string) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	return d.DialContext(ctx, network, address)
}

// DialContext connects to address, from inside the node's network namespace if it has one.
func (d Dialer) DialContext(ctx context.Context, network, address string) (net.Conn, error) {
	if d.layout.network == nil {
		return new(net.Dialer).DialContext(ctx, network, address)
	}
	return d.layout.network.dial(ctx, d.node, network, address)
}

// Cut isolates node i until Heal is called. It needs Options.Networks.
func (c *Cluster) Cut(i int, how Cut) {
	c.t.Helper()
	if err := c.network.cut(i, how); err != nil {
		c.t.Fatal(err)
	}
}

// RunIP runs the ip command in node i's network namespace. It needs Options.Networks.
func (c *Cluster) RunIP(i int, args ...string) {
	c.t.Helper()
	if err := runIP(append([]string{"-n", c.network.namespaceName(i)}, args...)...); err != nil {
		c.t.Fatal(err)
	}
}

// Heal undoes a Cut.
func (c *Cluster) Heal(i int, how Cut) {
	c.t.Helper()
	if err := c.network.heal(i, how); err != nil {
		c.t.Fatal(err)
	}
}
