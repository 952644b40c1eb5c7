package pki

import (
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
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

// ReadNodeCerts parses the certificates on a node's disk. files holds the contents of the files named by
// CertificateFiles. A missing CA file means that the node trusts no CA for that role. A corrupt file is an error,
// because callers must know what the node trusts before they change anything.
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

// UntrustedCAs returns the names of the CAs in the PKI directory dir that the node doesn't trust, because they are new
// or were replaced. It ignores a CA role for which the node has no file at all.
func (s *State) UntrustedCAs(dir Dir) ([]string, error) {
	var names []string
	for _, role := range CAs() {
		dirCAs, err := ReadCerts(dir.CACert(role))
		if err != nil {
			return nil, bus.E(bus.Invalid, "%s %w", dir.CACert(role), err).WithHint("unibusctl pki verify --dir %s", dir)
		}
		for _, ca := range dirCAs {
			if len(s.trustedCAs[role]) > 0 && !slices.ContainsFunc(s.trustedCAs[role], ca.Equal) {
				names = append(names, ca.Subject.CommonName)
			}
		}
	}
	return names, nil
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

// CertStatuses returns the status of each certificate on the node's disk. It warns if a certificate differs from the
// one in the PKI directory dir (unless dir is ""), or from what the running servers use (if they were probed).
func (s *State) CertStatuses(dir Dir, now time.Time) []CertStatus {
	source := func(name string) string { return s.Node + ":" + name }
	wasProbed := s.servedCerts != nil
	var rows []CertStatus

	for _, role := range CAs() {
		name := caFile(role)
		if len(s.trustedCAs[role]) == 0 {
			rows = append(rows, CertStatus{Source: source(name), Role: string(role), Severity: diag.Critical, Note: "is missing"})
		}
		for _, cert := range s.trustedCAs[role] {
			rows = append(rows, newCertStatus(source(name), cert, now))
		}

		// Problems with the CA file as a whole go on its last row.
		last := &rows[len(rows)-1]
		inPKIDir, err := ReadCerts(dir.CACert(role))
		canCompare := dir != "" && err == nil
		if canCompare && !slices.EqualFunc(inPKIDir, s.trustedCAs[role], (*x509.Certificate).Equal) {
			last.addProblem(diag.Warning, fmt.Sprintf("is not %s", dir.CACert(role)))
		}
		if wasProbed && role == ClusterCA && !sameSubjects(s.acceptedCASubjects, s.trustedCAs[ClusterCA]) {
			last.addProblem(diag.Warning, "the running server still trusts other CAs: reload it")
		}
	}

	for _, role := range LeafRoles() {
		cert := s.diskCerts[role]
		if cert == nil {
			rows = append(rows, CertStatus{Source: source(leafFile(role)), Role: string(role), Severity: diag.Critical, Note: "is missing"})
			continue
		}

		row := newCertStatus(source(leafFile(role)), cert, now)
		inPKIDir, err := ReadCert(dir.Node(s.Node).Cert(role))
		canCompare := dir != "" && err == nil
		if canCompare && !inPKIDir.Equal(cert) {
			row.addProblem(diag.Warning, fmt.Sprintf("is not %s", dir.Node(s.Node).Cert(role)))
		}
		if wasProbed && !cert.Equal(s.servedCerts[role]) {
			row.addProblem(diag.Warning, "the node still presents another certificate: reload it")
		}
		rows = append(rows, row)
	}
	return rows
}

// parseCerts parses the PEM certificates in data, of which there must be at least one. Callers prepend the file name to
// its errors.
func parseCerts(data []byte) ([]*x509.Certificate, error) {
	var certs []*x509.Certificate
	for {
		block, rest := pem.Decode(data)
		if block == nil {
			break
		}
		cert, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, fmt.Errorf("is damaged: %w", err)
		}
		certs = append(certs, cert)
		data = rest
	}
	if len(certs) == 0 {
		return nil, errors.New("holds no certificate")
	}
	return certs, nil
}

// StaleServerCerts describes how the certificates that the node's nats-server is using differ from those on its disk,
// or returns "" if they match. The trusted cluster CAs are compared too, because the route port reveals them. The
// client CA can't be observed.
func (s *State) StaleServerCerts() string {
	for _, role := range []LeafRole{ServerLeaf, RouteLeaf} {
		if onDisk := s.diskCerts[role]; onDisk == nil || !onDisk.Equal(s.servedCerts[role]) {
			return fmt.Sprintf("still presents a %s certificate that differs from %s", role, leafFile(role))
		}
	}
	if !sameSubjects(s.acceptedCASubjects, s.trustedCAs[ClusterCA]) {
		return "still trusts CAs on its route port that differ from " + caFile(ClusterCA)
	}
	return ""
}

// sameSubjects reports whether the DER-encoded subjects in raw are exactly the subjects of certs, in any order.
func sameSubjects(raw [][]byte, certs []*x509.Certificate) bool {
	var rawSubjects, certSubjects []string
	for _, r := range raw {
		rawSubjects = append(rawSubjects, string(r))
	}
	for _, c := range certs {
		certSubjects = append(certSubjects, string(c.RawSubject))
	}
	return len(subtract(rawSubjects, certSubjects)) == 0 && len(subtract(certSubjects, rawSubjects)) == 0
}

// StaleAPICert describes the mismatch if the node's API serves a different certificate than the one on its disk, or
// returns "".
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
