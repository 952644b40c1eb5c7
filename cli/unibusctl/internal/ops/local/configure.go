package local

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"slices"

	"unibus.internal/bus"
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

// Configure creates any missing keys and certificates, and generates the configuration of the local nodes. It changes
// no file if its input is unchanged.
func (c *Cluster) Configure(ctx context.Context) error {
	return c.configureKeepingLimits(ctx, c.installedJetStreamConf())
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

// configureKeepingLimits creates any missing keys and certificates, and writes the configuration of the local nodes.
// installedLimits is the text of the JetStream limits that the servers have now. The new limits won't be lower, because
// a reload can't lower them.
func (c *Cluster) configureKeepingLimits(ctx context.Context, installedLimits []byte) error {
	saved, err := c.loadOptions()
	if err != nil {
		return err
	}

	// Create the keys and the CAs, unless their directories exist.
	err = errors.Join(
		CreateDirOnce(c.Path("secrets"), func(dir string) error { _, err := nodeconf.Init(dir, c.Rand, false /* force */); return err }),
		CreateDirOnce(string(c.pki()), func(dir string) error { return pki.Dir(dir).Init(c.Issuer(), nil, false /* force */) }))
	if err != nil {
		return err
	}

	level := c.ReadLevel(ctx)
	for _, n := range c.LocalNodes() {
		// Give the node valid certificates.
		if _, err := c.pki().Ensure(c.Issuer(), c.Inventory, n); err != nil {
			return err
		}

		etc := c.Path(n.Name, "etc")
		installed := c.renderedLists(n)

		// Generate the node's files. KeepSpace raises the inventory's storage totals to installedLimits. Common is
		// normally nil, which selects the operator's nats.conf. While an edit of that file is held back from this node,
		// it is the last text that worked.
		files, err := nodeconf.Node{
			Inventory: nodeconf.KeepSpace(c.Inventory, installedLimits), Name: n.Name, Secrets: c.Path("secrets"), PKI: c.pki(),
			Etc: etc, State: c.Path(n.Name, "state"), ListenHost: saved.Listen, Common: c.natsConfEdit.lastGoodByNode[n.Name],
			ShowsLists:  nodeconf.MustShowLists(level, installed[nodeconf.NodeConf]),
			HasOwnRoute: nodeconf.NeedsOwnRoute(level, c.Inventory.Path, installed),
		}.Files()
		if err != nil {
			return err
		}

		if err := os.MkdirAll(c.Path(n.Name, "log"), 0o700); err != nil {
			return err
		}
		if _, err := remote.Install(files, etc, false /* dryRun */); err != nil {
			return err
		}
	}
	return nil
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

// renewCertificates replaces the local nodes' certificates if they expire soon, and makes nats-server reload them. The
// Membership service notices the new files automatically.
func (c *Cluster) renewCertificates() error {
	edited := c.serversWithEditedLocalConf()
	var blocked error
	for _, n := range c.LocalNodes() {
		if _, err := c.pki().Ensure(c.Issuer(), c.Inventory, n); err != nil {
			return err
		}

		files, err := c.pki().NodeFiles(c.Inventory.Path, n.Name)
		if err != nil {
			return err
		}

		// A reload would also load an edited local.conf, unchecked. In that case, only find out whether a renewal is due.
		isBlocked := slices.Contains(edited, n.Name)
		changes, err := remote.Install(files, c.Path(n.Name, "etc"), isBlocked /* dryRun */)
		switch {
		case err != nil:
			return err
		case len(changes) == 0:
			continue
		case isBlocked:
			blocked = bus.E(bus.Conflict, "the certificates of %s expire soon, but were not renewed, because that would load your edit of %s",
				n.Name, c.localConfFile(n.Name)).WithHint("undo the edit, or apply it by restarting the service or container that runs the cluster")
			continue
		}

		c.Infof("renewed the certificates of %s", n.Name)
		if err := c.reloadServer(n.Name); err != nil {
			return err
		}
	}
	return blocked
}
