package proxy

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"

	"unibus.internal/internal/natsd/natswire"
	"unibus.internal/internal/tick"
)

// retryInterval is the pause before a login is repeated.
const retryInterval = 100 * time.Millisecond

// open sends the client its initial INFO, reads its first line, and logs in to a node on its behalf. It returns the
// logged-in connection. If anything fails, it logs why and returns nil.
func (s *session) open(ctx context.Context) *nodeConn {
	if !s.waitForGate(ctx) {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, loginTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, s.closeClient)()

	// Connect to a node first, because the client's INFO is based on the node's.
	cred, node, err := s.proxy.connectToNode(ctx)
	if err != nil {
		s.proxy.log.reportLogin(nil, err)
		return nil
	}

	if err := s.greet(node.greeting.serverFacts); err != nil {
		node.close()
		switch {
		case errors.Is(ctx.Err(), context.DeadlineExceeded):
			s.reportClientError(fmt.Errorf("the client sent no NATS operation within %s", loginTimeout))
		case !isClosed(err): // a port check that just connects and closes isn't worth a warning
			s.reportClientError(err)
		}
		return nil
	}

	// A client that hasn't sent a PING isn't waiting for the login, and may already be publishing. Count its login,
	// because new clients are held back while there are too many of these.
	if !s.hasPinged() {
		s.proxy.gate.unawaitedLogins.Add(1)
		defer s.proxy.gate.unawaitedLogins.Add(-1)
	}
	node, err = s.proxy.logInAt(ctx, node, cred, s.options)

	// If the node just closed the connection, a client that waits for the login will retry by itself. Retry for any
	// other.
	if errors.Is(err, errLoginClosed) && !s.awaitsLogin() {
		return s.retryLogin(ctx)
	}
	return node
}

// waitForGate waits until the login gate lets a new client proceed, and reports whether it did.
func (s *session) waitForGate(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, loginTimeout)
	defer cancel()
	return s.proxy.gate.waitUntilOpen(ctx, func() error { return s.proxy.tryLogin(s.stopping) })
}

// hasPinged reports whether the client's first operation, apart from CONNECT, is a PING, judging by the data read so
// far. Most libraries then wait for the PONG.
func (s *session) hasPinged() bool {
	line := s.firstLine
	if isConnect(line) {
		line, _ = s.in.Peek(s.in.Buffered())
	}
	return natswire.HasVerb(line, "PING")
}

// awaitsLogin reports whether the client is waiting for the result of the login, which it shows with a PING. Unlike
// hasPinged, it waits briefly for a PING that was sent separately from the CONNECT.
func (s *session) awaitsLogin() bool {
	s.setQuietDeadline()
	_, _ = s.in.Peek(len("PING\n"))
	_ = s.socket.SetReadDeadline(time.Time{})
	return s.hasPinged()
}

// retryLogin repeats the login until a node accepts or rejects it, instead of just closing the connection, or until ctx
// is canceled. It is for a client that may have published already, and wouldn't try again by itself. It returns nil on
// failure.
func (s *session) retryLogin(ctx context.Context) *nodeConn {
	// Hold back new clients meanwhile, so that they don't compete with this login.
	s.proxy.gate.retryingLogins.Add(1)
	defer s.proxy.gate.retryingLogins.Add(-1)

	for tick.Pause(ctx, retryInterval) == nil {
		if node, err := s.proxy.logIn(ctx, s.options); !errors.Is(err, errLoginClosed) {
			return node
		}
	}
	return nil
}

// greet sends the client its initial INFO, starts TLS if the listener has it, and reads the client's first line and
// options.
func (s *session) greet(facts serverFacts) error {
	config, err := s.proxy.listener.loadTLS()
	if err != nil {
		return err
	}

	s.clientConn = s.socket
	// A client may have written its messages and left, so a failed write must not keep them from being read.
	_, _ = s.socket.Write(formatLine("INFO", s.buildInfo(facts)))
	if config != nil {
		s.clientConn = tls.Server(s.socket, config) // the first read does the handshake, and checks the client's certificate
	}

	s.in = newSource(readerFunc(s.readClient))
	line, err := readLine(s.in.Reader)
	if err != nil {
		return err
	}
	s.firstLine = slices.Clone(line)
	s.options, err = parseFirstLine(s.firstLine)
	return err
}

// buildInfo returns the INFO for this client: the node's facts, with the proxy's own address and TLS settings.
func (s *session) buildInfo(facts serverFacts) serverInfo {
	local := addressOf(s.socket.LocalAddr())
	return serverInfo{
		serverFacts: facts,
		Host:        local.Addr().String(),
		Port:        local.Port(),
		ClientIP:    addressOf(s.socket.RemoteAddr()).Addr().String(),
		ConnectURLs: s.proxy.advertisedURLs(local),
		Nonce:       proxyNonce,
		TLSRequired: s.proxy.listener.hasTLS(),
		TLSVerify:   s.proxy.listener.checksClients(),
	}
}

func addressOf(address net.Addr) netip.AddrPort {
	parsed, _ := netip.ParseAddrPort(address.String()) // can't fail: all sockets are TCP
	return parsed
}
