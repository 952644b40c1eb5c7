package client

import (
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// This file keeps new connections and API reads from waiting for a frozen node. Its kernel accepts
// TCP connections, so only the lack of any answer gives it away.

const (
	// greetingTimeout is how long the first server of a new Conn may take to send anything.
	greetingTimeout = 500 * time.Millisecond
	// slowReadThreshold is the time after which a read checks whether its node is frozen.
	slowReadThreshold = 300 * time.Millisecond
	// handshakeLead is by how much another node must be faster for a node to count as frozen.
	handshakeLead = 200 * time.Millisecond
)

var errFrozen = errors.New("it does not respond")

// greetingTimeoutConn closes itself unless the server sends something in time.
type greetingTimeoutConn struct {
	net.Conn
	timer *time.Timer
	once  sync.Once
}

func expectGreeting(c net.Conn, timeout time.Duration) net.Conn {
	return &greetingTimeoutConn{Conn: c, timer: time.AfterFunc(timeout, func() { _ = c.Close() })}
}

func (c *greetingTimeoutConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.once.Do(func() { c.timer.Stop() })
	return n, err
}

// cancelIfFrozen calls cancel if a read at node i is slow, and that node cannot even complete a TLS
// handshake while the next one can. A slow query or a slow link therefore cancels nothing. ctx must
// end with the read. frozen says afterwards whether cancel was called.
func (c *cluster) cancelIfFrozen(ctx context.Context, i int, cancel func()) (frozen *atomic.Bool) {
	frozen = new(atomic.Bool)
	go func() {
		if !sleep(ctx, slowReadThreshold) {
			return
		}
		silent, responded := context.WithCancel(ctx)
		defer responded()
		go func() {
			defer responded() // also after an error: the read itself will meet it
			c.handshake(silent, i)
		}()
		if sleep(silent, handshakeLead) && c.handshake(silent, (i+1)%len(c.urls())) && sleep(silent, handshakeLead/2) {
			frozen.Store(true)
			cancel()
		}
	}()
	return frozen
}

// handshake reports whether node i completes a TLS handshake.
func (c *cluster) handshake(ctx context.Context, i int) bool {
	conn, err := c.dialTLS(ctx, hostPort(c.urls()[i]))
	if err == nil {
		_ = conn.Close()
	}
	return err == nil
}
