package cluster

import (
	"context"
	"fmt"
	"os"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// Outside stands for the test's own machine, with all its clients and commands, where SetPath takes the number of a node.
const Outside = 0

const (
	tunDevice = "/dev/net/tun"
	// pathMTU is larger than on the internet, so that the relay needs less processor time.
	pathMTU = 9000
	// pathQueueTime is the buffer of a router. It drops the packets that would wait longer.
	pathQueueTime      = 100 * time.Millisecond
	maxPacketsInFlight = 16 << 10
)

// Path describes the network between two machines, in both directions. The zero value is a perfect one.
type Path struct {
	RoundTrip     time.Duration
	BitsPerSecond int64 // 0: unlimited
	IsCut         bool
}

// SetPath changes the network between two nodes, or between Outside and a node, also for open connections. It needs
// Options.Networks. Unlike a Link it relays IP packets, so TCP is real, and no port or announced address leads around it.
func (c *Cluster) SetPath(a, b int, p Path) {
	c.t.Helper()
	ends := [2]int{min(a, b), max(a, b)}
	if current := c.network.paths[ends]; current != nil {
		current.Store(&p)
		return
	}
	if _, err := os.Stat(tunDevice); err != nil {
		c.t.Skipf("this machine has no TUN devices: %v", err)
	}
	current := new(atomic.Pointer[Path])
	current.Store(&p)
	c.network.paths[ends] = current
	atA := c.divert(a, b)
	atB := c.divert(b, a)
	ctx, cancel := context.WithCancel(context.WithoutCancel(c.t.Context()))
	c.t.Cleanup(cancel)
	go relayPackets(ctx, atB, atA, current)
	go relayPackets(ctx, atA, atB, current)
}

// SetPathsFrom is SetPath between one machine and all other nodes.
func (c *Cluster) SetPathsFrom(a int, p Path) {
	c.t.Helper()
	for _, b := range c.Nodes() {
		if b != a {
			c.SetPath(a, b, p)
		}
	}
}

// divert returns a TUN device on one machine that gets its packets to another. The device and its route end with the test.
func (c *Cluster) divert(from, to int) *os.File {
	c.t.Helper()
	nw := c.network
	name := fmt.Sprintf("%st%d%d", nw.name, from, to)
	device, err := openTUN(name)
	if err != nil {
		c.t.Fatalf("make the device %s: %v", name, err)
	}
	c.t.Cleanup(func() { _ = device.Close() })
	var namespace []string
	ip := func(args ...string) {
		if err := runIP(append(namespace, args...)...); err != nil {
			c.t.Fatal(err)
		}
	}
	if from != Outside {
		ip("link", "set", name, "netns", nw.namespaceName(from))
		namespace = []string{"-n", nw.namespaceName(from)}
	}
	ip("link", "set", name, "mtu", fmt.Sprint(pathMTU), "txqueuelen", fmt.Sprint(maxPacketsInFlight), "up")
	ip("addr", "add", nw.host(from), "peer", nw.host(to), "dev", name)
	return device
}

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

// relayPackets is one direction of a Path. It ends when from is closed.
func relayPackets(ctx context.Context, to, from *os.File, path *atomic.Pointer[Path]) {
	type packet struct {
		data    []byte
		arrival time.Time
	}
	inFlight := make(chan packet, maxPacketsInFlight)
	defer close(inFlight)
	go func() {
		for p := range inFlight {
			Wait(ctx, time.Until(p.arrival))
			_, _ = to.Write(p.data) // a lost packet
		}
	}()
	var busyUntil time.Time
	buffer := make([]byte, pathMTU)
	for {
		n, err := from.Read(buffer)
		if err != nil {
			return
		}
		p := path.Load()
		queued := max(0, time.Until(busyUntil))
		if p.IsCut || queued > pathQueueTime {
			continue
		}
		if p.BitsPerSecond > 0 {
			queued += time.Duration(8*n) * time.Second / time.Duration(p.BitsPerSecond)
		}
		busyUntil = time.Now().Add(queued)
		inFlight <- packet{append([]byte(nil), buffer[:n]...), busyUntil.Add(p.RoundTrip / 2)}
	}
}
