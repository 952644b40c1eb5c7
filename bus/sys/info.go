package sys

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
)

// maxInfoSize is the longest accepted INFO line, in bytes: another program's port may
// send anything.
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

// ReadInfo connects to the client port of a server, host:port, and reads its INFO
// line. It waits until ctx ends.
func ReadInfo(ctx context.Context, address string) (info Info, err error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return info, err
	}
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })()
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

// CheckServers returns nil if CheckTLS succeeds for at least one server. Otherwise
// the error holds the cause for each server.
func CheckServers(ctx context.Context, servers []string, trust *tls.Config) error {
	errs := make([]error, len(servers))
	var wait sync.WaitGroup
	for i, s := range servers {
		wait.Go(func() { errs[i] = CheckTLS(ctx, s, trust) })
	}
	wait.Wait()
	var why *bus.Error
	var causes []string
	where := map[string][]string{} // servers by cause
	for i, err := range errs {
		e := new(bus.Error)
		if !errors.As(err, &e) {
			return nil
		}
		if why == nil || why.Code == bus.Unavailable { // a refused certificate is a better hint than a timeout
			why = e
		}
		cause := strings.ReplaceAll(e.Msg, servers[i], "\x00")
		if where[cause] == nil {
			causes = append(causes, cause)
		}
		where[cause] = append(where[cause], servers[i])
	}
	for i, c := range causes {
		causes[i] = strings.ReplaceAll(c, "\x00", strings.Join(where[c], ", "))
	}
	switch len(servers) {
	case 0:
		return bus.E(bus.Invalid, "no server address is given")
	case 1:
		return why
	}
	return bus.E(why.Code, "no server can be reached: %s", strings.Join(causes, "; ")).
		WithReason(bus.ReasonUnreachable).WithHint("%s", bus.ShellLiteral(why.Hint))
}

// CheckTLS performs a TLS handshake with server, given as tls://host:port, and then disconnects. It returns a bus.Unavailable
// error if no nats-server responds before ctx is done, and bus.Unauthenticated if the certificate is rejected. The error names
// the address and the cause.
func CheckTLS(ctx context.Context, server string, trust *tls.Config) error {
	u, err := url.Parse(server)
	if err != nil || u.Hostname() == "" {
		return bus.E(bus.Invalid, "%.100q is not the address of a server: tls://host:port is expected", server)
	}
	address := net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), "4222"))
	where := "tls://" + address
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err == nil {
		defer func() { _ = conn.Close() }()
		trust = trust.Clone()
		trust.ServerName = cmp.Or(trust.ServerName, u.Hostname())
		err = tls.Client(NewTLSConn(conn), trust).HandshakeContext(ctx)
	}
	if err == nil {
		return nil
	}
	if why := bus.CertificateError(where, err); why != nil {
		return why
	}
	if ctx.Err() != nil {
		err = errors.New("no answer in time")
	}
	if op := new(net.OpError); errors.As(err, &op) {
		err = op.Err
	}
	return bus.E(bus.Unavailable, "%s: %w", where, err).WithHint("unibusctl env shows where the address comes from")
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
