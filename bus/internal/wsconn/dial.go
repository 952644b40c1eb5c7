package wsconn

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/coder/websocket"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/apiconn"
	"unibus.internal/bus/internal/netroute"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/bus/wire/userfile"
)

const (
	// webSocketTimeout limits the search for a node that accepts a WebSocket.
	webSocketTimeout = netroute.DialTimeout + netroute.TLSTimeout
	// webSocketDialStagger is how long a WebSocket dial to one node may take before the next node is tried in parallel.
	webSocketDialStagger = 500 * time.Millisecond
)

// Dial opens a WebSocket that carries the NATS protocol. It tries the API addresses, each a host:port, starting
// at index first. A single address is tried several times, because a load balancer may choose another node each time.
func Dial(ctx context.Context, r *netroute.Routes, addresses []string, first int, config *tls.Config) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, r.StepTimeout(webSocketTimeout))
	defer cancel()

	dials := make([]func(context.Context) (net.Conn, error), max(len(addresses), apiconn.MinAttempts))
	for i := range dials {
		dials[i] = func(ctx context.Context) (net.Conn, error) {
			return dialWebSocket(ctx, r, addresses[(first+i)%len(addresses)], config)
		}
	}

	conn, _, errs := netroute.DialFirst(ctx, webSocketDialStagger, dials)
	if errs == nil {
		return conn, nil
	}

	// All dials have failed. Report a certificate problem if there is one, and otherwise all distinct causes.
	var causes []string
	for i, err := range errs {
		target := "wss://" + addresses[(first+i)%len(addresses)]
		if certErr := userfile.CertificateError(target, err); certErr != nil {
			return nil, certErr
		}
		causes = append(causes, fmt.Sprintf("%s: %v", target, err))
	}
	slices.Sort(causes)
	return nil, bus.E(bus.Unavailable, "%s", strings.Join(slices.Compact(causes), "; ")).
		WithHint("unibusctl env shows where the address comes from")
}

// dialWebSocket opens a WebSocket to the NATS endpoint at one API address, given as host:port.
func dialWebSocket(ctx context.Context, r *netroute.Routes, address string, config *tls.Config) (net.Conn, error) {
	config = config.Clone()
	config.NextProtos = []string{"http/1.1"} // HTTP/2 has no Upgrade
	tlsConn, err := r.DialTLS(ctx, address, config)
	if err != nil {
		return nil, err
	}

	// Make the WebSocket library use this connection for its handshake.
	transport := &http.Transport{
		DialTLSContext: func(context.Context, string, string) (net.Conn, error) { return recordWriter{tlsConn}, nil },
	}
	target := "wss://" + strings.TrimSuffix(address, ":443") + protocol.WebSocketPath
	ws, resp, err := websocket.Dial(ctx, target, &websocket.DialOptions{ //nolint:bodyclose // the library closes it
		HTTPClient: &http.Client{Transport: transport, CheckRedirect: apiconn.RefuseRedirect},
	})
	if err != nil {
		_ = tlsConn.NetConn().Close()
		return nil, explainFailedUpgrade(resp, err)
	}

	return webSocketConn{websocket.NetConn(context.WithoutCancel(ctx), ws, websocket.MessageBinary), ws, tlsConn}, nil
}

// explainFailedUpgrade returns a short description of why a WebSocket handshake failed with err. resp is the server's
// response, and may be nil.
func explainFailedUpgrade(resp *http.Response, err error) error {
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return errors.New("no answer in time")
	case resp == nil || resp.StatusCode < http.StatusMultipleChoices: // there is no error response to explain it
		return apiconn.UnwrapURLError(err)
	}

	// Use the message in the error response. The WebSocket library has kept the beginning of its body.
	body, _ := io.ReadAll(resp.Body)

	apiErr, _ := errors.AsType[*bus.Error](apiconn.ErrorOf(resp.StatusCode, resp.Header, body)) // always one, for an error status

	// Add the error's hint if it has one, except for a node that is just temporarily unavailable.
	if apiErr.Hint != "" && apiErr.Code != bus.Unavailable {
		return fmt.Errorf("%s (%s)", apiErr.Msg, apiErr.Hint)
	}
	return errors.New(apiErr.Msg)
}

// recordWriter is a TLS connection that applies netroute.WriteTimeout to each TLS record, and closes itself if a write fails.
// This detects a vanished server without limiting the time for a large message; see writeTimeoutConn.
type recordWriter struct{ *tls.Conn }

// Write writes b in pieces of at most one TLS record, each with its own deadline.
func (w recordWriter) Write(b []byte) (written int, err error) {
	const maxRecordSize = 16 << 10
	for record := range slices.Chunk(b, maxRecordSize) {
		_ = w.SetWriteDeadline(time.Now().Add(netroute.WriteTimeout)) // fails only if the connection is closed
		n, err := w.Conn.Write(record)
		written += n
		if err != nil {
			_ = w.NetConn().Close()
			return written, err
		}
	}
	return written, nil
}

// webSocketConn is a WebSocket that nats.go can use in place of a TCP connection.
type webSocketConn struct {
	net.Conn
	ws      *websocket.Conn
	tlsConn *tls.Conn
}

// Write writes b to the WebSocket. It wraps every failure in a *net.OpError, so that the caller treats it as a lost
// connection and waits for the next one.
func (c webSocketConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	if err != nil {
		return n, &net.OpError{Op: "write", Net: "websocket", Addr: c.RemoteAddr(), Err: err}
	}
	return n, nil
}

// Close closes the connection at once, without the WebSocket closing handshake. The handshake could block on an
// unresponsive node while nats.go holds its lock.
func (c webSocketConn) Close() error {
	err := c.tlsConn.NetConn().Close()
	_ = c.ws.CloseNow()
	_ = c.Conn.Close() // stops its timers
	return err
}

// SetWriteDeadline does nothing, because recordWriter sets its own deadline for each TLS record.
func (webSocketConn) SetWriteDeadline(time.Time) error { return nil }

func (c webSocketConn) LocalAddr() net.Addr  { return c.tlsConn.LocalAddr() }
func (c webSocketConn) RemoteAddr() net.Addr { return c.tlsConn.RemoteAddr() }
