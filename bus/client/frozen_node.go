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
	// greetingTimeout is how long a new Conn waits for the first bytes from the first server that it tries.
	greetingTimeout = 500 * time.Millisecond
	// slowReadThreshold is how long an API read may take before the client checks whether the node is frozen, that is,
	// accepts connections but never responds.
	slowReadThreshold = 300 * time.Millisecond
	// handshakeLead is the head start that a slow node gets in a TLS handshake race against another node. If it still
	// loses, it is considered frozen.
	handshakeLead = 200 * time.Millisecond
)

var errFrozen = errors.New("it does not respond")

// greetingTimeoutConn is a connection that closes itself unless the server's first bytes arrive before its timer fires.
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

// cancelIfFrozen watches an API read at node i in the background, and calls cancel if the node appears frozen. A node
// appears frozen if the read is slow and the node cannot complete a TLS handshake while the next node can. A slow query
// or a slow link therefore cancels nothing. ctx must end when the read does. frozen is set to true if cancel is called.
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
