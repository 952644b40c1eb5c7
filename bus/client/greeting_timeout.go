package client

import (
	"net"
	"sync"
	"time"
)

// greetingTimeout is how long a new Conn waits for the first bytes from the first server that it tries. A frozen node's
// kernel accepts TCP connections, so only the lack of any answer gives it away.
const greetingTimeout = 500 * time.Millisecond

// greetingTimeoutConn is a connection that closes itself unless the server's first bytes arrive before its timer fires.
type greetingTimeoutConn struct {
	net.Conn
	timer *time.Timer
	once  sync.Once
}

// expectGreeting returns a connection that closes itself unless c receives data within timeout.
func expectGreeting(c net.Conn, timeout time.Duration) net.Conn {
	return &greetingTimeoutConn{Conn: c, timer: time.AfterFunc(timeout, func() { _ = c.Close() })}
}

func (c *greetingTimeoutConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.once.Do(func() { c.timer.Stop() })
	return n, err
}
