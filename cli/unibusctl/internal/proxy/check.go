package proxy

import (
	"bufio"
	"context"
	"errors"
	"net"
	"net/netip"

	"unibus.internal/bus"
)

// Health is the result of checking a running proxy.
type Health struct {
	Node    string         `json:"node"`
	Account bus.AppAccount `json:"app_account,omitempty" doc:"The account that clients will use. Omitted if the proxy requires TLS, because no login is tried then."`
}

// Check tests the proxy at address by connecting and logging in as a client would. It has no certificate, so if the
// proxy requires TLS, it stops after the initial INFO. That still proves that the proxy can read its files and reach a
// node, and that its last login didn't fail.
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
	case err != nil, greeting.Nonce != proxyNonce: // a unibus proxy always sends this fixed nonce
		return Health{}, errors.New("another program is using this port, not a unibus proxy")
	case greeting.TLSRequired:
		return Health{Node: greeting.Name}, nil
	}

	// The proxy adds its own login, so send none.
	facts, err := sendConnect(socket, in, formatConnect(clientOptions{Name: checkName}, loginFields{}))
	if err != nil {
		return Health{}, errors.New("the proxy cannot log in to the cluster: check the proxy's log for the cause")
	}
	account, isApp := bus.AppAccountOf(facts.Account)
	if !isApp { // a suspended user is put in a special account
		return Health{}, errSuspended
	}
	return Health{Node: facts.Name, Account: account}, nil
}
