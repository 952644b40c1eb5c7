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
	"unibus.internal/bus/wire/natsinfo"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
)

// Port is a TLS port of a node.
type Port struct {
	Address  string // host:port
	CertRole string // the certificate that belongs there: server, api or route; "": unknown

	// Timeout limits the connection, and then the handshake; 0 means 5 s. An ssh login has more time.
	Timeout time.Duration

	tunnelHost *Host // if not nil, Dial tunnels through this host's ssh login when a direct connection fails
}

// RoutePort returns a node's route port. Only the other nodes have to be able to reach that port, so its Dial falls
// back to an ssh tunnel.
func RoutePort(inv *inventory.Inventory, n inventory.Node, access Access) Port {
	p := Port{Address: inv.RouteAddress(n), CertRole: "route"}
	if n.SSH != "" && access.Local == "" {
		p.tunnelHost = &Host{Node: n, transport: access, peers: inv.Nodes}
	}
	return p
}

// TLSPorts returns the TLS ports of a node.
func TLSPorts(inv *inventory.Inventory, n inventory.Node, access Access) []Port {
	return []Port{
		{Address: n.NATSAddress(), CertRole: "server"},
		{Address: n.APIAddress(), CertRole: "api"},
		RoutePort(inv, n, access),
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
	// directTimeout is how long a direct connection may take before ssh is tried. It is short because a firewall
	// usually drops packets silently.
	directTimeout = 500 * time.Millisecond
)

// Dial connects to the port. For a route port, it tunnels through ssh if a direct connection fails. The error matches
// ErrNoTunnel if ssh itself failed too.
func (p Port) Dial(ctx context.Context) (net.Conn, error) {
	dialer := net.Dialer{Timeout: cmp.Or(p.Timeout, handshakeTimeout)}
	if p.tunnelHost == nil {
		return dialer.DialContext(ctx, "tcp", p.Address)
	}

	quickDialer := net.Dialer{Timeout: directTimeout}
	if conn, err := quickDialer.DialContext(ctx, "tcp", p.Address); err == nil {
		return conn, nil
	}

	loginCtx, cancel := context.WithTimeout(ctx, loginTimeout)
	defer cancel()
	conn, err := p.tunnelHost.dialTunnel(loginCtx, p.Address)
	if err == nil {
		return conn, nil
	}

	// If ssh itself failed, try directly again with the full timeout. The operator may have no ssh access and just be
	// far away.
	if errors.Is(err, ErrNoTunnel) {
		if conn, err := dialer.DialContext(ctx, "tcp", p.Address); err == nil {
			return conn, nil
		}
	}
	return nil, fmt.Errorf("%s cannot be reached, either directly or through %s: %w", p.Address, p.tunnelHost.Login(ctx), err)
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

// Probe performs a full TLS handshake with the port, which proves that the server has the private key, and returns the
// certificate. It sends no credentials, and leaves it to the caller to verify the certificate.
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
	natsConn := natsinfo.NewTLSConn(conn) // skips the plaintext INFO line that a NATS server may send first
	result := &Handshake{Port: p}
	session := tls.Client(natsConn, &tls.Config{
		ServerName: host,
		// The caller wants to see expired and foreign certificates too.
		InsecureSkipVerify: true,
		MinVersion:         tls.VersionTLS12,
		GetClientCertificate: func(request *tls.CertificateRequestInfo) (*tls.Certificate, error) {
			result.AcceptedCAs = request.AcceptableCAs
			return &tls.Certificate{}, nil // send no client certificate
		},
	})

	if err := session.HandshakeContext(ctx); err != nil {
		if _, isPlaintext := errors.AsType[tls.RecordHeaderError](err); isPlaintext {
			return nil, errors.New("does not speak TLS")
		}
		return nil, fmt.Errorf("no TLS handshake: %w", err)
	}

	result.Cert = session.ConnectionState().PeerCertificates[0]
	if result.CertRole == "" && natsConn.ReceivedInfo() { // only a NATS client port greets with INFO
		result.CertRole = "server"
	}
	return result, nil
}

// ProbePorts reads the certificates of all of a node's TLS ports concurrently. It returns an error if any port fails.
func ProbePorts(ctx context.Context, inv *inventory.Inventory, n inventory.Node, access Access) ([]*Handshake, error) {
	handshakes, err := nodes.MapConcurrently(TLSPorts(inv, n, access), func(p Port) (*Handshake, error) {
		handshake, err := p.Probe(ctx)
		if err != nil {
			return nil, bus.E(bus.Unavailable, "%s does not show the certificate of its %s port %s: %w", n.Name, p.CertRole,
				p.Address, err).WithHint("unibusctl cluster status")
		}
		return handshake, nil
	})
	if err != nil {
		return nil, bus.E(bus.Unavailable, "%w", err)
	}
	return handshakes, nil
}
