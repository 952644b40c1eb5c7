package pki

import (
	"crypto/x509"
	"fmt"
	"os"

	"unibus.internal/bus"
)

// LeafFiles returns the names of a node's files with its own certificates and their keys.
func LeafFiles() []string {
	var names []string
	for _, role := range LeafRoles() {
		names = append(names, leafFile(role), leafKeyFile(role))
	}
	return names
}

// AdoptLeaves stores the certificates that another operator has issued for a node. files holds the node's [LeafFiles]. It takes
// only what a CA of d has signed for this node, and keeps a certificate of d that is newer, and so has yet to be installed.
func (d Dir) AdoptLeaves(node string, files map[string][]byte) (changed bool, err error) {
	dir := d.Node(node)
	for _, role := range LeafRoles() {
		trusted, err := ReadCerts(d.CACert(role.authority()))
		if err != nil {
			return changed, fmt.Errorf("%s %w", d.CACert(role.authority()), err)
		}
		theirs := parseLeaf(files[leafFile(role)], files[leafKeyFile(role)])
		if !isLeafOf(theirs, node, role, trusted) {
			continue
		}
		if ours := dir.read(role); isLeafOf(ours, node, role, trusted) && !isNewer(theirs.Cert, ours.Cert) {
			continue
		}
		if err := os.MkdirAll(string(dir), 0o700); err != nil {
			return changed, fmt.Errorf("cannot create the certificate directory for %s: %w", node, err)
		}
		if err := theirs.write(dir.Cert(role), dir.Key(role), true); err != nil {
			return changed, err
		}
		changed = true
	}
	return changed, nil
}

// isNewer looks at both dates, because either may be cut to that of the CA.
func isNewer(a, b *x509.Certificate) bool {
	if a.NotBefore.Equal(b.NotBefore) {
		return a.NotAfter.After(b.NotAfter)
	}
	return a.NotBefore.After(b.NotBefore)
}

func isLeafOf(pair *KeyPair, node string, role LeafRole, trusted []*x509.Certificate) bool {
	if pair == nil {
		return false
	}
	isMeant := pair.Cert.Subject.CommonName == node && subjectRole(pair.Cert) == string(role)
	return isMeant && isSignedByAny(pair.Cert, trusted)
}

// read returns a certificate with its key, or nil if one of them is missing or damaged.
func (d LeafDir) read(role LeafRole) *KeyPair {
	cert, _ := bus.ReadFile(d.Cert(role), bus.MaxFileSize)
	key, _ := bus.ReadFile(d.Key(role), bus.MaxFileSize)
	return parseLeaf(cert, key)
}

// parseLeaf returns nil unless the texts are a certificate and its key.
func parseLeaf(certText, keyText []byte) *KeyPair {
	certs, err := parseCerts(certText)
	if err != nil {
		return nil
	}
	key, err := parseKey(keyText)
	if err != nil || !samePublicKey(certs[0].PublicKey, key.Public()) {
		return nil
	}
	return &KeyPair{Cert: certs[0], Key: key}
}
