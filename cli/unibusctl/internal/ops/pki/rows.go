package pki

import (
	"cmp"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
)

// CertStatus is one certificate in the output of pki status.
type CertStatus struct {
	Source     string        `json:"source"` // file, or host:port
	Role       string        `json:"role"`
	Subject    string        `json:"subject"`
	Issuer     string        `json:"issuer"`
	Serial     string        `json:"serial"`
	Expires    time.Time     `json:"expires,omitzero"`
	Days       int           `json:"days_left"`
	Severity   term.Severity `json:"status"`
	TrustedCAs []string      `json:"trusts,omitempty"` // CAs that a route port trusts
	Note       string        `json:"note,omitempty"`

	timeLeft     time.Duration
	rewordedNote string
}

// NoteText returns the note in both wordings.
func (c CertStatus) NoteText() term.Text {
	return term.Text{Released: c.Note, Reworded: c.rewordedNote}
}

// TimeLeft returns the time until the certificate expires, in days, or in hours below two
// days.
func (c CertStatus) TimeLeft() string { return formatDays(c.timeLeft) }

func newCertStatus(source string, cert *x509.Certificate, now time.Time) CertStatus {
	left := cert.NotAfter.Sub(now)
	s, note := validityStatus(cert, now)
	return CertStatus{
		Source: source, Role: cmp.Or(subjectRole(cert), "foreign"), Subject: cert.Subject.CommonName, Issuer: cert.Issuer.CommonName,
		Serial: cert.SerialNumber.Text(16), Expires: cert.NotAfter.UTC(), Days: int(left.Hours() / 24),
		Severity: s, Note: note, timeLeft: left,
	}
}

func (c *CertStatus) addProblem(s term.Severity, note term.Text) {
	c.Severity = c.Severity.Worse(s)
	if c.Note != "" {
		note = term.Textf("%s; %s", c.NoteText(), note)
	}
	c.Note = note.Released
	c.rewordedNote = note.Reworded
}

// CertStatuses returns the certificates in a PKI directory, or in the tls directory of a node.
func CertStatuses(dir Dir, known []inventory.Node, now time.Time) []CertStatus {
	var paths []string
	for _, role := range CAs() {
		paths = append(paths, dir.CACert(role))
	}
	names := dir.Nodes()
	for _, n := range known {
		if !slices.Contains(names, n.Name) {
			names = append(names, n.Name)
		}
	}
	leaves := []LeafDir{LeafDir(dir)}
	if !hasNodeCerts(leaves[0]) {
		leaves = nil
		for _, name := range names {
			leaves = append(leaves, dir.Node(name))
		}
	}
	for _, l := range leaves {
		for _, role := range LeafRoles() {
			paths = append(paths, l.Cert(role))
		}
	}
	var rows []CertStatus
	for _, path := range paths {
		rows = append(rows, FileCertStatuses(path, now)...)
		cert, err := ReadCert(path)
		if err != nil || cert.IsCA {
			continue
		}
		if trust, err := ReadCerts(dir.CACert(LeafRole(subjectRole(cert)).authority())); err == nil {
			if why := checkNameConstraints(cert, trust); why != nil {
				rows[len(rows)-1].addProblem(term.Critical, term.Textf("is refused by clients: %v", why))
			}
		}
	}
	return rows
}

// FileCertStatuses returns all certificates in one file. A CA file contains two while the CA is
// being replaced.
func FileCertStatuses(path string, now time.Time) []CertStatus {
	certs, err := ReadCerts(path)
	if err != nil {
		role := strings.TrimSuffix(filepath.Base(path), ".crt")
		row := CertStatus{Source: path, Role: role}
		row.addProblem(term.Critical, term.ErrorText(err))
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
func PortCertStatus(shown *remote.Handshake, now time.Time) CertStatus {
	row := newCertStatus(shown.Address, shown.Cert, now)
	row.TrustedCAs = subjectNames(shown.AcceptedCAs)
	host, _, _ := net.SplitHostPort(shown.Address)
	if err := shown.Cert.VerifyHostname(host); err != nil {
		row.addProblem(term.Critical, term.Textf("does not name %s", host))
	}
	if shown.CertRole != "" && row.Role != shown.CertRole {
		row.addProblem(term.Critical, term.Textf("%s, as this port needs", describeWrongRole(LeafRole(shown.CertRole))))
	}
	return row
}

// subjectNames returns the common names in raw subjects, for tables.
func subjectNames(raw [][]byte) []string {
	var out []string
	for _, der := range raw {
		var rdn pkix.RDNSequence
		var name pkix.Name
		if _, err := asn1.Unmarshal(der, &rdn); err != nil {
			out = append(out, "unreadable")
			continue
		}
		name.FillFromRDNSequence(&rdn)
		out = append(out, name.CommonName)
	}
	return out
}

// Compare adds a problem to c if cert, which a node's port presented, does not match the files in the PKI directory dir.
func (c *CertStatus) Compare(dir Dir, cert *x509.Certificate, now time.Time) {
	role := LeafRole(subjectRole(cert))
	if !slices.Contains(LeafRoles(), role) {
		c.addProblem(term.Critical, term.Reworded("is not a certificate of unibus", "is no certificate of unibus"))
		return
	}
	check := &checker{dir: dir, now: now}
	check.checkCAs()
	if problem := check.chainProblem(cert, role.authority()); problem != "" {
		c.addProblem(term.Critical, term.Text{Released: problem})
		return
	}
	leaves := dir.Node(cert.Subject.CommonName)
	if hasNodeCerts(LeafDir(dir)) {
		leaves = LeafDir(dir)
	}
	if onDisk, err := ReadCert(leaves.Cert(role)); err == nil && !onDisk.Equal(cert) {
		c.addProblem(term.Warning, term.Textf("is not the one in %s: install that and reload", leaves.Cert(role)))
	}
}

// Summary returns a one-line summary of rows for a monitoring system. It names the certificate with the worst status or, if
// all are OK, the one that expires first.
func Summary(rows []CertStatus, s term.Severity) term.Text {
	var first *CertStatus
	for i, r := range rows {
		if r.Severity == s && (first == nil || r.timeLeft < first.timeLeft) {
			first = &rows[i]
		}
	}
	if s == term.OK {
		return term.Textf("%s, the first expires in %s (%s)", term.ReleasedCount(len(rows), "certificate"), formatDays(first.timeLeft), first.Source)
	}
	return term.Textf("%s %s", first.Source, first.NoteText())
}
