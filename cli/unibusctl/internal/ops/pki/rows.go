package pki

import (
	"cmp"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/wording"
)

// CertStatus is one certificate in the output of pki status.
type CertStatus struct {
	Source     string        `json:"source" doc:"A local file, a live host:port, or a file on a node such as n1:tls/server.crt."`
	Role       string        `json:"role" doc:"One of client-ca, cluster-ca, server, route and api."`
	Subject    string        `json:"subject"`
	Issuer     string        `json:"issuer"`
	Serial     string        `json:"serial"`
	Expires    time.Time     `json:"expires,omitzero"`
	Days       int           `json:"days_left"`
	Severity   diag.Severity `json:"status"`
	TrustedCAs []string      `json:"trusts,omitempty" doc:"For a route port, the CAs that it accepts."`
	Note       string        `json:"note,omitempty" doc:"An explanation, if the status isn't ok."`

	timeLeft time.Duration
}

// TimeLeft returns the time until the certificate expires, in days, or in hours below two
// days.
func (c CertStatus) TimeLeft() string { return formatDays(c.timeLeft) }

func newCertStatus(source string, cert *x509.Certificate, now time.Time) CertStatus {
	left := cert.NotAfter.Sub(now)
	severity, note := validityStatus(cert, now)
	return CertStatus{
		Source: source, Role: cmp.Or(subjectRole(cert), "foreign"), Subject: cert.Subject.CommonName, Issuer: cert.Issuer.CommonName,
		Serial: cert.SerialNumber.Text(16), Expires: cert.NotAfter.UTC(), Days: int(left.Hours() / 24),
		Severity: severity, Note: note, timeLeft: left,
	}
}

func (c *CertStatus) addProblem(s diag.Severity, note string) {
	c.Severity = c.Severity.Worse(s)
	if c.Note != "" {
		note = c.Note + "; " + note
	}
	c.Note = note
}

// CertStatuses returns the status of each certificate in a PKI directory, or in the tls directory of one node.
// inventoryNodes lists nodes that should have certificates in a PKI directory, so that missing ones are reported too.
func CertStatuses(dir Dir, inventoryNodes []inventory.Node, now time.Time) []CertStatus {
	var paths []string
	for _, role := range CAs() {
		paths = append(paths, dir.CACert(role))
	}

	nodeNames := dir.Nodes()
	for _, n := range inventoryNodes {
		if !slices.Contains(nodeNames, n.Name) {
			nodeNames = append(nodeNames, n.Name)
		}
	}

	// A node's tls directory holds its certificates directly. A PKI directory has a subdirectory for each node.
	certDirs := []LeafDir{LeafDir(dir)}
	if !hasNodeCerts(certDirs[0]) {
		certDirs = nil
		for _, name := range nodeNames {
			certDirs = append(certDirs, dir.Node(name))
		}
	}
	for _, certDir := range certDirs {
		for _, role := range LeafRoles() {
			paths = append(paths, certDir.Cert(role))
		}
	}

	var rows []CertStatus
	for _, path := range paths {
		rows = append(rows, FileCertStatuses(path, now)...)

		// Also check each node certificate against its CA's name constraints.
		cert, err := ReadCert(path)
		if err != nil || cert.IsCA {
			continue
		}
		if cas, err := ReadCerts(dir.CACert(LeafRole(subjectRole(cert)).authority())); err == nil {
			if violation := checkNameConstraints(cert, cas); violation != nil {
				rows[len(rows)-1].addProblem(diag.Critical, fmt.Sprintf("is refused by clients: %v", violation)) // the row that was just added for path
			}
		}
	}
	return rows
}

// FileCertStatuses returns the status of each certificate in a file, or a single critical status if the file can't be
// read. A CA file contains two certificates while the CA is being replaced.
func FileCertStatuses(path string, now time.Time) []CertStatus {
	certs, err := ReadCerts(path)
	if err != nil {
		role := strings.TrimSuffix(filepath.Base(path), ".crt")
		row := CertStatus{Source: path, Role: role}
		row.addProblem(diag.Critical, err.Error())
		return []CertStatus{row}
	}
	var rows []CertStatus
	for _, cert := range certs {
		rows = append(rows, newCertStatus(path, cert, now))
	}
	return rows
}

// PortCertStatus returns the status of the certificate that a TLS port presented, including any problems with its dates, names
// and role.
func PortCertStatus(handshake *remote.Handshake, now time.Time) CertStatus {
	row := newCertStatus(handshake.Address, handshake.Cert, now)
	row.TrustedCAs = subjectNames(handshake.AcceptedCAs)
	host, _, _ := net.SplitHostPort(handshake.Address)
	if err := handshake.Cert.VerifyHostname(host); err != nil {
		row.addProblem(diag.Critical, fmt.Sprintf("does not name %s", host))
	}
	if handshake.CertRole != "" && row.Role != handshake.CertRole {
		row.addProblem(diag.Critical, fmt.Sprintf("%s, as this port needs", describeWrongRole(LeafRole(handshake.CertRole))))
	}
	return row
}

// subjectNames returns the common names in DER-encoded certificate subjects, for display.
func subjectNames(raw [][]byte) []string {
	var names []string
	for _, der := range raw {
		var rdn pkix.RDNSequence
		var name pkix.Name
		if _, err := asn1.Unmarshal(der, &rdn); err != nil {
			names = append(names, "unreadable")
			continue
		}
		name.FillFromRDNSequence(&rdn)
		names = append(names, name.CommonName)
	}
	return names
}

// Compare checks cert, which a node's port presented, against the PKI directory dir. It adds a problem to c if the
// right CA didn't sign cert, or if dir holds a different certificate for that node and role.
func (c *CertStatus) Compare(dir Dir, cert *x509.Certificate, now time.Time) {
	role := LeafRole(subjectRole(cert))
	if !slices.Contains(LeafRoles(), role) {
		c.addProblem(diag.Critical, "is not a certificate of unibus")
		return
	}

	// Run the CA check only to load the trusted CAs. Its findings are ignored.
	check := &checker{dir: dir, now: now}
	check.checkCAs()
	if problem := check.chainProblem(cert, role.authority()); problem != "" {
		c.addProblem(diag.Critical, problem)
		return
	}

	certDir := dir.Node(cert.Subject.CommonName)
	if hasNodeCerts(LeafDir(dir)) { // dir is the node's own tls directory
		certDir = LeafDir(dir)
	}
	if onDisk, err := ReadCert(certDir.Cert(role)); err == nil && !onDisk.Equal(cert) {
		c.addProblem(diag.Warning, fmt.Sprintf("is not the one in %s: install that and reload", certDir.Cert(role)))
	}
}

// Summary returns a one-line summary of rows for a monitoring system. worst must be the worst severity in rows. Of the
// certificates with that severity, the summary names the one that expires first.
func Summary(rows []CertStatus, worst diag.Severity) string {
	var first *CertStatus
	for i, r := range rows {
		if r.Severity == worst && (first == nil || r.timeLeft < first.timeLeft) {
			first = &rows[i]
		}
	}

	// The result reads like "5 certificates, the first expires in 30 d (FILE)", or "FILE PROBLEM".
	if worst == diag.OK {
		return fmt.Sprintf("%s, the first expires in %s (%s)", wording.Pluralize(len(rows), "certificate"), formatDays(first.timeLeft), first.Source)
	}
	return fmt.Sprintf("%s %s", first.Source, first.Note)
}
