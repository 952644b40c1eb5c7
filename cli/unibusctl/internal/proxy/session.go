package proxy

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"time"
)

const (
	// closeTimeout is how long a node has to read the rest after its program has left.
	closeTimeout = 10 * time.Second
	// quietInterval is the silence after which a stopping proxy has all that a program has sent.
	quietInterval = 250 * time.Millisecond
)

// session is the connection of one program, and its connection to a node.
type session struct {
	proxy    *Proxy
	socket   net.Conn
	stopping context.Context // ends when the proxy begins to stop

	program   net.Conn // socket, or TLS on it
	in        *source
	options   programOptions
	firstLine []byte // in the buffer of in
	node      *nodeConn
}

// open greets the program and logs in for it. If that fails, it logs why and returns false.
func (s *session) open(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, loginTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, s.closeProgram)()
	c, node, err := s.proxy.reachNode(ctx)
	if err != nil {
		s.proxy.log.reportLogin(nil, err)
		return false
	}
	if err := s.greet(node.greeting.serverFacts); err != nil {
		node.close()
		switch {
		case errors.Is(ctx.Err(), context.DeadlineExceeded):
			s.reportProgram(fmt.Errorf("it has sent no operation within %s", loginTimeout))
		case !isClosed(err): // a check of the port is no fault
			s.reportProgram(err)
		}
		return false
	}
	s.node, err = s.proxy.nodes.logIn(ctx, node, c, s.options)
	s.proxy.log.reportLogin(s.node, err)
	return err == nil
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
	if s.firstLine, err = readLine(s.in.Reader); err != nil {
		return err
	}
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
		Nonce:       proxyNonce,
		TLSRequired: s.proxy.listener.hasTLS(),
		TLSVerify:   s.proxy.listener.checksClients(),
	}
}

func addressOf(address net.Addr) netip.AddrPort {
	parsed, _ := netip.ParseAddrPort(address.String()) // all sockets are of TCP
	return parsed
}

func (s *session) readProgram(data []byte) (int, error) {
	if s.stopping.Err() != nil {
		s.endWhenQuiet()
	}
	return s.program.Read(data)
}

func (s *session) endWhenQuiet() { _ = s.socket.SetReadDeadline(time.Now().Add(quietInterval)) }

// run relays both directions until the node's side has ended, or ctx.
func (s *session) run(ctx context.Context) {
	defer context.AfterFunc(ctx, s.closeBoth)()
	defer context.AfterFunc(s.stopping, s.endWhenQuiet)()
	defer s.closeBoth()
	nodeDone := make(chan struct{})
	go func() {
		defer close(nodeDone)
		defer s.closeBoth()
		s.relayNode()
	}()
	err := relay(&sink{conn: s.node, buffers: s.proxy.buffers}, s.in, s.firstLine, filterProgramLine)
	if errors.As(err, new(protocolError)) {
		s.reportProgram(err)
	}
	// The node reads the rest, and then closes its side. To close ours first could reset the connection, and lose that rest.
	defer time.AfterFunc(closeTimeout, s.closeBoth).Stop()
	_ = s.node.secure.CloseWrite()
	<-nodeDone
}

func (s *session) relayNode() {
	filter := nodeFilter{
		info:       s.infoWith(s.node.facts),
		wantsInfo:  s.options.Protocol > 0,
		loggedInAt: time.Now(),
		onError:    func(e serverError) { s.proxy.log.warn(nodeErrors, "%s reports: %.300s", s.node.address, e) },
	}
	err := relay(&sink{conn: ignoringErrors{s.program}, buffers: s.proxy.buffers}, s.node.in, nil, filter.filterLine)
	if errors.As(err, new(protocolError)) {
		s.proxy.log.warn(nodeErrors, "closed a connection to %s: %v", s.node.address, err)
	}
}

// ignoringErrors writes to a program that may have left. The session goes on until all that the program has sent is read.
type ignoringErrors struct{ io.Writer }

func (i ignoringErrors) Write(data []byte) (int, error) {
	_, _ = i.Writer.Write(data)
	return len(data), nil
}

func (s *session) reportProgram(err error) {
	s.proxy.log.warn(programErrors, "closed a connection from %s: %v", addressOf(s.socket.RemoteAddr()).Addr(), err)
}

func (s *session) closeProgram() { _ = s.socket.Close() }

func (s *session) closeBoth() {
	s.closeProgram()
	s.node.close()
}
