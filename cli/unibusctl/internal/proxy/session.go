package proxy

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"unibus.internal/internal/natsd/sys"
)

const (
	// closeTimeout is how long a node has to read the remaining data after the client has left.
	closeTimeout = 10 * time.Second
	// quietInterval is the silence after which a stopping proxy assumes that it has everything that a client has sent.
	quietInterval = 250 * time.Millisecond
	// maxStopWait is the total time for which a stopping proxy waits for more data. Its successor should be listening
	// when client libraries try again, after 2 s.
	maxStopWait = time.Second
)

// session is one client's connection to the proxy, and the corresponding link to a node.
type session struct {
	proxy    *Proxy
	socket   net.Conn
	stopping context.Context // canceled when the proxy begins to stop

	clientConn      net.Conn // socket, or TLS on top of it
	in              *source
	options         clientOptions
	firstLine       []byte
	waitedSinceStop time.Duration

	toNode, toClient *sink
	link             *link // changes under the lock of toNode
	filter           nodeFilter
	replicaRaiser    *replicaRaiser    // nil unless the proxy raises replicas
	subscriptions    subscriptionTable // tracked only if the proxy rejects messages
	delayedBytes     atomic.Int64
	hasSubscribed    atomic.Bool // the client has ever subscribed
	hasClientLeft    atomic.Bool
}

// readClient reads from the client. Once the proxy is stopping, it still reads what the client has in flight, but fails
// after quietInterval without data, or once such reads have taken maxStopWait in total.
func (s *session) readClient(data []byte) (int, error) {
	if s.stopping.Err() == nil {
		return s.clientConn.Read(data)
	}

	if s.waitedSinceStop >= maxStopWait {
		return 0, os.ErrDeadlineExceeded
	}
	began := time.Now()
	s.setQuietDeadline()
	n, err := s.clientConn.Read(data)
	s.waitedSinceStop += time.Since(began)
	return n, err
}

func (s *session) setQuietDeadline() { _ = s.socket.SetReadDeadline(time.Now().Add(quietInterval)) }

// announceStop closes the direction to the client, so that its library buffers further messages for the next
// connection.
func (s *session) announceStop() {
	if socket, ok := s.socket.(*net.TCPConn); ok {
		_ = socket.CloseWrite()
	}
	s.setQuietDeadline()
}

// run proxies one client's connection: it relays traffic between the client and node, in both directions. The client is
// disconnected and run returns when the first of these happens:
//   - The link to the node ends, and can't be replaced. This is also how a session ends normally, after the client has
//     left.
//   - closeTimeout has passed since relaying from the client ended.
//   - ctx is canceled.
func (s *session) run(ctx context.Context, node *nodeConn) {
	ctx, abort := context.WithCancel(ctx)
	defer abort()
	context.AfterFunc(ctx, s.closeClient)

	s.link = &link{nodeConn: node}
	s.toNode = &sink{conn: node, buffers: s.proxy.buffers}

	// Ignore failed writes to the client. It may have left, but everything that it sent must still reach the node.
	s.toClient = &sink{conn: ignoringErrors{s.clientConn}, buffers: s.proxy.buffers}
	s.filter = nodeFilter{
		info:      s.buildInfo(node.facts),
		wantsInfo: s.options.Protocol > 0,
		onError:   s.reportNodeError,
	}
	if s.proxy.options.RaisesReplicas {
		s.replicaRaiser = newReplicaRaiser(s.proxy.log) // rewrites JetStream requests to ask for three replicas
	}

	// Relay from the node to the client. If the link to the node breaks, replace it where that is safe.
	go func() {
		defer abort()
		s.relayLink(ctx, s.link)
		for s.replaceLink(ctx) {
			s.toClient.inject(s.filter.infoLineIfDue) // tell the client about the new node
			s.relayLink(ctx, s.link)
		}
	}()

	// Relay from the client to the node, starting with the line that was read when the client connected.
	err := relay(s.toNode, s.in, s.firstLine, s.filterFromClient)
	if errors.As(err, new(protocolError)) {
		s.reportClientError(err)
	}
	// Relaying from the client is over. Close only the sending direction, so that the node reads the remaining data and
	// then closes its side. Closing the whole connection could reset it, and lose that data.
	defer time.AfterFunc(closeTimeout, abort).Stop()
	s.toNode.mu.Lock()                               // keeps replaceLink from switching s.link meanwhile
	s.hasClientLeft.Store(!errors.Is(err, errWrite)) // a failed write is the node's fault; any other end is the client's
	_ = s.link.tlsConn.CloseWrite()
	s.toNode.mu.Unlock()

	// Wait for the goroutine above to see the node close, or for the timer.
	<-ctx.Done()
}

// relayLink forwards what the node sends on l to the client, until the connection ends, and then closes l.
func (s *session) relayLink(ctx context.Context, l *link) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer l.close()
	context.AfterFunc(ctx, l.close)
	go s.watch(ctx, l)

	reader := linkReader{session: s, link: l}
	err := relay(s.toClient, l.in, nil, reader.filterLine)

	// If the node dropped the connection without warning, it may have crashed. Record that for all sessions.
	wasAnnounced := s.filter.info.IsLameDuck || reader.lastLineWasErr
	wasClosedLocally := s.hasClientLeft.Load() || errors.Is(err, net.ErrClosed)
	switch {
	case errors.As(err, new(protocolError)):
		s.proxy.log.warn(nodeErrors, "closed a connection to node %s: %v", l.address, err)
	case !wasAnnounced && !wasClosedLocally:
		s.proxy.lastLinkBreak.Store(new(time.Now()))
	}
}

// mayKeepSocket reports whether the client can stay connected while its link to a node is replaced. That helps an idle
// publisher, which doesn't read, and so would notice a disconnect only by losing its next message.
func (s *session) mayKeepSocket() bool {
	cannotHaveLostMessages := !s.hasSubscribed.Load() && s.link.isConfirmed()
	isEnding := s.hasClientLeft.Load() || s.stopping.Err() != nil

	// A client certificate is checked only when the client connects, so a kick must end such a connection.
	return cannotHaveLostMessages && !isEnding && !s.proxy.listener.checksClients()
}

// replaceLink logs in again after the link to a node has ended, and reports whether the session can continue. The
// client's operations wait meanwhile.
func (s *session) replaceLink(ctx context.Context) bool {
	// mayKeepSocket says whether the client may stay connected during the switch. Check that before locking too,
	// because the lock is held for as long as the client is in the middle of a message.
	if !s.mayKeepSocket() {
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
	if node.facts.Account == sys.SuspendedAccount { // the user has been suspended in the meantime
		node.close()
		return false
	}

	s.link = &link{nodeConn: node}
	s.toNode.conn = node
	s.filter.info.serverFacts = node.facts
	return true
}

// sendOnLink sends the proxy's own operations to the node on l, unless that link has been replaced.
func (s *session) sendOnLink(l *link, operations func() []byte) {
	s.toNode.inject(func() []byte {
		if s.link != l {
			return nil
		}
		return operations()
	})
}

// ignoringErrors writes to a client that may have left. The session continues until everything that the client sent has
// been read.
type ignoringErrors struct{ io.Writer }

func (i ignoringErrors) Write(data []byte) (int, error) {
	_, _ = i.Writer.Write(data)
	return len(data), nil
}

func (s *session) reportClientError(err error) {
	s.proxy.log.warn(programErrors, "closed a connection from %s: %v", addressOf(s.socket.RemoteAddr()).Addr(), err)
}

// reportNodeError logs an error that a node has sent to the client. Each client has a random inbox, so a denied one is
// logged by its cause instead of its subject.
func (s *session) reportNodeError(e serverError) {
	if strings.HasPrefix(string(e), `Permissions Violation for Subscription to "_INBOX.`) {
		s.proxy.log.warn(nodeErrors, "an application gets no replies, because the proxy's user may not subscribe to its inbox. Set the "+
			"application's inbox prefix to the one that `unibusctl user show USER` lists, or see unibusctl help proxy")
		return
	}
	s.proxy.log.warn(nodeErrors, "node %s reports: %.300s", s.link.address, e)
}

func (s *session) closeClient() { _ = s.socket.Close() }
