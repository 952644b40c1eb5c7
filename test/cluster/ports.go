package cluster

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
)

// Ports are the six listeners of one node.
type Ports struct {
	NATS, Route, Monitor, API, MembershipAdmin, AuthcalloutAdmin int
}

// BlockPorts returns the ports of node i in a block of consecutive ports.
func BlockPorts(i, base int) Ports {
	n := base + (i-1)*portsPerNode
	return Ports{NATS: n, Route: n + 1, Monitor: n + 2, API: n + 3, MembershipAdmin: n + 4, AuthcalloutAdmin: n + 5}
}

// ForService returns the ports of one service.
func (p Ports) ForService(s Service) []int {
	switch s {
	case NATS:
		return []int{p.NATS, p.Route, p.Monitor}
	case Membership:
		return []int{p.API, p.MembershipAdmin}
	case Authcallout:
		return []int{p.AuthcalloutAdmin}
	}
	return nil
}

const (
	portsPerNode = 6
	blockSize    = 40 // enough for six nodes
	// The port blocks lie below the kernel's range for outgoing connections, which starts at 32768. Within that range,
	// an outgoing connection could take a server's port while a test has stopped the server.
	firstBlock, lastBlock = 20000, 32000
)

// ReservePorts reserves a block of free ports for BlockPorts until the test ends.
func ReservePorts(t testing.TB) (base int) {
	t.Helper()
	base, release, err := reservePorts()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(release)
	return base
}

// reservePorts finds a block of free ports, and reserves it until release is called. Each block has a lock file, so
// another test run won't take the block even while a server is down and its port looks free.
func reservePorts() (base int, release func(), err error) {
	dir := filepath.Join(os.TempDir(), "unibus-test-ports-"+strconv.Itoa(os.Getuid()))
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return 0, nil, err
	}

	for base := firstBlock; base < lastBlock; base += blockSize {
		lock, err := os.OpenFile(filepath.Join(dir, strconv.Itoa(base)), os.O_CREATE|os.O_RDWR, 0o600)
		if err != nil {
			return 0, nil, err
		}
		if syscall.Flock(int(lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB) == nil && isBlockFree(base) {
			return base, func() { _ = lock.Close() }, nil
		}
		_ = lock.Close()
	}
	return 0, nil, fmt.Errorf("no free block of %d ports between %d and %d", blockSize, firstBlock, lastBlock)
}

func isBlockFree(base int) bool {
	for port := base; port < base+blockSize; port++ {
		if !PortFree(port) {
			return false
		}
	}
	return true
}

// PortFree reports whether a server could listen on the port now, on all
// addresses.
func PortFree(port int) bool {
	l, err := net.Listen("tcp", ":"+strconv.Itoa(port))
	if err != nil {
		return false
	}
	return l.Close() == nil
}

// FreePort returns a port that is currently unused.
func FreePort(t testing.TB) int {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = l.Close() }()
	return l.Addr().(*net.TCPAddr).Port
}

// Loopback returns the address of a port on 127.0.0.1.
func Loopback(port int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) }
