package pki

import (
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
)

// State is a snapshot of the certificates that one node stores on disk and serves on its ports.
type State struct {
	Node               string
	Changes            []string // files that differ from the PKI directory
	trustedCAs         map[CA][]*x509.Certificate
	diskCerts          map[LeafRole]*x509.Certificate
	servedCerts        map[LeafRole]*x509.Certificate
	acceptedCASubjects [][]byte // subjects of the CAs that the route port trusts
}

func caFile(role CA) string         { return "tls/" + string(role) + ".crt" }
func leafFile(role LeafRole) string { return "tls/" + string(role) + ".crt" }

func leafKeyFile(role LeafRole) string { return "tls/" + string(role) + ".key" }

// CertificateFiles returns the names of a node's files with certificates. None of them
// is a secret.
func CertificateFiles() []string {
	return []string{caFile(ClientCA), caFile(ClusterCA), leafFile(ServerLeaf), leafFile(APILeaf), leafFile(RouteLeaf)}
}

// ReadNodeCerts parses the certificates on a node's disk. files holds the contents of the files named by CertificateFiles. A
// missing CA file means that the node trusts no CA for that role. A damaged file is an error, because callers must know what
// the node trusts before they change anything.
func ReadNodeCerts(node string, files map[string][]byte) (*State, error) {
	s := &State{Node: node, trustedCAs: map[CA][]*x509.Certificate{}, diskCerts: map[LeafRole]*x509.Certificate{}}
	for name, data := range files {
		certs, err := parseCerts(data)
		if err != nil {
			return nil, bus.E(bus.Invalid, "%s: %s %w", s.Node, name,
				err).WithHint("unibusctl deploy stage --node %s --inventory nodes.env --secrets secrets --pki pki", s.Node)
		}
		for _, role := range CAs() {
			if name == caFile(role) {
				s.trustedCAs[role] = certs
			}
		}
		for _, role := range LeafRoles() {
			if name == leafFile(role) {
				s.diskCerts[role] = certs[0]
			}
		}
	}
	return s, nil
}

// UntrustedCAs returns the names of the CAs in a PKI directory that are missing from the node's CA files, because they
// were replaced or are new. A node without a CA file is ignored.
func (s *State) UntrustedCAs(dir Dir) ([]string, error) {
	var out []string
	for _, role := range CAs() {
		onDisk, err := ReadCerts(dir.CACert(role))
		if err != nil {
			return nil, bus.E(bus.Invalid, "%s %w", dir.CACert(role), err).WithHint("unibusctl pki verify --dir %s", dir)
		}
		for _, ca := range onDisk {
			if len(s.trustedCAs[role]) > 0 && !slices.ContainsFunc(s.trustedCAs[role], ca.Equal) {
				out = append(out, ca.Subject.CommonName)
			}
		}
	}
	return out, nil
}

// SetServedCerts records the certificates and accepted CAs that the node's TLS ports present.
func (s *State) SetServedCerts(ports []*remote.Handshake) {
	s.servedCerts = map[LeafRole]*x509.Certificate{}
	for _, p := range ports {
		s.servedCerts[LeafRole(p.CertRole)] = p.Cert
		if LeafRole(p.CertRole) == RouteLeaf {
			s.acceptedCASubjects = p.AcceptedCAs
		}
	}
}

// Expired reports whether the node serves an expired certificate.
func (s *State) Expired(now time.Time) bool {
	for _, cert := range s.servedCerts {
		if now.After(cert.NotAfter) {
			return true
		}
	}
	return false
}

// CertStatuses lists the certificates on the node's disk. It flags those that differ from the PKI directory, if there is one,
// and from the running servers, if they were probed.
func (s *State) CertStatuses(dir Dir, now time.Time) []CertStatus {
	source := func(name string) string { return s.Node + ":" + name }
	live := s.servedCerts != nil
	var rows []CertStatus
	for _, role := range CAs() {
		name := caFile(role)
		if len(s.trustedCAs[role]) == 0 {
			rows = append(rows, CertStatus{Source: source(name), Role: string(role), Severity: term.Critical, Note: "is missing"})
		}
		for _, cert := range s.trustedCAs[role] {
			rows = append(rows, newCertStatus(source(name), cert, now))
		}
		last := &rows[len(rows)-1]
		if onDisk, err := ReadCerts(dir.CACert(role)); dir != "" && err == nil &&
			!slices.EqualFunc(onDisk, s.trustedCAs[role], (*x509.Certificate).Equal) {
			last.addProblem(term.Warning, term.Textf("is not %s", dir.CACert(role)))
		}
		if live && role == ClusterCA && !sameSubjects(s.acceptedCASubjects, s.trustedCAs[ClusterCA]) {
			last.addProblem(term.Warning, term.Reworded(
				"the running server still trusts other CAs: reload it",
				"the running server trusts others: reload it"))
		}
	}
	for _, role := range LeafRoles() {
		cert := s.diskCerts[role]
		if cert == nil {
			rows = append(rows, CertStatus{Source: source(leafFile(role)), Role: string(role), Severity: term.Critical, Note: "is missing"})
			continue
		}
		row := newCertStatus(source(leafFile(role)), cert, now)
		if onDisk, err := ReadCert(dir.Node(s.Node).Cert(role)); dir != "" && err == nil && !onDisk.Equal(cert) {
			row.addProblem(term.Warning, term.Textf("is not %s", dir.Node(s.Node).Cert(role)))
		}
		if live && !cert.Equal(s.servedCerts[role]) {
			row.addProblem(term.Warning, term.Reworded(
				"the node still presents another certificate: reload it",
				"the node shows another one: reload it"))
		}
		rows = append(rows, row)
	}
	return rows
}

func parseCerts(data []byte) ([]*x509.Certificate, error) {
	var out []*x509.Certificate
	for {
		block, rest := pem.Decode(data)
		if block == nil {
			break
		}
		cert, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, fmt.Errorf("is damaged: %w", err)
		}
		out = append(out, cert)
		data = rest
	}
	if len(out) == 0 {
		return nil, errors.New("holds no certificate")
	}
	return out, nil
}

// StaleServerCerts describes the certificates that the node's nats-server still uses although newer ones are on disk, or
// returns "". The route port reveals the subjects of its trusted CAs; the client CA cannot be observed.
func (s *State) StaleServerCerts() string {
	for _, role := range []LeafRole{ServerLeaf, RouteLeaf} {
		if d := s.diskCerts[role]; d == nil || !d.Equal(s.servedCerts[role]) {
			return fmt.Sprintf("still presents a %s certificate that differs from %s", role, leafFile(role))
		}
	}
	if !sameSubjects(s.acceptedCASubjects, s.trustedCAs[ClusterCA]) {
		return "still trusts CAs on its route port that differ from " + caFile(ClusterCA)
	}
	return ""
}

func sameSubjects(raw [][]byte, certs []*x509.Certificate) bool {
	var a, b []string
	for _, r := range raw {
		a = append(a, string(r))
	}
	for _, c := range certs {
		b = append(b, string(c.RawSubject))
	}
	return len(subtract(a, b)) == 0 && len(subtract(b, a)) == 0
}

func (s *State) StaleAPICert() string {
	if d := s.diskCerts[APILeaf]; d == nil || !d.Equal(s.servedCerts[APILeaf]) {
		return "still presents an API certificate that differs from " + leafFile(APILeaf)
	}
	return ""
}

// distrustReason returns the reason why the node does not trust ca, or "". It checks the CA
// file of the node, and for the cluster CA also the route port.
func (s *State) distrustReason(role CA, ca *x509.Certificate) string {
	if !slices.ContainsFunc(s.trustedCAs[role], ca.Equal) {
		return fmt.Sprintf("its %s lacks it", caFile(role))
	}
	if role == ClusterCA && !slices.ContainsFunc(s.acceptedCASubjects,
		func(raw []byte) bool { return string(raw) == string(ca.RawSubject) }) {
		return "its route port does not accept it yet"
	}
	return ""
}
