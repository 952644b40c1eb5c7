// Package natsinfo reads what a nats-server sends before authentication, and checks its TLS handshake.
package natsinfo

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/url"
	"strings"
	"sync"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
)

// maxInfoSize is the longest accepted INFO line, in bytes: a port that isn't NATS may send anything.
const maxInfoSize = 64 << 10

// Info is the part of a server's INFO line that unibus uses. The server sends it in
// plaintext, before anybody has authenticated.
type Info struct {
	ID           string `json:"server_id"`
	Name         string `json:"server_name"`
	Version      string `json:"version"`
	AuthRequired bool   `json:"auth_required"`
	TLSRequired  bool   `json:"tls_required"`
	Nonce        string `json:"nonce"`
}

// ReadInfo connects to a server's client port, given as host:port, and reads its INFO line. It waits until ctx is
// canceled.
func ReadInfo(ctx context.Context, address string) (info Info, err error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return info, err
	}
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })() // closing the connection interrupts the read

	line, err := bufio.NewReaderSize(conn, maxInfoSize).ReadSlice('\n')
	switch {
	case ctx.Err() != nil:
		return info, ctx.Err()
	case err != nil:
		return info, err
	}

	data, ok := bytes.CutPrefix(line, []byte("INFO "))
	if !ok {
		return info, fmt.Errorf("the port sent %.40q, which is not the INFO line of a nats-server", line)
	}
	return info, json.Unmarshal(data, &info)
}

// CheckServers tries a TLS handshake with all servers in parallel, and returns nil if at least one succeeds. Otherwise
// the error lists the cause for each server.
func CheckServers(ctx context.Context, servers []string, tlsConfig *tls.Config) error {
	errs := make([]error, len(servers))
	var wg sync.WaitGroup
	for i, s := range servers {
		wg.Go(func() { errs[i] = CheckTLS(ctx, s, tlsConfig) })
	}
	wg.Wait()

	// Group the servers by cause. Each message contains its server's address, so replace that with a NUL placeholder
	// first, and with the list of addresses afterwards.
	var bestErr *bus.Error
	var causes []string
	serversByCause := map[string][]string{}
	for i, err := range errs {
		busErr := new(bus.Error)
		if !errors.As(err, &busErr) {
			return nil // this server is reachable
		}
		if bestErr == nil || bestErr.Code == bus.Unavailable { // a rejected certificate is a better hint than a timeout
			bestErr = busErr
		}
		cause := strings.ReplaceAll(busErr.Msg, servers[i], "\x00")
		if serversByCause[cause] == nil {
			causes = append(causes, cause)
		}
		serversByCause[cause] = append(serversByCause[cause], servers[i])
	}
	for i, c := range causes {
		causes[i] = strings.ReplaceAll(c, "\x00", strings.Join(serversByCause[c], ", "))
	}

	switch len(servers) {
	case 0:
		return bus.E(bus.Invalid, "no server address is given")
	case 1:
		return bestErr
	}
	return bus.E(bestErr.Code, "no server can be reached: %s", strings.Join(causes, "; ")).
		WithReason(bus.ReasonUnreachable).WithHint("%s", bus.ShellLiteral(bestErr.Hint))
}

// CheckTLS performs a TLS handshake with server, given as tls://host:port, and then disconnects. It returns a
// bus.Unavailable error if no nats-server responds before ctx is canceled, and bus.Unauthenticated if the certificate
// is rejected. The error names the address and the cause.
func CheckTLS(ctx context.Context, server string, tlsConfig *tls.Config) error {
	u, err := url.Parse(server)
	if err != nil || u.Hostname() == "" {
		return bus.E(bus.Invalid, "%.100q is not the address of a server: tls://host:port is expected", server)
	}
	address := net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), "4222"))
	target := "tls://" + address

	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err == nil {
		defer func() { _ = conn.Close() }()
		tlsConfig = tlsConfig.Clone()
		tlsConfig.ServerName = cmp.Or(tlsConfig.ServerName, u.Hostname())
		err = tls.Client(NewTLSConn(conn), tlsConfig).HandshakeContext(ctx)
	}
	if err == nil {
		return nil
	}

	if certErr := userfile.CertificateError(target, err); certErr != nil {
		return certErr
	}
	if ctx.Err() != nil {
		err = errors.New("no answer in time")
	}
	if opErr := new(net.OpError); errors.As(err, &opErr) {
		err = opErr.Err // strip the address, which the message below already contains
	}
	return bus.E(bus.Unavailable, "%s: %w", target, err).WithHint("unibusctl env shows where the address comes from")
}

// TLSConn wraps a client connection so that a TLS handshake works on any unibus port. It discards the plaintext INFO line that
// nats-server sends on its client port before TLS; the route and API ports send none. The caller need not know the kind of
// port, because TLSConn detects it from the first byte received. The client may send its first TLS message before the INFO
// line arrives.
type TLSConn struct {
	net.Conn
	reader  *bufio.Reader
	started bool
	gotInfo bool
}

// NewTLSConn returns a TLSConn that wraps conn. Nothing must have been read from conn yet.
func NewTLSConn(conn net.Conn) *TLSConn {
	return &TLSConn{Conn: conn, reader: bufio.NewReaderSize(conn, maxInfoSize)}
}

// ReceivedInfo reports whether the port sent an INFO line, and so is a client port. The
// answer is valid after the handshake.
func (c *TLSConn) ReceivedInfo() bool { return c.gotInfo }

// Read reads from the connection. On the first call, it skips the plaintext INFO line if there is one.
func (c *TLSConn) Read(p []byte) (int, error) {
	if !c.started {
		first, err := c.reader.Peek(1)
		if err != nil {
			return 0, err
		}
		c.gotInfo = first[0] == 'I'
		if c.gotInfo { // no TLS record begins with this byte
			if _, err := c.reader.ReadSlice('\n'); err != nil {
				return 0, err
			}
		}
		c.started = true
	}
	return c.reader.Read(p)
}
