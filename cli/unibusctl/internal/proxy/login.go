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
	"unibus.internal/bus/sys"
	"unibus.internal/internal/natswire"
)

const (
	// loginTimeout limits a connection until it is logged in. A node waits 25 s for a login.
	loginTimeout = 20 * time.Second
	// nodeLoginTimeout leaves time for another node.
	nodeLoginTimeout = 8 * time.Second
	// slowLoginDelay is when a node is avoided although it may still admit the login. Most libraries try again soon after.
	slowLoginDelay = 1500 * time.Millisecond
)

var (
	errLoginClosed = errors.New("the node didn't accept the proxy's login: it has closed the login connection. The node may be without a " +
		"quorum, at a limit of connections or logins, or not yet able to verify the token. An admin can find the cause with: " +
		"unibusctl conn problems")
	errLoginTimeout = errors.New("the login timed out: check the auth services with unibusctl status")
	errSuspended    = errors.New("the proxy's user is suspended, so applications can't publish or receive messages")
)

// logIn logs in at node, or at another one if that cannot decide. The program's operations wait meanwhile, so none is sent twice.
// It closes each connection that it does not return.
func (p *nodePicker) logIn(ctx context.Context, node *nodeConn, c credential, options programOptions) (*nodeConn, error) {
	for attempt := 1; ; attempt++ {
		address := node.address
		slow := time.AfterFunc(slowLoginDelay, func() { p.avoid(address) })
		err := node.logIn(ctx, c, options)
		slow.Stop()
		if err == nil {
			return node, nil
		}
		node.close()
		if errors.Is(err, errRefused) {
			return nil, errors.New("the cluster refuses the login: " + c.explainRefusal(time.Now()))
		}
		p.avoid(address)
		failure := fmt.Errorf("%s: %w", address, err)
		if attempt == clusterSize {
			return nil, failure
		}
		if node, err = p.connect(ctx, c); err != nil {
			return nil, failure
		}
	}
}

func (n *nodeConn) logIn(ctx context.Context, c credential, options programOptions) error {
	ctx, cancel := context.WithTimeout(ctx, nodeLoginTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, n.close)()
	login, err := c.prove(n.greeting.Nonce)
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
	return checkAccount(n.facts.Account, c.account)
}

// checkAccount decides whether a program may use a connection that a node has put into natsAccount. An auth service from before
// application accounts ignores their names, and admits a key to the rooms. Suspended users wait in an account without messages.
func checkAccount(natsAccount string, wanted bus.AppAccount) error {
	if natsAccount == wanted.NATSAccount() || natsAccount == sys.SuspendedAccount {
		return nil
	}
	return fmt.Errorf("the proxy expected to log in to account %s, but the node assigned it to %q", wanted, natsAccount)
}

// sendConnect logs in, and returns the INFO with which a server follows its first PONG.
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
			_, _ = io.WriteString(out, pongLine) // the next read fails too
		case natswire.HasVerb(line, "INFO"):
			if info, err := parseInfo(line); err != nil || info.IsConnectInfo {
				return info.serverFacts, err
			}
		}
	}
}

// isClosed reports whether err says only that a connection has ended.
func isClosed(err error) bool {
	if failed, ok := errors.AsType[*net.OpError](err); ok {
		return failed.Op == "read" || failed.Op == "write" // an alert of TLS has this type too
	}
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF)
}
