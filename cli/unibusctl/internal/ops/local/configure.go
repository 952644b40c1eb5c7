package local

import (
	"context"
	"errors"
	"io/fs"
	"os"

	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

const optionsFile = "local.json"

// savedOptions is the content of optionsFile.
type savedOptions struct {
	Listen string `json:"listen,omitempty"`
}

func (d *Directory) loadOptions() (o savedOptions, err error) {
	if err = d.readJSON(optionsFile, &o); errors.Is(err, fs.ErrNotExist) {
		return o, nil
	}
	return o, err
}

// Addresses says where the nodes listen. It is remembered in the cluster's directory, and an empty value keeps the
// earlier one.
type Addresses struct {
	Host   string // name or IP address by which clients reach this host
	Listen string // address of the client ports; defaults to loopback if Host is loopback, or else to all addresses
	Ports  []inventory.Ports
}

// SaveOptions stores a in the inventory, which it creates if necessary, and in the options file.
func (d *Directory) SaveOptions(a Addresses) error {
	if err := d.writeNodeRows(formatRows(plannedNodes(d.Inventory, a.Host, a.Ports))); err != nil {
		return err
	}
	if a.Listen == "" {
		return nil
	}
	return d.writeJSON(optionsFile, savedOptions{Listen: a.Listen})
}

// Configure generates the configuration of the local nodes, and installs it unchecked. It changes no file if its input
// is unchanged.
func (c *Cluster) Configure(ctx context.Context) error {
	files, err := c.Generate(ctx, c.Inventory, nil /* natsConfs */)
	if err != nil {
		return err
	}
	for _, n := range c.LocalNodes() {
		if err := c.Install(n.Name, files[n.Name]); err != nil {
			return err
		}
	}
	return nil
}

// Generate returns the files of each local node for inv, by node, without installing them. It creates any missing keys
// and certificates. A node that is listed in natsConfs gets that text instead of the operator's nats.conf.
func (c *Cluster) Generate(ctx context.Context, inv *inventory.Inventory, natsConfs map[string]*string) (map[string][]remote.File, error) {
	saved, err := c.loadOptions()
	if err != nil {
		return nil, err
	}
	if err := c.createKeysOnce(); err != nil {
		return nil, err
	}

	level := c.Conversion().ReadLevel(ctx)
	withSpace := nodeconf.KeepSpace(inv, c.installedJetStreamConf()) // a reload can't lower the JetStream limits
	files := map[string][]remote.File{}
	for _, n := range c.LocalNodes() {
		if _, err := c.pki().Ensure(c.Issuer(), inv, n); err != nil {
			return nil, err
		}

		installed := c.RenderedLists(n)
		files[n.Name], err = nodeconf.Node{
			Inventory: withSpace, Name: n.Name, Secrets: c.Path("secrets"), PKI: c.pki(),
			Etc: c.Path(n.Name, "etc"), State: c.Path(n.Name, "state"), ListenHost: saved.Listen, Common: natsConfs[n.Name],
			ShowsLists:  nodeconf.MustShowLists(level, installed[nodeconf.NodeConf]),
			HasOwnRoute: nodeconf.NeedsOwnRoute(level, inv.Path, installed),
		}.Files()
		if err != nil {
			return nil, err
		}
	}
	return files, nil
}

// createKeysOnce creates the keys and the CAs, unless their directories exist.
func (d *Directory) createKeysOnce() error {
	return errors.Join(
		CreateDirOnce(d.Path("secrets"), func(dir string) error { _, err := nodeconf.Init(dir, d.Rand, false /* force */); return err }),
		CreateDirOnce(string(d.pki()), func(dir string) error { return pki.Dir(dir).Init(d.Issuer(), nil, false /* force */) }))
}

// Install writes files to a node's configuration directory. It makes no process load them.
func (d *Directory) Install(node string, files []remote.File) error {
	if err := os.MkdirAll(d.Path(node, "log"), 0o700); err != nil {
		return err
	}
	_, err := remote.Install(files, d.Path(node, "etc"))
	return err
}

// installedJetStreamConf returns the text of the file with the servers' storage limits, which is the same for all
// nodes. It is empty before the first start.
func (d *Directory) installedJetStreamConf() []byte {
	if len(d.LocalNodes()) == 0 {
		return nil
	}
	text, _ := os.ReadFile(d.Path(d.LocalNodes()[0].Name, "etc", nodeconf.JetStreamConf))
	return text
}

// Issuer returns the clock and the randomness for new certificates.
func (d *Directory) Issuer() pki.Issuer { return pki.Issuer{Now: d.Now(), Rand: d.Rand} }

// CreateDirOnce creates dir and lets fill populate it, unless dir exists. fill writes to a temporary directory that is
// then renamed, so that a crash or a full disk can't leave only some of the files.
func CreateDirOnce(dir string, fill func(dir string) error) error {
	if localfile.Exists(dir) {
		return nil
	}
	tempDir := dir + ".incomplete"
	if err := os.RemoveAll(tempDir); err != nil {
		return err
	}
	if err := fill(tempDir); err != nil {
		return err
	}
	return os.Rename(tempDir, dir)
}

// RenderedLists returns the generated files of a node that hold its lists of accounts and routes, by name.
func (d *Directory) RenderedLists(n inventory.Node) map[string][]byte {
	files := map[string][]byte{}
	for _, name := range []string{nodeconf.NodeConf, nodeconf.ListsConf, nodeconf.SecretsConf} {
		files[name], _ = os.ReadFile(d.Path(n.Name, "etc", name)) // missing before the first start
	}
	return files
}
