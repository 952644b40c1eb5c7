package pki

import (
	"crypto/x509"
	"fmt"
	"os"

	"unibus.internal/bus/wire/userfile"
)

// LeafFiles returns the names of the files on a node that hold its own certificates and their keys.
func LeafFiles() []string {
	var names []string
	for _, role := range LeafRoles() {
		names = append(names, leafFile(role), leafKeyFile(role))
	}
	return names
}

// AdoptLeaves copies a node's certificates and keys, which another operator may have issued, into the PKI directory d.
// files holds the contents of the node's [LeafFiles]. It skips certificates that a CA in d didn't sign for this node.
// It also keeps a newer local certificate, because that one has yet to be installed.
func (d Dir) AdoptLeaves(node string, files map[string][]byte) (changed bool, err error) {
	dir := d.Node(node)
	for _, role := range LeafRoles() {
		trusted, err := ReadCerts(d.CACert(role.authority()))
		if err != nil {
			return changed, fmt.Errorf("%s %w", d.CACert(role.authority()), err)
		}

		onNode := parseLeaf(files[leafFile(role)], files[leafKeyFile(role)])
		if !isIssuedFor(onNode, node, role, trusted) {
			continue
		}
		if local := dir.read(role); isIssuedFor(local, node, role, trusted) && !isNewer(onNode.Cert, local.Cert) {
			continue
		}

		if err := os.MkdirAll(string(dir), 0o700); err != nil {
			return changed, fmt.Errorf("cannot create the certificate directory for %s: %w", node, err)
		}
		if err := onNode.write(dir.Cert(role), dir.Key(role), true /* force */); err != nil {
			return changed, err
		}
		changed = true
	}
	return changed, nil
}

// isNewer reports whether a was issued after b. It looks at both validity dates, because either may have been clamped
// to the CA's.
func isNewer(a, b *x509.Certificate) bool {
	if a.NotBefore.Equal(b.NotBefore) {
		return a.NotAfter.After(b.NotAfter)
	}
	return a.NotBefore.After(b.NotBefore)
}

// isIssuedFor reports whether pair's certificate is for the given node and role, and is signed by a trusted CA.
func isIssuedFor(pair *KeyPair, node string, role LeafRole, trusted []*x509.Certificate) bool {
	if pair == nil {
		return false
	}
	subjectMatches := pair.Cert.Subject.CommonName == node && subjectRole(pair.Cert) == string(role)
	return subjectMatches && isSignedByAny(pair.Cert, trusted)
}

// read returns a certificate with its key, or nil if one of them is missing or corrupt.
func (d LeafDir) read(role LeafRole) *KeyPair {
	cert, _ := userfile.ReadText(d.Cert(role))
	key, _ := userfile.ReadText(d.Key(role))
	return parseLeaf(cert, key)
}

// parseLeaf parses a PEM certificate and its private key. It returns nil if either is invalid, or if they don't match.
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
