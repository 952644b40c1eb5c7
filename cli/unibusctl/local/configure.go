package local

import (
	"errors"
	"io/fs"
	"os"

	"unibus.internal/cli/unibusctl/nodeconf"
	"unibus.internal/cli/unibusctl/nodes"
	"unibus.internal/cli/unibusctl/pki"
	"unibus.internal/cli/unibusctl/term"
)

const optionsFile = "local.json"

// savedOptions is the content of optionsFile.
type savedOptions struct {
	Listen string `json:"listen,omitempty"`
}

func (c *Cluster) loadOptions() (o savedOptions, err error) {
	if err = c.readJSON(optionsFile, &o); errors.Is(err, fs.ErrNotExist) {
		return o, nil
	}
	return o, err
}

// configure makes the keys and certificates that are missing, and renders the configuration of the nodes on this machine.
// The same input changes no file.
func (c *Cluster) configure() error {
	saved, err := c.loadOptions()
	if err != nil {
		return err
	}
	err = errors.Join(
		createDirOnce(c.path("secrets"), func(dir string) error { _, err := nodeconf.Init(dir, c.Rand, false); return err }),
		createDirOnce(string(c.pki()), func(dir string) error { return pki.Dir(dir).Init(c.issuer(), nil, false) }))
	if err != nil {
		return err
	}
	for _, n := range c.localNodes() {
		if _, err := ensureCertificates(c.pki(), c.issuer(), c.inventory, n); err != nil {
			return err
		}
		etc := c.path(n.Name, "etc")
		files, err := nodeconf.Node{
			Inventory: c.inventory, Name: n.Name, Secrets: c.path("secrets"), PKI: c.pki(),
			Etc: etc, State: c.path(n.Name, "state"), ListenHost: saved.Listen,
		}.Files()
		if err != nil {
			return err
		}
		if err := os.MkdirAll(c.path(n.Name, "log"), 0o700); err != nil {
			return err
		}
		if _, err := nodes.Install(files, etc, false); err != nil {
			return err
		}
	}
	return nil
}

func (c *Cluster) issuer() pki.Issuer { return pki.Issuer{Now: c.Now(), Rand: c.Rand} }

// createDirOnce creates dir unless it exists. It lets fill write to another directory and renames that, so that a crash or a
// full disk cannot leave half of the keys.
func createDirOnce(dir string, fill func(dir string) error) error {
	if term.Exists(dir) {
		return nil
	}
	draft := dir + ".incomplete"
	if err := os.RemoveAll(draft); err != nil {
		return err
	}
	if err := fill(draft); err != nil {
		return err
	}
	return os.Rename(draft, dir)
}

// ensureCertificates issues a node's certificates if they are missing, have other names than its row, or expire soon. It
// reports whether it has replaced any.
func ensureCertificates(dir pki.Dir, issuer pki.Issuer, inv *nodes.Inventory, n nodes.Node) (replaced bool, err error) {
	_, warnings, err := dir.Issue(issuer, inv.Path, []nodes.Node{n}, false)
	if err == nil && len(warnings) == 0 {
		return false, nil
	}
	_, _, err = dir.Issue(issuer, inv.Path, []nodes.Node{n}, true)
	return err == nil, err
}

// renewCertificates replaces certificates that expire soon while the nodes run. The membership service notices new files by
// itself.
func (c *Cluster) renewCertificates() error {
	for _, n := range c.localNodes() {
		if _, err := ensureCertificates(c.pki(), c.issuer(), c.inventory, n); err != nil {
			return err
		}
		files, err := c.pki().NodeFiles(c.inventory.Path, n.Name)
		if err != nil {
			return err
		}
		changes, err := nodes.Install(files, c.path(n.Name, "etc"), false)
		if err != nil {
			return err
		}
		if len(changes) > 0 {
			c.Infof("renewed the certificates of %s", n.Name)
			if err := c.reloadServer(n.Name); err != nil {
				return err
			}
		}
	}
	return nil
}
