package proxy

import (
	"bufio"
	"context"
	"crypto/tls"
	"net"
	"time"
)

// nodeWriteTimeout frees a connection whose node has stopped reading. Until then, the proxy can't notice that the
// client has left.
const nodeWriteTimeout = 2 * time.Minute

// nodeConn is a TLS connection to a node whose certificate has been verified.
type nodeConn struct {
	address  string
	socket   net.Conn
	tlsConn  *tls.Conn
	in       *source
	greeting serverInfo  // the INFO sent before TLS, which anyone on the network path may have forged
	facts    serverFacts // from the INFO sent after the login
}

// dialNode connects to a node, reads its initial INFO (the greeting), and does the TLS handshake. It uses TLS whatever
// that INFO says.
func dialNode(ctx context.Context, address string, cred credential) (*nodeConn, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}
	socket, err := dialAnyIP(ctx, host, port)
	if err != nil {
		return nil, err
	}

	n := &nodeConn{address: address, socket: socket}
	n.tlsConn = tls.Client(socket, &tls.Config{RootCAs: cred.roots, ServerName: host, MinVersion: tls.VersionTLS12})
	n.in = newSource(n.tlsConn)
	defer context.AfterFunc(ctx, n.close)()
	if err := n.startTLS(); err != nil {
		n.close()
		return nil, err
	}
	return n, nil
}

// startTLS reads the node's greeting, and then does the TLS handshake.
func (n *nodeConn) startTLS() (err error) {
	// Read the greeting with a separate buffer, so that any plaintext after it can't be mistaken for data sent over
	// TLS.
	n.greeting, err = readGreeting(bufio.NewReaderSize(n.socket, maxLineSize))
	if err != nil {
		return err
	}
	return n.tlsConn.Handshake()
}

// dialAnyIP connects to one of the IP addresses of host. It tries them in random order, because one name can stand for
// all nodes.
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
	return n.tlsConn.Write(data)
}

// close closes the socket directly, because closing the TLS connection could block.
func (n *nodeConn) close() { _ = n.socket.Close() }
