package bridge

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"os"
	"time"

	"github.com/coder/websocket"
)

const (
	// maxLoginBytes limits what a client may send before it has logged in, frame headers and pings included.
	maxLoginBytes = 16 << 10
	// writeTimeout limits one write to the client or to nats-server. It is longer than the server's write_deadline, so
	// that the server is the one to detect slow consumers.
	writeTimeout = 15 * time.Second
)

// closeTCP closes a connection without the TLS close message, which could block.
func closeTCP(c net.Conn) {
	if secured, ok := c.(*tls.Conn); ok {
		c = secured.NetConn()
	}
	_ = c.Close()
}

// limitedConn limits the duration of each write, and the number of bytes that are read before the login.
type limitedConn struct {
	net.Conn
	loggedIn  bool // set before a second goroutine uses the connection
	bytesRead int
}

// Read reads from the connection. Before the login, it fails once the client has sent more than maxLoginBytes.
func (c *limitedConn) Read(p []byte) (int, error) {
	if c.loggedIn {
		return c.Conn.Read(p)
	}
	if c.bytesRead > maxLoginBytes {
		return 0, rejection(refusedSize)
	}
	n, err := c.Conn.Read(p)
	c.bytesRead += n
	return n, err
}

func (c *limitedConn) Write(p []byte) (int, error) {
	_ = c.SetWriteDeadline(time.Now().Add(writeTimeout)) // fails only if the connection is closed
	return c.Conn.Write(p)
}

func (c *limitedConn) Close() error {
	closeTCP(c.Conn)
	return nil
}

// hijacker wraps an http.ResponseWriter so that Hijack returns a limitedConn to the WebSocket library. The connection
// is closed when the session ends.
type hijacker struct {
	http.ResponseWriter
	session *session
}

// Hijack takes over the HTTP connection, and stores it in the session as a limitedConn.
func (h hijacker) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	conn, buffered, err := http.NewResponseController(h.ResponseWriter).Hijack()
	if err != nil {
		return nil, nil, err
	}

	h.session.client = &limitedConn{Conn: conn}
	context.AfterFunc(h.session.ctx, func() { closeTCP(conn) })

	const maxFrameHeader = 14 // of a WebSocket frame; the buffer has room for it, so that a frame needs only one write
	return h.session.client, bufio.NewReadWriter(buffered.Reader, bufio.NewWriterSize(h.session.client, bufferSize+maxFrameHeader)), nil
}

// messageStream adapts a WebSocket to a byte stream. It ignores message boundaries and types, because NATS clients
// split protocol operations across messages arbitrarily, and some send text messages.
type messageStream struct {
	// ctx is never canceled; with a cancelable context the WebSocket library would register a callback for every call.
	// Closing the connection ends pending calls instead.
	ctx     context.Context
	ws      *websocket.Conn
	message io.Reader // nil between messages
}

// Read reads from the current WebSocket message, and moves on to the next message when that one ends.
func (m *messageStream) Read(p []byte) (n int, err error) {
	for n == 0 && err == nil {
		if m.message == nil {
			if _, m.message, err = m.ws.Reader(m.ctx); err != nil {
				return 0, err
			}
		}
		if n, err = m.message.Read(p); err == io.EOF { //nolint:errorlint // a wrapped EOF is a broken connection
			m.message = nil
			err = nil
		}
	}
	return n, err
}

func (m *messageStream) Write(p []byte) (int, error) {
	if err := m.ws.Write(m.ctx, websocket.MessageBinary, p); err != nil {
		return 0, err
	}
	return len(p), nil
}

// flushingReader is a reader that calls flush before each read, so that no output stays buffered while it blocks.
type flushingReader struct {
	source io.Reader
	flush  func() error
}

// Read flushes and then reads. An expired read deadline is not an error, but a signal from another goroutine to flush
// again. Read then clears the deadline and continues.
func (f flushingReader) Read(p []byte) (int, error) {
	for {
		if err := f.flush(); err != nil {
			return 0, err
		}

		n, err := f.source.Read(p)
		conn, isConn := f.source.(net.Conn)
		if !isConn || !errors.Is(err, os.ErrDeadlineExceeded) {
			return n, err
		}
		if err := conn.SetReadDeadline(time.Time{}); n > 0 || err != nil {
			return n, err
		}
	}
}
