package opscmd

import (
	"cmp"
	"path/filepath"

	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
)

// clusterFiles names the files from which an operator manages a cluster. By default they are in one directory, the cluster
// directory: nodes.env, nats.conf, secrets/ and pki/.
type clusterFiles struct {
	deploy.Options
	deploy.Sources
}

// flags returns the flags for the inventory, the keys and ssh. Call applyDefaults after they are parsed.
func (f *clusterFiles) flags() []cli.Flag {
	return []cli.Flag{
		f.inventoryFlag(),
		&cli.StringFlag{Name: "secrets", Usage: "`DIR` of the keys; default: secrets, beside the inventory", Destination: &f.Secrets},
		&cli.StringFlag{Name: "pki", Usage: "`DIR` of the certificates; default: pki, beside the inventory", Destination: &f.PKI},
		f.sshFlag(),
	}
}

func (f *clusterFiles) inventoryFlag() cli.Flag {
	return &cli.StringFlag{
		Name: "inventory", TakesFile: true, EnvVars: []string{"UNIBUS_INVENTORY"},
		Usage: "`FILE` with the nodes; default: nodes.env", Destination: &f.Inventory,
	}
}

func (f *clusterFiles) sshFlag() cli.Flag {
	return &cli.StringFlag{Name: "ssh-config", TakesFile: true, Usage: "`FILE` for ssh -F", Destination: &f.SSHConfig}
}

// programFlags returns the flags of a command that installs programs.
func (f *clusterFiles) programFlags() []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{Name: "bin", Usage: "`DIR` of the programs for the nodes; default: those of this release", Destination: &f.Bin},
		&cli.StringFlag{ // it has no Value, because a directory that the operator names must exist
			Name: "units", Destination: &f.Units,
			Usage: "`DIR` of the systemd units (default " + deploy.DefaultUnitsDir + "); without one, those of this release",
		},
	}
}

// applyDefaults fills in the paths that no flag has set.
func (f *clusterFiles) applyDefaults(a *cmdutil.App) {
	f.Inventory = cmp.Or(f.Inventory, cmdutil.DefaultInventory(a))
	f.Secrets = cmp.Or(f.Secrets, filepath.Join(f.dir(), "secrets"))
	f.PKI = cmp.Or(f.PKI, filepath.Join(f.dir(), "pki"))
}

// dir returns the cluster directory.
func (f *clusterFiles) dir() string { return filepath.Dir(f.Inventory) }
