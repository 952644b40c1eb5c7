package nodes

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/url"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
)

// Port is a TLS port of a node.
type Port struct {
	Address  string // host:port
	CertRole string // the certificate that belongs there: server, api or route; "": unknown
}

// TLSPorts returns the TLS ports of a node.
func (inv *Inventory) TLSPorts(n Node) []Port {
	return []Port{{n.NATSAddress(), "server"}, {n.APIAddress(), "api"}, {inv.RouteAddress(n), "route"}}
}

// TLSPorts returns the TLS ports named by r's NATS and API URLs.
func (r Reach) TLSPorts() []Port {
	var out []Port
	for _, u := range r.NATS {
		out = append(out, Port{HostPort(u), "server"})
	}
	for _, u := range r.API {
		out = append(out, Port{HostPort(u), "api"})
	}
	return out
}

// HostPort returns the host:port of a URL.
func HostPort(raw string) string {
	if u, err := url.Parse(raw); err == nil && u.Host != "" {
		return u.Host
	}
	return raw
}

// handshakeTimeout limits the total time for the TLS handshakes with all ports of one node.
const handshakeTimeout = 5 * time.Second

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
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", p.Address)
	if err != nil {
		return nil, fmt.Errorf("no connection: %w", err)
	}
	defer func() { _ = conn.Close() }()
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
func (inv *Inventory) ProbePorts(ctx context.Context, n Node) ([]*Handshake, error) {
	ctx, cancel := context.WithTimeout(ctx, handshakeTimeout)
	defer cancel()
	out, err := MapConcurrently(inv.TLSPorts(n), func(p Port) (*Handshake, error) {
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
