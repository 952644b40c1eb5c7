package bridge

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"time"

	"github.com/coder/websocket"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/natswire"
)

const (
	// serverTimeout limits the time to connect to nats-server. It is shorter than the 2 s that clients wait.
	serverTimeout = 1500 * time.Millisecond
	// closeTimeout limits the time for the last bytes and the closing handshake.
	closeTimeout = time.Second
)

// session is one WebSocket and its connection to nats-server. One goroutine performs the login and then relays from the
// server to the client. A second goroutine relays from the client to the server.
type session struct {
	bridge *Bridge
	peer   Peer
	began  time.Time
	ctx    context.Context // closes both connections when it ends
	cancel context.CancelCauseFunc

	isLoggedIn bool // written with Bridge.mu held

	client     *limitedConn
	server     *tls.Conn
	fromClient *bufio.Reader
	toServer   *bufio.Writer

	fromServer   *bufio.Reader
	toClient     *bufio.Writer
	info         serverInfo // the server's latest INFO
	inMessage    bool       // only part of a message has been written to toClient
	sentLameDuck bool       // the client has been told that the node is draining
}

func newSession(ctx context.Context, b *Bridge, peer Peer) *session {
	s := &session{bridge: b, peer: peer, began: time.Now()}
	s.ctx, s.cancel = context.WithCancelCause(ctx)
	return s
}

// dialServer connects to nats-server as any client does: it reads the INFO line, and then starts TLS. The connection is
// closed when the session ends.
func (s *session) dialServer() error {
	// Cancel the session unless this function returns in time.
	defer time.AfterFunc(serverTimeout, func() { s.cancel(rejection(refusedServer)) }).Stop()

	roots, err := s.bridge.cfg.Roots()
	if err != nil {
		return err
	}
	conn, err := new(net.Dialer).DialContext(s.ctx, "tcp", s.bridge.cfg.Server)
	if err != nil {
		return err
	}
	context.AfterFunc(s.ctx, func() { closeTCP(conn) })

	s.fromServer = bufio.NewReaderSize(conn, bufferSize)
	line, err := s.fromServer.ReadSlice('\n')
	if err != nil {
		return err
	}
	if s.info, err = parseInfo(line); err != nil {
		return err
	}

	host, _, _ := net.SplitHostPort(s.bridge.cfg.Server)
	s.server = tls.Client(conn, &tls.Config{RootCAs: roots, ServerName: host, MinVersion: tls.VersionTLS12})
	return s.server.HandshakeContext(s.ctx)
}

// run performs the client's login, and then relays between the WebSocket and nats-server until one side closes.
func (s *session) run(ws *websocket.Conn) {
	ws.SetReadLimit(-1) // messages are streamed, and the server limits payloads

	// Buffer both directions. Before each read from one side, which may block, flush what is buffered for the other
	// side.
	stream := &messageStream{ctx: context.WithoutCancel(s.ctx), ws: ws}
	s.toClient = bufio.NewWriterSize(stream, bufferSize)
	s.toServer = bufio.NewWriterSize(&limitedConn{Conn: s.server}, bufferSize)
	s.fromClient = bufio.NewReaderSize(flushingReader{stream, s.toServer.Flush}, bufferSize)
	s.fromServer.Reset(flushingReader{s.server, s.flushToClient})

	timer := time.AfterFunc(s.bridge.loginTimeout, func() { s.cancel(rejection(refusedTimeout)) })
	key, err := s.login()
	timer.Stop()
	if err != nil {
		s.recordRejection(err)

		// Tell a client with a rejected credential what nats-server itself would.
		if reason := s.rejectionReason(err); reason == refusedLogin || reason == refusedNoUser {
			_, _ = s.toClient.WriteString("-ERR 'Authorization Violation'\r\n")
		}
		s.close(ws)
		return
	}

	s.bridge.cfg.Log.Info("WebSocket login", "caller", key.NKey(), "from", s.peer.Address.String())
	s.client.loggedIn = true // lifts the limit on bytes read before the login
	s.bridge.markLoggedIn(s)

	clientDone := make(chan struct{})
	go func() {
		defer close(clientDone)
		s.recordRejection(s.relayClient())
		// The client has finished, so half-close the server connection. The server reads the remaining data and then
		// closes its side, which ends relayServer. The timer ends the session if it doesn't.
		time.AfterFunc(closeTimeout, func() { s.cancel(nil) })
		_ = s.toServer.Flush()
		_ = s.server.CloseWrite()
	}()

	_ = s.relayServer() // it always ends with an error
	s.close(ws)
	<-clientDone
}

// close sends the client any buffered data, such as the server's last error, and closes both connections. It gives up
// after closeTimeout.
func (s *session) close(ws *websocket.Conn) {
	defer time.AfterFunc(closeTimeout, func() { s.cancel(nil) }).Stop()
	closeTCP(s.server)
	_ = s.toClient.Flush()
	if s.isLoggedIn { // a client that hasn't logged in gets no closing handshake
		_ = ws.Close(websocket.StatusNormalClosure, "")
	}
	s.cancel(nil)
	_ = ws.CloseNow()
}

// rejectionReason returns why the bridge closed the session, or "" if it didn't. It takes the reason from the session's
// context, or else from err.
func (s *session) rejectionReason(err error) string {
	var reason rejection
	if !errors.As(context.Cause(s.ctx), &reason) {
		errors.As(err, &reason)
	}
	return string(reason)
}

// recordRejection counts and logs why the bridge closed the session, if it did. It logs at the debug level, because
// anybody can cause a rejection.
func (s *session) recordRejection(err error) {
	if reason := s.rejectionReason(err); reason != "" {
		s.bridge.refused.WithLabelValues(reason).Inc()
		s.bridge.cfg.Log.Debug("WebSocket refused", "reason", reason, "from", s.peer.Address.String())
	}
}

// login relays the NATS handshake (INFO, CONNECT, PING and PONG) between the client and the server, and returns the key
// of the user who logged in. The server responds to the PING only after it has accepted the credential. Services and
// operators are rejected even if the server accepts them.
func (s *session) login() (key bus.UserKey, err error) {
	writeJSONLine(s.toClient, "INFO", s.info)
	if err := s.toClient.Flush(); err != nil {
		return key, err
	}

	line, err := readLine(s.fromClient)
	if err != nil {
		return key, err
	}
	options, claimed, err := parseConnect(line, s.peer.Address)
	if err != nil {
		return key, err
	}
	writeJSONLine(s.toServer, "CONNECT", options)
	if options.Verbose { // such a client may wait for +OK before it sends PING
		if err := s.awaitServer("+OK"); err != nil {
			return key, err
		}
		_, _ = s.toClient.WriteString("+OK\r\n")
		_ = s.toClient.Flush()
	}

	if line, err = readLine(s.fromClient); err != nil {
		return key, err
	}
	if !natswire.HasVerb(line, "PING") {
		return key, rejection(refusedProtocol)
	}
	_, _ = s.toServer.WriteString("PING\r\n")
	if err := s.awaitServer("PONG"); err != nil {
		return key, err
	}
	// Check who the client is only after the server has accepted its credential, so that the response reveals nothing
	// to strangers.
	key, isUser := s.peer.Admit(claimed)
	if !isUser {
		return key, rejection(refusedNoUser)
	}
	_, err = s.toClient.WriteString("PONG\r\n")
	return key, err
}

// awaitServer reads and discards lines from nats-server during the login, until one begins with verb. It answers PINGs,
// and returns an error if the server sends -ERR.
func (s *session) awaitServer(verb string) error {
	if err := s.toServer.Flush(); err != nil {
		return err
	}
	for {
		line, err := readLine(s.fromServer)
		switch {
		case err != nil:
			return err
		case natswire.HasVerb(line, verb):
			return nil
		case string(line) == "-ERR 'Authorization Violation'\r\n":
			return rejection(refusedLogin)
		case natswire.HasVerb(line, "-ERR"):
			_, _ = s.toClient.Write(line)
			return rejection(refusedServer)
		case natswire.HasVerb(line, "PING"):
			_, _ = s.toServer.WriteString("PONG\r\n")
			_ = s.toServer.Flush()
		}
	}
}

// relayClient forwards NATS protocol operations from a logged-in client to the server, until a connection fails or the
// client sends an operation that isn't allowed.
func (s *session) relayClient() error {
	for {
		line, err := readLine(s.fromClient)
		if err != nil {
			return err
		}
		payloadLen, err := checkClientLine(line)
		if err != nil {
			return err
		}

		if _, err := s.toServer.Write(line); err != nil {
			return err
		}
		if err := natswire.CopyPayload(s.toServer, s.fromClient, payloadLen); err != nil {
			return err
		}
	}
}

// relayServer forwards NATS protocol operations from the server to the client. It tracks where each operation ends, so
// that it rewrites only real INFO lines and never a payload that looks like one.
func (s *session) relayServer() error {
	for {
		s.sendLameDuckIfDraining()
		line, err := readLine(s.fromServer)
		if err != nil {
			return err
		}

		if natswire.HasVerb(line, "INFO") {
			if s.info, err = parseInfo(line); err != nil {
				return err
			}
			writeJSONLine(s.toClient, "INFO", s.info)
			continue
		}

		payloadLen := 0
		if natswire.HasVerb(line, "MSG") || natswire.HasVerb(line, "HMSG") {
			if payloadLen, err = payloadSize(line); err != nil {
				return err
			}
		}

		if _, err := s.toClient.Write(line); err != nil {
			return err
		}
		s.inMessage = true // no lame duck INFO may be inserted until the payload is complete
		if err := natswire.CopyPayload(s.toClient, s.fromServer, payloadLen); err != nil {
			return err
		}
		s.inMessage = false
	}
}

func (s *session) flushToClient() error {
	s.sendLameDuckIfDraining()
	return s.toClient.Flush()
}

// sendLameDuckIfDraining sends the client an INFO with the lame duck flag if the bridge is draining. It does so only once, and
// never in the middle of a message.
func (s *session) sendLameDuckIfDraining() {
	if s.isLoggedIn && !s.inMessage && !s.sentLameDuck && s.bridge.draining.Load() {
		s.sentLameDuck = true
		s.info["ldm"] = true
		writeJSONLine(s.toClient, "INFO", s.info)
	}
}

// interruptServerRead wakes the goroutine that is waiting for the server, so that it calls sendLameDuckIfDraining.
func (s *session) interruptServerRead() { _ = s.server.SetReadDeadline(time.Now()) }
