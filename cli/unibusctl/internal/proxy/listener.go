package proxy

import (
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"unibus.internal/bus/wire/protocol"
	"unibus.internal/bus/wire/userfile"
)

// DefaultAddress is where NATS libraries look for a server.
const DefaultAddress = localhostIPv4 + ":4222"

const localhostIPv4 = "127.0.0.1"

// Listener says who may use the proxy. Its files are read again for each connection.
type Listener struct {
	Addresses   []netip.AddrPort
	AllowRemote bool // accept other hosts without a client certificate

	CertFile, KeyFile string   // if set, clients must use TLS
	ClientCA          string   // if set, clients need a certificate from this CA
	ClientNames       []string // with one of these names
}

// ParseAddress parses an address to listen on. An empty host means all interfaces. It doesn't resolve host names other
// than localhost, because they could lead off the loopback interface.
func ParseAddress(text string) (netip.AddrPort, error) {
	host, port, _ := net.SplitHostPort(text) // on error, the empty port is rejected below
	switch host {
	case "":
		host = "::"
	case "localhost":
		host = localhostIPv4
	}

	address, err := netip.ParseAddrPort(net.JoinHostPort(host, port))
	if err != nil {
		return address, fmt.Errorf("%q is not an IP address with a port, such as %s", text, DefaultAddress)
	}
	return netip.AddrPortFrom(address.Addr().Unmap(), address.Port()), nil
}

// Validate rejects inconsistent settings, and those that would let in more clients than the operator has asked for.
func (l Listener) Validate() error {
	switch {
	case (l.CertFile == "") != (l.KeyFile == ""):
		return errors.New("--tls-cert and --tls-key must be used together")
	case l.checksClients() != (len(l.ClientNames) > 0):
		return errors.New("--client-ca and --client-name must be used together")
	case l.checksClients() && !l.hasTLS():
		return errors.New("client certificates need TLS: add --tls-cert and --tls-key")
	case l.ClientCA == protocol.SystemCA:
		return errors.New("--client-ca must be the certificate file of your own CA")
	case slices.Contains(l.ClientNames, ""):
		return errors.New("--client-name is empty")
	// remoteAddress is valid only if the proxy listens on an address that other hosts can reach.
	case l.remoteAddress().IsValid() && !l.checksClients() && !l.AllowRemote:
		return fmt.Errorf("other hosts could connect to %s with no login: "+
			"require client certificates with --client-ca and --client-name, or accept the risk with --allow-remote", l.remoteAddress())
	}
	return nil
}

func (l Listener) hasTLS() bool { return l.CertFile != "" }

func (l Listener) checksClients() bool { return l.ClientCA != "" }

// describeClients says, for a warning, who can connect and so act as the proxy's user.
func (l Listener) describeClients() string {
	switch {
	case l.checksClients():
		return "whoever has a certificate for " + strings.Join(l.ClientNames, " or ")
	case !l.remoteAddress().IsValid(): // the proxy listens only on loopback addresses
		return "every process on this machine"
	}
	return "anyone who can reach this port over the network"
}

// remoteAddress returns the first listen address that other hosts can reach, or an invalid address if there is none.
func (l Listener) remoteAddress() netip.AddrPort {
	for _, address := range l.Addresses {
		if !address.Addr().IsLoopback() {
			return address
		}
	}
	return netip.AddrPort{}
}

// loadTLS reads the listener's certificate files, and returns its TLS configuration. It returns nil if the listener has
// no TLS.
func (l Listener) loadTLS() (*tls.Config, error) {
	if !l.hasTLS() {
		return nil, nil
	}

	certificate, err := userfile.ReadText(l.CertFile)
	if err != nil {
		return nil, err
	}
	key, err := userfile.ReadSecret(l.KeyFile)
	if err != nil {
		return nil, err
	}
	defer clear(key)
	pair, err := tls.X509KeyPair(certificate, key)
	if err != nil {
		return nil, fmt.Errorf("cannot load TLS certificate %s and key %s: %w", l.CertFile, l.KeyFile, err)
	}

	config := &tls.Config{Certificates: []tls.Certificate{pair}, MinVersion: tls.VersionTLS12, SessionTicketsDisabled: true}
	if !l.checksClients() {
		return config, nil
	}

	config.ClientAuth = tls.RequireAndVerifyClientCert
	config.VerifyConnection = func(state tls.ConnectionState) error {
		return checkClientName(state.PeerCertificates[0], l.ClientNames)
	}
	config.ClientCAs, err = userfile.LoadRootCAs(l.ClientCA)
	return config, err
}

// ParseClientNames splits each value into names at its commas, unless it is a distinguished name such as CN=api,O=shop.
func ParseClientNames(values []string) (names []string) {
	for _, value := range values {
		if isDistinguishedName(value) {
			names = append(names, value)
			continue
		}
		for name := range strings.SplitSeq(value, ",") {
			names = append(names, strings.TrimSpace(name))
		}
	}
	return names
}

func isDistinguishedName(name string) bool {
	attribute, _, hasValue := strings.Cut(name, "=")
	isKnownAttribute := slices.Contains([]string{"CN", "OU", "O", "L", "ST", "C", "STREET", "POSTALCODE", "SERIALNUMBER"}, attribute)
	isOID := attribute != "" && strings.Trim(attribute, "0123456789.") == ""
	return hasValue && (isKnownAttribute || isOID)
}

// formatSubjects returns a certificate's subject with its attributes in the usual order, and also in the certificate's
// own order if that differs.
func formatSubjects(certificate *x509.Certificate) []string {
	subjects := []string{certificate.Subject.String()}
	var rawOrder pkix.RDNSequence
	if _, err := asn1.Unmarshal(certificate.RawSubject, &rawOrder); err == nil {
		subjects = append(subjects, rawOrder.String())
	}
	return slices.Compact(subjects)
}

// checkClientName returns an error unless a verified client certificate has one of the allowed names. A wildcard name
// matches only itself.
func checkClientName(certificate *x509.Certificate, allowedNames []string) error {
	names := slices.Concat([]string{certificate.Subject.CommonName}, certificate.DNSNames, certificate.EmailAddresses)
	for _, uri := range certificate.URIs {
		names = append(names, uri.String())
	}

	// Don't let a common name that looks like a distinguished name pass for the whole subject.
	names = slices.DeleteFunc(names, isDistinguishedName)
	names = append(names, formatSubjects(certificate)...)

	for _, name := range names {
		if slices.Contains(allowedNames, name) {
			return nil
		}
	}
	return fmt.Errorf("the client's certificate is for %.100q, which --client-name does not list as an allowed name", names)
}
