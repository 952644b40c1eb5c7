package cluster

import (
	"context"
	"fmt"
	"os"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// Outside takes the place of a node number in SetPath. It stands for the test's own host, with all its clients and
// commands.
const Outside = 0

const (
	tunDevice = "/dev/net/tun"
	// pathMTU is larger than on the internet, so that the relay needs less CPU time.
	pathMTU = 9000
	// pathQueueTime simulates a router's buffer. Packets that would wait longer are dropped.
	pathQueueTime      = 100 * time.Millisecond
	maxPacketsInFlight = 16 << 10
)

// Path describes the network between two hosts, in both directions. The zero value is a perfect network.
type Path struct {
	RoundTrip     time.Duration
	BitsPerSecond int64 // 0: unlimited
	IsCut         bool
}

// SetPath sets the delay, bandwidth or outage between two nodes, or between Outside and a node. It also affects open
// connections, and needs Options.Networks. Unlike a Link, it relays IP packets, so TCP behaves realistically and no
// connection can bypass it.
func (c *Cluster) SetPath(a, b int, p Path) {
	c.t.Helper()
	endpoints := [2]int{min(a, b), max(a, b)}
	if current := c.network.paths[endpoints]; current != nil {
		current.Store(&p)
		return // the relays already run, and pick up the new settings
	}

	// On first use, divert both hosts' packets to TUN devices, and relay between them.
	if _, err := os.Stat(tunDevice); err != nil {
		c.t.Skipf("this machine has no TUN devices: %v", err)
	}
	current := new(atomic.Pointer[Path])
	current.Store(&p)
	c.network.paths[endpoints] = current

	deviceA := c.divertToTUN(a, b)
	deviceB := c.divertToTUN(b, a)
	ctx, cancel := context.WithCancel(context.WithoutCancel(c.t.Context()))
	c.t.Cleanup(cancel)
	go relayPackets(ctx, deviceB, deviceA, current)
	go relayPackets(ctx, deviceA, deviceB, current)
}

// SetPathsFrom calls SetPath between a and every other node.
func (c *Cluster) SetPathsFrom(a int, p Path) {
	c.t.Helper()
	for _, b := range c.Nodes() {
		if b != a {
			c.SetPath(a, b, p)
		}
	}
}

// divertToTUN creates a TUN device on host from, and routes that host's packets for host to into it. It returns the
// device, from which the packets can be read. The device and its route are removed when the test ends.
func (c *Cluster) divertToTUN(from, to int) *os.File {
	c.t.Helper()
	nw := c.network
	name := fmt.Sprintf("%st%d%d", nw.name, from, to)
	device, err := openTUN(name)
	if err != nil {
		c.t.Fatalf("make the device %s: %v", name, err)
	}
	c.t.Cleanup(func() { _ = device.Close() })

	// If the host is a node, move the device into its namespace and run the remaining commands there.
	var namespaceArgs []string
	ip := func(args ...string) {
		if err := runIP(append(namespaceArgs, args...)...); err != nil {
			c.t.Fatal(err)
		}
	}
	if from != Outside {
		ip("link", "set", name, "netns", nw.namespaceName(from))
		namespaceArgs = []string{"-n", nw.namespaceName(from)}
	}

	ip("link", "set", name, "mtu", fmt.Sprint(pathMTU), "txqueuelen", fmt.Sprint(maxPacketsInFlight), "up")
	ip("addr", "add", nw.host(from), "peer", nw.host(to), "dev", name)
	return device
}

// openTUN creates the named TUN device, and returns a file that reads and writes its raw IP packets.
func openTUN(name string) (*os.File, error) {
	request, err := unix.NewIfreq(name)
	if err != nil {
		return nil, err
	}
	request.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)

	fd, err := unix.Open(tunDevice, unix.O_RDWR|unix.O_NONBLOCK|unix.O_CLOEXEC, 0)
	if err != nil {
		return nil, err
	}
	if err := unix.IoctlIfreq(fd, unix.TUNSETIFF, request); err != nil {
		_ = unix.Close(fd)
		return nil, err
	}
	return os.NewFile(uintptr(fd), name), nil
}

// relayPackets forwards packets from one TUN device to another, applying path's current delay and bandwidth. It returns
// when from is closed.
func relayPackets(ctx context.Context, to, from *os.File, path *atomic.Pointer[Path]) {
	type packet struct {
		data    []byte
		arrival time.Time
	}

	inFlight := make(chan packet, maxPacketsInFlight)
	defer close(inFlight)

	// Deliver each packet at its arrival time.
	go func() {
		for next := range inFlight {
			Wait(ctx, time.Until(next.arrival))
			_, _ = to.Write(next.data) // a failed write is just a lost packet
		}
	}()

	var busyUntil time.Time
	buffer := make([]byte, pathMTU)
	for {
		n, err := from.Read(buffer)
		if err != nil {
			return
		}

		settings := path.Load()
		queueDelay := max(0, time.Until(busyUntil))
		if settings.IsCut || queueDelay > pathQueueTime {
			continue // drop the packet, as a broken link or a full router buffer would
		}
		if settings.BitsPerSecond > 0 {
			queueDelay += time.Duration(8*n) * time.Second / time.Duration(settings.BitsPerSecond)
		}
		busyUntil = time.Now().Add(queueDelay)
		inFlight <- packet{append([]byte(nil), buffer[:n]...), busyUntil.Add(settings.RoundTrip / 2)}
	}
}
