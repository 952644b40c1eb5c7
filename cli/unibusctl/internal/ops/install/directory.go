package install

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
)

// UnfinishedInitFile returns the path of the file that exists while `cluster init` hasn't finished with an inventory.
func UnfinishedInitFile(inventory string) string {
	return filepath.Join(filepath.Dir(inventory), operation.UnfinishedPrefix+filepath.Base(inventory))
}

// UnfinishedRestoreFile is like UnfinishedInitFile, for `recovery restore`.
func UnfinishedRestoreFile(inventory string) string {
	return filepath.Join(filepath.Dir(inventory), operation.UnfinishedPrefix+"restore-"+filepath.Base(inventory))
}

const inventoryFormat = `# The inventory of this cluster. It holds no secret: keep it in Git.
# After a change, run: unibusctl cluster apply

UNIBUS_CLUSTER=%s

# Clients use a node's public address. The nodes connect to each other at the
# addresses that ROUTE_NETWORK names: private or public. ssh= is only a default:
# each operator has their own logins, which unibusctl cluster login shows and sets.
ROUTE_NETWORK=%s
%s
# The last three ports listen on 127.0.0.1 only.
NATS_PORT=%d
ROUTE_PORT=%d
API_PORT=%d
MONITOR_PORT=%d
MEMBERSHIP_ADMIN_PORT=%d
AUTHCALLOUT_ADMIN_PORT=%d

# What each node may store for rooms, their files and unibus's own data: 16 or more.
STORAGE_GB=16
`

// Inventory returns the text of the nodes.env file for a cluster with this name on the network's nodes. The file's
// ports are those of the first node.
func (n Network) Inventory(name string) []byte {
	var rows strings.Builder
	for i, node := range n.Nodes {
		fmt.Fprintf(&rows, "NODE_%d=\"%s\"\n", i+1, node.Row())
	}
	p := n.Nodes[0].Ports
	return fmt.Appendf(nil, inventoryFormat, name, n.RouteNetwork, rows.String(),
		p.NATS, p.Route, p.API, p.Monitor, p.MembershipAdmin, p.AuthcalloutAdmin)
}

// MakeKeys creates whichever of the cluster's secrets, CAs and node certificates are missing.
func (c *Cluster) MakeKeys() error {
	if err := c.makeSecrets(); err != nil {
		return err
	}

	issuer := pki.Issuer{Now: c.Now(), Rand: c.Rand}
	issue := func(dir string) error {
		_, _, err := pki.Dir(dir).Issue(issuer, c.Inventory.Path, c.Inventory.Nodes, false /* force */)
		return err
	}

	err := fillIfEmpty(c.Sources.PKI, func(dir string) error {
		if err := pki.Dir(dir).Init(issuer, nil /* importedClientCA */, false /* force */); err != nil {
			return err
		}
		return issue(dir)
	})
	if err != nil {
		return err
	}

	// If the directory already existed, it may still lack the certificates of some nodes.
	return issue(c.Sources.PKI)
}

// makeSecrets generates the cluster's nkeys and route password unless they exist, and then validates them.
func (c *Cluster) makeSecrets() error {
	err := fillIfEmpty(c.Sources.Secrets, func(dir string) error {
		_, err := nodeconf.Init(dir, c.Rand, false /* force */)
		return err
	})
	if err != nil {
		return err
	}
	return nodeconf.Check(c.Sources.Secrets)
}

// HasFiles reports whether dir contains any files. A directory that exists but can't be read counts as having some.
func HasFiles(dir string) bool {
	entries, err := os.ReadDir(dir)
	return len(entries) > 0 || (err != nil && localfile.Exists(dir))
}

// fillIfEmpty calls fill to write the files of dir, unless dir already has some. If dir doesn't exist, it is created
// atomically, because a partial set of keys would be indistinguishable from a corrupt one.
func fillIfEmpty(dir string, fill func(dir string) error) error {
	dir = filepath.Clean(dir)
	switch {
	case HasFiles(dir):
		return nil
	case localfile.Exists(dir): // it may be an encrypted volume, so don't write keys outside it
		return fill(dir)
	}

	// Fill a temporary directory next to dir, and then rename it.
	if err := os.MkdirAll(filepath.Dir(dir), 0o700); err != nil {
		return fmt.Errorf("cannot create directory %s: %w", dir, err)
	}
	prefix := operation.UnfinishedPrefix + filepath.Base(dir) + "~"
	tempDir, err := os.MkdirTemp(filepath.Dir(dir), prefix)
	if err != nil {
		return fmt.Errorf("cannot create directory %s: %w", dir, err)
	}
	defer os.RemoveAll(tempDir) //nolint:errcheck // nothing uses these keys

	if err := fill(tempDir); err != nil {
		return err
	}
	if err := os.Rename(tempDir, dir); err != nil {
		return fmt.Errorf("cannot create directory %s: %w", dir, err)
	}

	// Try to remove temporary directories that killed runs have left behind.
	siblings, _ := os.ReadDir(filepath.Dir(dir))
	for _, entry := range siblings {
		if strings.HasPrefix(entry.Name(), prefix) {
			_ = os.RemoveAll(filepath.Join(filepath.Dir(dir), entry.Name()))
		}
	}
	return nil
}
