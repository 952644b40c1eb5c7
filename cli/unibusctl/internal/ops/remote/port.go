package remote

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
)

// Port is a TLS port of a node.
type Port struct {
	Address  string // host:port
	CertRole string // the certificate that belongs there: server, api or route; "": unknown

	// Timeout limits the connection, and then the handshake; 0 means 5 s. An ssh login has more time.
	Timeout time.Duration

	through *Host // whose ssh login reaches the port if this machine does not; may be nil
}

// RoutePort returns the route port of a node. Only the nodes need to reach it, so its Dial falls back on ssh.
func RoutePort(inv *inventory.Inventory, n inventory.Node, by Access) Port {
	p := Port{Address: inv.RouteAddress(n), CertRole: "route"}
	if n.SSH != "" && by.Local == "" {
		p.through = &Host{Node: n, transport: by, peers: inv.Nodes}
	}
	return p
}

// TLSPorts returns the TLS ports of a node.
func TLSPorts(inv *inventory.Inventory, n inventory.Node, by Access) []Port {
	return []Port{
		{Address: n.NATSAddress(), CertRole: "server"},
		{Address: n.APIAddress(), CertRole: "api"},
		RoutePort(inv, n, by),
	}
}

// EndpointPorts returns the TLS ports named by r's NATS and API URLs.
func EndpointPorts(r nodes.Reach) []Port {
	var out []Port
	for _, u := range r.NATS {
		out = append(out, Port{Address: nodes.HostPort(u), CertRole: "server"})
	}
	for _, u := range r.API {
		out = append(out, Port{Address: nodes.HostPort(u), CertRole: "api"})
	}
	return out
}

const (
	handshakeTimeout = 5 * time.Second
	// directTimeout is how long a direct connection may take before ssh is tried. A firewall usually says nothing.
	directTimeout = 500 * time.Millisecond
)

// Dial connects to the port. The error matches ErrNoTunnel if this machine can neither reach a route port nor log in to its node.
func (p Port) Dial(ctx context.Context) (net.Conn, error) {
	patient := net.Dialer{Timeout: cmp.Or(p.Timeout, handshakeTimeout)}
	if p.through == nil {
		return patient.DialContext(ctx, "tcp", p.Address)
	}
	hasty := net.Dialer{Timeout: directTimeout}
	if conn, err := hasty.DialContext(ctx, "tcp", p.Address); err == nil {
		return conn, nil
	}
	login, cancel := context.WithTimeout(ctx, loginTimeout)
	defer cancel()
	conn, err := p.through.dialTunnel(login, p.Address)
	if err == nil {
		return conn, nil
	}
	if errors.Is(err, ErrNoTunnel) { // an operator without ssh may just be far away
		if conn, err := patient.DialContext(ctx, "tcp", p.Address); err == nil {
			return conn, nil
		}
	}
	return nil, fmt.Errorf("%s cannot be reached, either directly or through %s: %w", p.Address, p.through.Login(ctx), err)
}

// Access returns how the node is reached.
func (h *Host) Access() Access { return h.transport }

// Handshake is the result of a TLS handshake with a port.
type Handshake struct {
	Port // an unknown CertRole becomes "server" if the port sends a NATS INFO line
	Cert *x509.Certificate
	// AcceptedCAs lists the subjects of the CAs whose client certificates the port
	// accepts. Only route ports ask for one.
	AcceptedCAs [][]byte
}

// Probe reads the certificate of a port in a full handshake, so the port has
// proven that it has the key. Probe sends no credentials and does not verify the
// certificate; the caller does.
func (p Port) Probe(ctx context.Context) (*Handshake, error) {
	host, _, err := net.SplitHostPort(p.Address)
	if err != nil {
		return nil, fmt.Errorf("is not host:port: %w", err)
	}
	conn, err := p.Dial(ctx)
	if err != nil {
		return nil, fmt.Errorf("no connection: %w", err)
	}
	defer func() { _ = conn.Close() }()
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(p.Timeout, handshakeTimeout))
	defer cancel()
	greeted := sys.NewTLSConn(conn)
	shown := &Handshake{Port: p}
	session := tls.Client(greeted, &tls.Config{
		ServerName: host,
		// The caller wants to see expired and foreign certificates too.
		InsecureSkipVerify: true,
		MinVersion:         tls.VersionTLS12,
		GetClientCertificate: func(asked *tls.CertificateRequestInfo) (*tls.Certificate, error) {
			shown.AcceptedCAs = asked.AcceptableCAs
			return &tls.Certificate{}, nil
		},
	})
	if err := session.HandshakeContext(ctx); err != nil {
		if _, plain := errors.AsType[tls.RecordHeaderError](err); plain {
			return nil, errors.New("does not speak TLS")
		}
		return nil, fmt.Errorf("no TLS handshake: %w", err)
	}
	shown.Cert = session.ConnectionState().PeerCertificates[0]
	if shown.CertRole == "" && greeted.ReceivedInfo() {
		shown.CertRole = "server"
	}
	return shown, nil
}

// ProbePorts reads the certificates of all TLS ports of a node at once. If one port
// does not answer, it returns an error.
func ProbePorts(ctx context.Context, inv *inventory.Inventory, n inventory.Node, by Access) ([]*Handshake, error) {
	out, err := nodes.MapConcurrently(TLSPorts(inv, n, by), func(p Port) (*Handshake, error) {
		shown, err := p.Probe(ctx)
		if err != nil {
			return nil, bus.E(bus.Unavailable, "%s does not show the certificate of its %s port %s: %w", n.Name, p.CertRole,
				p.Address, err).WithHint("unibusctl cluster status")
		}
		return shown, nil
	})
	if err != nil {
		return nil, bus.E(bus.Unavailable, "%w", err)
	}
	return out, nil
}
