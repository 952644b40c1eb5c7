package pki

import (
	"errors"
	"fmt"
	"io/fs"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/nodes"
)

// NodeFiles returns the certificates and keys to install on a node, named relative to its etc directory. It never includes the
// CAs' private keys. inventory is the name of the inventory file, for use in error hints.
func (d Dir) NodeFiles(inventory, node string) ([]nodes.File, error) {
	var out []nodes.File
	for _, ca := range CAs() {
		data, err := bus.ReadText(d.CACert(ca))
		if errors.Is(err, fs.ErrNotExist) {
			return nil, bus.E(bus.NotFound, "%s is missing", d.CACert(ca)).WithHint("unibusctl pki init --dir %s", d)
		}
		if err != nil {
			return nil, fmt.Errorf("read a certificate: %w", err)
		}
		out = append(out, nodes.File{Name: caFile(ca), Mode: 0o644, Data: data})
	}
	dir := d.Node(node)
	for _, leaf := range LeafRoles() {
		certificate, err := bus.ReadText(dir.Cert(leaf))
		var key []byte
		if err == nil {
			key, err = bus.ReadSecret(dir.Key(leaf))
		}
		if errors.Is(err, fs.ErrNotExist) {
			return nil, bus.E(bus.NotFound, "node %s has no complete certificate %s", node, dir.Cert(leaf)).
				WithHint("unibusctl pki issue --dir %s --inventory %s --node %s", d, inventory, node)
		}
		if err != nil {
			return nil, err
		}
		out = append(out,
			nodes.File{Name: leafFile(leaf), Mode: 0o644, Data: certificate},
			nodes.File{Name: leafKeyFile(leaf), Mode: 0o600, Data: key})
	}
	return out, nil
}

// Ensure issues the certificates of a node if they are missing, have other names than its row, or expire soon. It reports whether
// it has replaced any.
func (d Dir) Ensure(issuer Issuer, inv *nodes.Inventory, n nodes.Node) (replaced bool, err error) {
	_, warnings, err := d.Issue(issuer, inv.Path, []nodes.Node{n}, false)
	if err == nil && len(warnings) == 0 {
		return false, nil
	}
	_, _, err = d.Issue(issuer, inv.Path, []nodes.Node{n}, true)
	return err == nil, err
}
