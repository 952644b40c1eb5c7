package proxy

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/natswire"
	"unibus.internal/internal/natsd/sys"
)

const (
	// loginTimeout limits the time until a connection is logged in. A node waits 25 s for a login.
	loginTimeout = 20 * time.Second
	// nodeLoginTimeout limits the login at one node, to leave time for trying another.
	nodeLoginTimeout = 8 * time.Second
	// slowLoginDelay is how long a login can take before new connections avoid that node, although it may still
	// succeed. Most client libraries try again soon after.
	slowLoginDelay = 1500 * time.Millisecond
)

var (
	errLoginClosed = errors.New("the node didn't accept the proxy's login: it has closed the login connection. The node may be without a " +
		"quorum, at a limit of connections or logins, or not yet able to verify the token. An admin can find the cause with: " +
		"unibusctl conn problems")
	errLoginTimeout = errors.New("the login timed out: check the auth services with unibusctl status")
	errSuspended    = errors.New("the proxy's user is suspended, so applications can't publish or receive messages")
)

// logIn logs in on the connection node, and returns the connection that succeeded. If the node fails to give an answer,
// it tries others, for up to clusterSize attempts. The client's operations wait meanwhile, so none is sent twice. It
// closes each connection that it doesn't return.
func (p *nodePicker) logIn(ctx context.Context, node *nodeConn, cred credential, options clientOptions) (*nodeConn, error) {
	for attempt := 1; ; attempt++ {
		address := node.address
		slowTimer := time.AfterFunc(slowLoginDelay, func() { p.avoid(address) })
		err := node.logIn(ctx, cred, options)
		slowTimer.Stop()
		if err == nil {
			return node, nil
		}

		node.close()
		if errors.Is(err, errRefused) { // the other nodes would give the same answer
			return nil, errors.New("the cluster refuses the login: " + cred.explainRejection(time.Now()))
		}

		p.avoid(address)
		failure := fmt.Errorf("%s: %w", address, err)
		if attempt == clusterSize {
			return nil, failure
		}
		if node, err = p.connect(ctx, cred); err != nil {
			return nil, failure
		}
	}
}

// logIn sends the CONNECT for the credential, stores the node's reply in n.facts, and checks that the node has put the
// connection in the right account.
func (n *nodeConn) logIn(ctx context.Context, cred credential, options clientOptions) error {
	ctx, cancel := context.WithTimeout(ctx, nodeLoginTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, n.close)()

	login, err := cred.loginFieldsFor(n.greeting.Nonce)
	if err != nil {
		return err
	}

	n.facts, err = sendConnect(n, n.in.Reader, formatConnect(options, login))
	switch {
	case ctx.Err() != nil:
		return errLoginTimeout
	case isClosed(err):
		return errLoginClosed
	case err != nil:
		return err
	}
	return checkAccount(n.facts.Account, cred.account)
}

// checkAccount returns an error unless a client may use a connection that the node has assigned to natsAccount. That
// can be the wrong one, because an auth service that predates application accounts ignores the requested name, and logs
// the key in to the rooms account. Suspended users are allowed, because they wait in an account without messages.
func checkAccount(natsAccount string, wanted bus.AppAccount) error {
	if natsAccount == wanted.NATSAccount() || natsAccount == sys.SuspendedAccount {
		return nil
	}
	return fmt.Errorf("the proxy expected to log in to account %s, but the node assigned it to %q", wanted, natsAccount)
}

// sendConnect sends a CONNECT line and a PING, and waits for the INFO that the server sends after a successful login.
// It skips any other INFO, and returns a serverError if the server responds with -ERR.
func sendConnect(out io.Writer, in *bufio.Reader, connect []byte) (serverFacts, error) {
	if _, err := out.Write(append(connect, pingLine...)); err != nil {
		return serverFacts{}, err
	}

	for {
		line, err := readLine(in)
		switch {
		case err != nil:
			return serverFacts{}, err
		case natswire.HasVerb(line, "-ERR"):
			return serverFacts{}, parseServerError(line)
		case natswire.HasVerb(line, "PING"):
			_, _ = io.WriteString(out, pongLine) // if this fails, so does the next read
		case natswire.HasVerb(line, "INFO"):
			if info, err := parseInfo(line); err != nil || info.IsConnectInfo {
				return info.serverFacts, err
			}
		}
	}
}

// isClosed reports whether err says only that a connection has ended.
func isClosed(err error) bool {
	if opErr, ok := errors.AsType[*net.OpError](err); ok {
		return opErr.Op == "read" || opErr.Op == "write" // other values of Op include TLS alerts
	}
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
}
