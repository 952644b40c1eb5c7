package proxy

import (
	"bufio"
	"context"
	"crypto/tls"
	"net"
	"time"
)

// nodeWriteTimeout frees a connection whose node reads nothing. The proxy cannot see meanwhile that the program has left.
const nodeWriteTimeout = 2 * time.Minute

// nodeConn is a connection to a node whose certificate is verified.
type nodeConn struct {
	address  string
	socket   net.Conn
	secure   *tls.Conn
	in       *source
	greeting serverInfo  // came before TLS, so anybody on the way may have written it
	facts    serverFacts // came after the login
}

// dialNode reads a node's greeting and begins TLS, whatever the greeting says.
func dialNode(ctx context.Context, address string, c credential) (*nodeConn, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	socket, err := dialAnyIP(ctx, host, port)
	if err != nil {
		return nil, err
	}
	n := &nodeConn{address: address, socket: socket}
	n.secure = tls.Client(socket, &tls.Config{RootCAs: c.roots, ServerName: host, MinVersion: tls.VersionTLS12})
	n.in = newSource(n.secure)
	defer context.AfterFunc(ctx, n.close)()
	// The greeting has a buffer of its own, so that nothing that follows it counts as sent within TLS.
	if n.greeting, err = readGreeting(bufio.NewReaderSize(socket, maxLineSize)); err == nil {
		err = n.secure.Handshake()
	}
	if err != nil {
		n.close()
		return nil, err
	}
	return n, nil
}

// dialAnyIP tries the addresses of a host in random order, because one name can stand for all nodes.
func dialAnyIP(ctx context.Context, host, port string) (socket net.Conn, err error) {
	ips, err := net.DefaultResolver.LookupHost(ctx, host)
	for _, ip := range shuffle(ips) {
		dialer := net.Dialer{Timeout: dialTimeout / time.Duration(len(ips))}
		if socket, err = dialer.DialContext(ctx, "tcp", net.JoinHostPort(ip, port)); err == nil {
			break
		}
	}
	return socket, err
}

func (n *nodeConn) Write(data []byte) (int, error) {
	_ = n.socket.SetWriteDeadline(time.Now().Add(nodeWriteTimeout)) // if that fails, so does the write
	return n.secure.Write(data)
}

// close never blocks, unlike that of TLS.
func (n *nodeConn) close() { _ = n.socket.Close() }
