package proxy

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"sync/atomic"
	"time"

	"unibus.internal/bus/sys"
)

const (
	// closeTimeout is how long a node has to read the rest after its program has left.
	closeTimeout = 10 * time.Second
	// quietInterval is the silence after which a stopping proxy has all that a program has sent.
	quietInterval = 250 * time.Millisecond
	// maxStopWait is how long in all a stopping proxy waits for more. Its successor should listen when libraries try again, after 2 s.
	maxStopWait = time.Second
)

// session is the connection of one program, and its link to a node.
type session struct {
	proxy    *Proxy
	socket   net.Conn
	stopping context.Context // ends when the proxy begins to stop

	program   net.Conn // socket, or TLS on it
	in        *source
	options   programOptions
	firstLine []byte
	stopWait  time.Duration

	toNode, toProgram *sink
	link              *link // changes under the lock of toNode
	filter            nodeFilter
	raiser            *raiser // nil unless the proxy raises replicas
	delayedBytes      atomic.Int64
	hasSubscribed     atomic.Bool // at any time
	hasLeft           atomic.Bool // the program's side has ended
}

func (s *session) readProgram(data []byte) (int, error) {
	if s.stopping.Err() == nil {
		return s.program.Read(data)
	}
	if s.stopWait >= maxStopWait {
		return 0, os.ErrDeadlineExceeded
	}
	began := time.Now()
	s.endWhenQuiet()
	n, err := s.program.Read(data)
	s.stopWait += time.Since(began)
	return n, err
}

func (s *session) endWhenQuiet() { _ = s.socket.SetReadDeadline(time.Now().Add(quietInterval)) }

// announceStop ends the direction to the program. Its library then keeps further messages for the next connection.
func (s *session) announceStop() {
	if socket, ok := s.socket.(*net.TCPConn); ok {
		_ = socket.CloseWrite()
	}
	s.endWhenQuiet()
}

// run relays both directions until the last link has ended, or ctx.
func (s *session) run(ctx context.Context, node *nodeConn) {
	ctx, abort := context.WithCancel(ctx)
	defer abort()
	context.AfterFunc(ctx, s.closeProgram)
	s.link = &link{nodeConn: node}
	s.toNode = &sink{conn: node, buffers: s.proxy.buffers}
	s.toProgram = &sink{conn: ignoringErrors{s.program}, buffers: s.proxy.buffers}
	s.filter = nodeFilter{
		info:      s.infoWith(node.facts),
		wantsInfo: s.options.Protocol > 0,
		onError:   func(e serverError) { s.proxy.log.warn(nodeErrors, "node %s reports: %.300s", s.link.address, e) },
	}
	if s.proxy.options.RaisesReplicas {
		s.raiser = newRaiser(s.proxy.log)
	}
	go func() {
		defer abort()
		s.relayLink(ctx, s.link)
		for s.replaceLink(ctx) {
			s.toProgram.insert(s.filter.formatInfo)
			s.relayLink(ctx, s.link)
		}
	}()
	err := relay(s.toNode, s.in, s.firstLine, s.filterFromClient)
	if errors.As(err, new(protocolError)) {
		s.reportProgram(err)
	}
	// The node reads the rest, and then closes its side. To close ours first could reset the connection, and lose that rest.
	defer time.AfterFunc(closeTimeout, abort).Stop()
	s.toNode.mu.Lock()
	s.hasLeft.Store(!errors.Is(err, errWrite))
	_ = s.link.tlsConn.CloseWrite()
	s.toNode.mu.Unlock()
	<-ctx.Done()
}

// relayLink passes on what a node sends, and closes the link at its end.
func (s *session) relayLink(ctx context.Context, l *link) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer l.close()
	context.AfterFunc(ctx, l.close)
	go s.watch(ctx, l)
	reader := linkReader{session: s, link: l}
	err := relay(s.toProgram, l.in, nil, reader.filterLine)
	wasAnnounced := s.filter.info.IsLameDuck || reader.lastLineWasErr
	wasEndedHere := s.hasLeft.Load() || errors.Is(err, net.ErrClosed)
	switch {
	case errors.As(err, new(protocolError)):
		s.proxy.log.warn(nodeErrors, "closed a connection to node %s: %v", l.address, err)
	case !wasAnnounced && !wasEndedHere:
		s.proxy.lastLinkBreak.Store(new(time.Now()))
	}
}

// mayKeepSocket decides whether a program's connection outlasts its link. One that rests without reading would notice the end only by
// losing its next message. A client certificate is checked only at the beginning, so a kick must end such a connection.
func (s *session) mayKeepSocket() bool {
	hasLostNothing := !s.hasSubscribed.Load() && s.link.isConfirmed()
	isEnding := s.hasLeft.Load() || s.stopping.Err() != nil
	return hasLostNothing && !isEnding && !s.proxy.listener.checksClients()
}

// replaceLink logs in again after the end of a link, and reports whether the session goes on. The program's operations wait meanwhile.
func (s *session) replaceLink(ctx context.Context) bool {
	if !s.mayKeepSocket() { // a program in the middle of a message has the lock
		return false
	}
	s.toNode.mu.Lock()
	defer s.toNode.mu.Unlock()
	if !s.mayKeepSocket() {
		return false
	}
	node, err := s.proxy.logIn(ctx, s.options)
	if err != nil {
		return false
	}
	if node.facts.Account == sys.SuspendedAccount {
		node.close()
		return false
	}
	s.link = &link{nodeConn: node}
	s.toNode.conn = node
	s.filter.info.serverFacts = node.facts
	return true
}

// insertOn sends operations of the proxy on a link, unless that has been replaced.
func (s *session) insertOn(l *link, operations func() []byte) {
	s.toNode.insert(func() []byte {
		if s.link != l {
			return nil
		}
		return operations()
	})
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
