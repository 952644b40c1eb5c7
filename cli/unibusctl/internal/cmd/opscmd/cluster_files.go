package opscmd

import (
	"cmp"
	"path/filepath"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/cli/unibusctl/internal/term"
)

// clusterFiles names the files from which an operator manages a cluster. By default they are in one directory, the cluster
// directory: nodes.env, nats.conf, secrets/ and pki/.
type clusterFiles struct {
	deploy.Options
	deploy.Sources

	isPlaceTried bool // this command has tried the place of backups from each node
}

// flags returns the flags for the inventory, the keys and ssh. Call resolve after they are parsed.
func (f *clusterFiles) flags() []cli.Flag {
	return []cli.Flag{
		cmdutil.InventoryFlag(&f.Inventory),
		secretsFlag(&f.Secrets),
		pkiSourceFlag(&f.PKI),
		f.sshFlag(),
	}
}

func secretsFlag(to *string) cli.Flag {
	return &cli.StringFlag{Name: "secrets", Usage: "`DIR` containing the cluster's keys; default: secrets, next to nodes.env", Destination: to}
}

func pkiSourceFlag(to *string) cli.Flag {
	return &cli.StringFlag{Name: "pki", Usage: "`DIR` containing the certificates; default: pki, next to nodes.env", Destination: to}
}

func (f *clusterFiles) sshFlag() cli.Flag {
	return &cli.StringFlag{Name: "ssh-config", TakesFile: true, Usage: "ssh configuration `FILE`, passed to ssh -F", Destination: &f.SSHConfig}
}

// programFlags returns the flags of a command that installs programs.
func (f *clusterFiles) programFlags() []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{Name: "bin", Usage: "`DIR` containing the binaries to install; default: this release's binaries", Destination: &f.Bin},
		&cli.StringFlag{ // it has no Value, because a directory that the operator names must exist
			Name: "units", Destination: &f.Units,
			Usage: "`DIR` containing the systemd units (default " + deploy.DefaultUnitsDir + "); if the default is missing, this release's units are used",
		},
	}
}

// resolve finds the cluster, and fills in the paths that no flag has set.
func (f *clusterFiles) resolve(a *cmdutil.App, scope target.Scope) error {
	c, err := a.FindCluster(target.Request{Files: f.paths(), Scope: scope})
	if err != nil {
		return err
	}
	f.Inventory = c.Inventory
	f.Secrets = c.Secrets
	f.PKI = c.PKI
	if c.Parsed != nil {
		f.Log = newAuditLog(a, f.reach(a, c.Parsed))
	}
	return nil
}

func (f *clusterFiles) paths() target.Files {
	return target.Files{Inventory: f.Inventory, Secrets: f.Secrets, PKI: f.PKI}
}

// reach returns the addresses of an inventory, with the keys of the cluster directory.
func (f *clusterFiles) reach(a *cmdutil.App, inv *inventory.Inventory) nodes.Reach {
	reach := f.paths().Reach(inv)
	reach.Timeout = a.Timeout
	return reach
}

// newAuditLog returns the log for the changes of the nodes at reach.
func newAuditLog(a *cmdutil.App, reach nodes.Reach) *operation.Log {
	return &operation.Log{
		Console: &a.Console, Reach: reach, Open: a.OpenPatiently,
		Key: func() (bus.UserKey, error) { return cmdutil.OwnKey(a) },
	}
}

// dir returns the cluster directory.
func (f *clusterFiles) dir() string { return filepath.Dir(f.Inventory) }

// findClusterFiles finds the cluster directory, and fills in the paths that named leaves empty. It reads UNIBUS_INVENTORY itself,
// because the pki commands ignore that variable when they have --dir.
func findClusterFiles(a *cmdutil.App, named target.Files) (target.Files, error) {
	named.Inventory = cmp.Or(named.Inventory, a.Getenv("UNIBUS_INVENTORY"))
	c, err := a.FindCluster(target.Request{Files: named})
	if err != nil {
		return named, err
	}
	if c.Parsed == nil && !c.IsNamed && !term.Exists(c.Inventory) {
		return named, &term.UsageError{
			Problem: "cannot find the cluster directory: there is no " + inventory.FileName + " here, and your profile doesn't lead to one",
			Next:    "run the command in the cluster directory, or add --inventory FILE",
		}
	}
	return c.Files, nil
}

// resolveNamed is for a command that reaches the nodes of an inventory only if a flag names one. It completes by.
func resolveNamed(a *cmdutil.App, inventoryPath string, by *remote.Access) error {
	if inventoryPath == "" {
		return nil
	}
	c, err := a.FindCluster(target.Request{Files: target.Files{Inventory: inventoryPath, LocalDir: by.Local}})
	if err == nil {
		by.Local = c.LocalDir
	}
	return err
}
