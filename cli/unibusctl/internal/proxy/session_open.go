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

	"unibus.internal/internal/natswire"
)

// retryInterval is the pause before a login is repeated.
const retryInterval = 100 * time.Millisecond

// open greets the program and logs in for it. If that fails, it logs why and returns nil.
func (s *session) open(ctx context.Context) *nodeConn {
	if !s.passGate(ctx) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, loginTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, s.closeProgram)()
	c, node, err := s.proxy.connectToNode(ctx)
	if err != nil {
		s.proxy.log.reportLogin(nil, err)
		return nil
	}
	if err := s.greet(node.greeting.serverFacts); err != nil {
		node.close()
		switch {
		case errors.Is(ctx.Err(), context.DeadlineExceeded):
			s.reportProgram(fmt.Errorf("the client sent no NATS operation within %s", loginTimeout))
		case !isClosed(err): // a check of the port is no fault
			s.reportProgram(err)
		}
		return nil
	}
	if !s.hasPinged() {
		s.proxy.gate.unawaitedLogins.Add(1)
		defer s.proxy.gate.unawaitedLogins.Add(-1)
	}
	node, err = s.proxy.logInAt(ctx, node, c, s.options)
	if errors.Is(err, errLoginClosed) && !s.awaitsLogin() {
		return s.retryLogin(ctx)
	}
	return node
}

func (s *session) passGate(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, loginTimeout)
	defer cancel()
	return s.proxy.gate.waitUntilOpen(ctx, func() error { return s.proxy.tryLogin(s.stopping) })
}

// hasPinged reports whether the program begins with a PING, as far as it has been read. Most libraries then wait for the PONG.
func (s *session) hasPinged() bool {
	line := s.firstLine
	if isConnect(line) {
		line, _ = s.in.Peek(s.in.Buffered())
	}
	return natswire.HasVerb(line, "PING")
}

// awaitsLogin is like hasPinged, but also sees a PING that has come after the CONNECT.
func (s *session) awaitsLogin() bool {
	s.endWhenQuiet()
	_, _ = s.in.Peek(len("PING\n"))
	_ = s.socket.SetReadDeadline(time.Time{})
	return s.hasPinged()
}

// retryLogin is for a program that may have published already, and would not try again itself.
func (s *session) retryLogin(ctx context.Context) *nodeConn {
	s.proxy.gate.retryingLogins.Add(1)
	defer s.proxy.gate.retryingLogins.Add(-1)
	for sleep(ctx, retryInterval) {
		if node, err := s.proxy.logIn(ctx, s.options); !errors.Is(err, errLoginClosed) {
			return node
		}
	}
	return nil
}

// greet sends the first INFO, checks the program's certificate, and reads its first line.
func (s *session) greet(facts serverFacts) error {
	config, err := s.proxy.listener.loadTLS()
	if err != nil {
		return err
	}
	s.program = s.socket
	// A program may have written its messages and left, so a failed write must not keep them from being read.
	_, _ = s.socket.Write(formatLine("INFO", s.infoWith(facts)))
	if config != nil {
		s.program = tls.Server(s.socket, config) // the first read makes the handshake
	}
	s.in = newSource(readerFunc(s.readProgram))
	line, err := readLine(s.in.Reader)
	if err != nil {
		return err
	}
	s.firstLine = slices.Clone(line)
	s.options, err = parseFirstLine(s.firstLine)
	return err
}

func (s *session) infoWith(facts serverFacts) serverInfo {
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
	parsed, _ := netip.ParseAddrPort(address.String()) // all sockets are of TCP
	return parsed
}
