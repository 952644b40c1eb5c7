package client

import (
	"errors"
	"io"
	"net"
	"net/http"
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

// A read fails over from a frozen node as soon as another node responds, without waiting for its own
// timeout.
func TestReadFailsOverFromFrozenNode(t *testing.T) {
	t.Parallel()
	f := newFakeNode(t, func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, `{}`) })
	api := f.client(t, newIdentity(t))
	defer api.Close()
	c := api.cluster
	c.setURLs([]string{"https://" + frozenAddress(t), c.urls()[0]})
	var err error
	for range 10 { // on a busy machine the timeout can be first
		if _, _, err = c.sendOnce(t.Context(), 0,
			request{apiPath: pathOf("/v1/me"), method: http.MethodGet}); errors.Is(err, errFrozen) {
			return
		}
	}
	t.Errorf("the attempt ends with %v", err)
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
