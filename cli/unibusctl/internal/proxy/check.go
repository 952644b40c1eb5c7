package proxy

import (
	"bufio"
	"context"
	"errors"
	"net"
	"net/netip"

	"unibus.internal/bus"
)

// Health is what a check has found behind a proxy.
type Health struct {
	Node    string         `json:"node"`
	Account bus.AppAccount `json:"app_account,omitempty"` // empty if the proxy demands TLS, so that no login was tried
}

// Check connects to the proxy at address as a program does. It has no certificate, so at a proxy with TLS it ends with the
// greeting. That proves that the proxy can read its files, reaches a node, and has not failed at its last login.
func Check(ctx context.Context, address netip.AddrPort) (Health, error) {
	socket, err := new(net.Dialer).DialContext(ctx, "tcp", address.String())
	if err != nil {
		return Health{}, errors.New("nothing listens on that address")
	}
	closeSocket := func() { _ = socket.Close() }
	defer closeSocket()
	defer context.AfterFunc(ctx, closeSocket)()
	in := bufio.NewReaderSize(socket, maxLineSize)
	greeting, err := readGreeting(in)
	switch {
	case isClosed(err):
		return Health{}, errors.New("the proxy closed the connection, because it reaches no node, cannot log in, or cannot read its " +
			"login files. Check the proxy's log for the cause")
	case err != nil, greeting.Nonce != proxyNonce:
		return Health{}, errors.New("another program is using this port, not a unibus proxy")
	case greeting.TLSRequired:
		return Health{Node: greeting.Name}, nil
	}
	facts, err := sendConnect(socket, in, formatConnect(programOptions{Name: checkName}, loginFields{}))
	if err != nil {
		return Health{}, errors.New("the proxy cannot log in to the cluster: check the proxy's log for the cause")
	}
	account, isApp := bus.AppAccountOf(facts.Account)
	if !isApp {
		return Health{}, errSuspended
	}
	return Health{Node: facts.Name, Account: account}, nil
}
