package client

import (
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"time"
)

// frozenAddress accepts connections, as the kernel of a frozen node does, and never sends anything.
func frozenAddress(t *testing.T) string {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	return l.Addr().String()
}

// Only the first server of a new connection gets the short greeting timeout.
func TestGreetingTimeoutAppliesToFirstServer(t *testing.T) {
	t.Parallel()
	address := frozenAddress(t)
	d := dialer{connectTimeout, new(atomic.Bool)}
	d.useShortTimeout.Store(true)
	first, err := d.dialContext(t.Context(), "tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	_ = first.SetReadDeadline(time.Now().Add(time.Minute))
	if _, err := first.Read(make([]byte, 1)); !errors.Is(err, net.ErrClosed) {
		t.Errorf("a silent first server: %v", err)
	}
	second, err := d.dialContext(t.Context(), "tcp", address)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = second.Close() }()
	if _, hasDeadline := second.(writeTimeoutConn).Conn.(*greetingTimeoutConn); hasDeadline {
		t.Error("the second server is hurried too")
	}
}
