package local

import (
	"errors"
	"io/fs"
	"os"

	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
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
func (c *Cluster) configure() error { return c.configureWith(c.installedSpace()) }

// installedSpace returns the file with the servers' limits, which is the same for all nodes. It is empty before the first start.
func (c *Cluster) installedSpace() []byte {
	if len(c.localNodes()) == 0 {
		return nil
	}
	text, _ := os.ReadFile(c.path(c.localNodes()[0].Name, "etc", nodeconf.JetStreamConf))
	return text
}

// configureWith is like configure, with an earlier result of installedSpace.
func (c *Cluster) configureWith(installed []byte) error {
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
		if _, err := c.pki().Ensure(c.issuer(), c.inventory, n); err != nil {
			return err
		}
		etc := c.path(n.Name, "etc")
		files, err := nodeconf.Node{
			Inventory: nodeconf.KeepSpace(c.inventory, installed), Name: n.Name, Secrets: c.path("secrets"), PKI: c.pki(),
			Etc: etc, State: c.path(n.Name, "state"), ListenHost: saved.Listen, Common: c.edit.held[n.Name],
		}.Files()
		if err != nil {
			return err
		}
		if err := os.MkdirAll(c.path(n.Name, "log"), 0o700); err != nil {
			return err
		}
		if _, err := remote.Install(files, etc, false); err != nil {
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

// renewCertificates replaces certificates that expire soon while the nodes run. The membership service notices new files by
// itself.
func (c *Cluster) renewCertificates() error {
	for _, n := range c.localNodes() {
		if _, err := c.pki().Ensure(c.issuer(), c.inventory, n); err != nil {
			return err
		}
		files, err := c.pki().NodeFiles(c.inventory.Path, n.Name)
		if err != nil {
			return err
		}
		changes, err := remote.Install(files, c.path(n.Name, "etc"), false)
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
