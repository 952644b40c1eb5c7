package pki

import (
	"crypto/x509"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// NodeFiles returns the certificates and keys to install on a node, named relative to its etc directory. It never includes the
// CAs' private keys. inventory is the name of the inventory file, for use in error hints.
func (d Dir) NodeFiles(inventory, node string) ([]remote.File, error) {
	var files []remote.File
	for _, ca := range CAs() {
		data, err := userfile.ReadText(d.CACert(ca))
		if errors.Is(err, fs.ErrNotExist) {
			return nil, bus.E(bus.NotFound, "the CA certificate %s is missing", d.CACert(ca)).
				WithHint("for a new cluster: unibusctl cluster init; for an existing one: unibusctl recovery use FILE")
		}
		if err != nil {
			return nil, fmt.Errorf("cannot read a certificate: %w", err)
		}
		files = append(files, remote.File{Name: caFile(ca), Mode: 0o644, Data: data})
	}

	dir := d.Node(node)
	for _, role := range LeafRoles() {
		certificate, key, err := readLeafFiles(dir.Cert(role), dir.Key(role))
		if errors.Is(err, fs.ErrNotExist) {
			return nil, bus.E(bus.NotFound, "node %s is missing the certificate %s or its private key", node, dir.Cert(role)).
				WithHint("unibusctl pki issue --dir %s --inventory %s --node %s", d, inventory, node)
		}
		if err != nil {
			return nil, err
		}
		files = append(files,
			remote.File{Name: leafFile(role), Mode: 0o644, Data: certificate},
			remote.File{Name: leafKeyFile(role), Mode: 0o600, Data: key})
	}
	return files, nil
}

func readLeafFiles(certPath, keyPath string) (certificate, key []byte, err error) {
	certificate, err = userfile.ReadText(certPath)
	if err != nil {
		return nil, nil, err
	}
	key, err = userfile.ReadSecret(keyPath)
	return certificate, key, err
}

// Ensure issues node n's certificates if they are missing. It replaces all of them if any is invalid, doesn't match the
// node's addresses in the inventory, or expires soon. It reports whether it replaced them.
func (d Dir) Ensure(issuer Issuer, inv *inventory.Inventory, n inventory.Node) (replaced bool, err error) {
	// The first call keeps existing certificates. It fails if one is invalid, and warns if one needs attention.
	_, warnings, err := d.Issue(issuer, inv.Path, []inventory.Node{n}, false /* force */)
	if err == nil && len(warnings) == 0 {
		return false, nil
	}
	_, _, err = d.Issue(issuer, inv.Path, []inventory.Node{n}, true /* force */)
	return err == nil, err
}

// HasOtherNames reports whether the host names in a node's certificate in d differ from those that the inventory
// requires. It returns false if the certificate can't be read.
func (d Dir) HasOtherNames(n inventory.Node, role LeafRole) bool {
	cert, err := ReadCert(d.Node(n.Name).Cert(role))
	wanted := NodeNames(n, role)
	return err == nil && (len(subtract(wanted, Names(cert))) > 0 || len(subtract(Names(cert), wanted)) > 0)
}

// Draft fills the directory draft with the certificates that the nodes of inv need, without changing d. It copies the
// certificates in d that are still correct, and issues the rest. A server certificate may list every node's name, so
// adding a node can make all of them outdated.
func (d Dir) Draft(issuer Issuer, inv *inventory.Inventory, draft Dir) error {
	check := &checker{dir: d, now: issuer.Now, inventory: inv.Path, trustedCAs: map[CA][]*x509.Certificate{}}
	for _, ca := range CAs() {
		if err := copyFile(d.CACert(ca), draft.CACert(ca), 0o644); err != nil {
			return err
		}
		check.trustedCAs[ca], _ = ReadCerts(d.CACert(ca)) // the configuration check reports a corrupt file
	}

	for _, n := range inv.Nodes {
		for _, role := range LeafRoles() {
			check.Findings = nil
			check.checkLeaf(d.Node(n.Name), role, n)

			var err error
			if check.firstCritical() == nil {
				err = copyLeaf(d.Node(n.Name), draft.Node(n.Name), role)
			} else {
				err = d.issueInto(draft, issuer, n, role)
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// issueInto issues one of node n's certificates with the CAs in d, and writes it to the directory draft.
func (d Dir) issueInto(draft Dir, issuer Issuer, n inventory.Node, role LeafRole) error {
	cas, err := d.Signers(issuer.Now)
	if err != nil {
		return err
	}
	if err := issuer.CheckCanIssue(cas[role.authority()], n, role); err != nil {
		return err
	}
	_, err = draft.issueLeaf(issuer, cas, n, role, true /* force */)
	return err
}

// Accept copies the node certificates and keys from draft, which [Dir.Draft] filled, into d.
func (d Dir) Accept(inv *inventory.Inventory, draft Dir) error {
	for _, n := range inv.Nodes {
		for _, role := range LeafRoles() {
			if err := copyLeaf(draft.Node(n.Name), d.Node(n.Name), role); err != nil {
				return err
			}
		}
	}
	return nil
}

func copyLeaf(from, to LeafDir, role LeafRole) error {
	if err := copyFile(from.Key(role), to.Key(role), 0o600); err != nil {
		return err
	}
	return copyFile(from.Cert(role), to.Cert(role), 0o644)
}

func copyFile(from, to string, mode fs.FileMode) error {
	data, err := userfile.ReadText(from)
	if err != nil {
		return fmt.Errorf("cannot copy a certificate: %w", err)
	}
	if err := os.MkdirAll(filepath.Dir(to), 0o700); err != nil {
		return fmt.Errorf("cannot copy a certificate: %w", err)
	}
	return localfile.Replace(to, data, mode)
}
