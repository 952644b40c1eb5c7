package cmdutil

import (
	"cmp"
	"path/filepath"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/gate"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/local"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/internal/wording"
)

// ClusterFiles names the files from which an operator manages a cluster. By default they are in one directory, the cluster
// directory: nodes.env, nats.conf, secrets/ and pki/.
type ClusterFiles struct {
	deploy.Options
	deploy.Sources

	IsDestinationTested bool // this command has already tested the backup destination from each node
}

// Flags returns the flags for the inventory, the keys and ssh. Call resolve after they are parsed.
func (f *ClusterFiles) Flags() []cli.Flag {
	return []cli.Flag{
		InventoryFlag(&f.Inventory),
		SecretsDirFlag(&f.Secrets),
		PKISourceFlag(&f.PKI),
		f.SSHFlag(),
	}
}

func SecretsDirFlag(to *string) cli.Flag {
	return &cli.StringFlag{Name: "secrets", Usage: "`DIR` containing the cluster's keys; default: secrets, next to nodes.env", Destination: to}
}

func PKISourceFlag(to *string) cli.Flag {
	return &cli.StringFlag{Name: "pki", Usage: "`DIR` containing the certificates; default: pki, next to nodes.env", Destination: to}
}

func (f *ClusterFiles) SSHFlag() cli.Flag {
	return &cli.StringFlag{Name: "ssh-config", TakesFile: true, Usage: "ssh configuration `FILE`, passed to ssh -F", Destination: &f.SSHConfig}
}

// ProgramFlags returns the flags of a command that installs binaries and systemd units.
func (f *ClusterFiles) ProgramFlags() []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{Name: "bin", Usage: "`DIR` containing the binaries to install; default: this release's binaries", Destination: &f.Bin},
		&cli.StringFlag{ // no default Value, because only an explicitly named directory must exist
			Name: "units", Destination: &f.Units,
			Usage: "`DIR` containing the systemd units (default " + deploy.DefaultUnitsDir + "); if the default is missing, this release's units are used",
		},
	}
}

// Resolve finds the cluster's directory, and fills in the paths that no flag has set. scope says which kinds of cluster
// the command accepts. If the inventory is valid, resolve also sets f.Log, the audit log for changes to the nodes.
func (f *ClusterFiles) Resolve(a *App, scope target.Scope) error {
	cluster, err := a.FindCluster(target.Request{Files: f.paths(), Scope: scope})
	if err != nil {
		return err
	}

	f.Inventory = cluster.Inventory
	f.Secrets = cluster.Secrets
	f.PKI = cluster.PKI
	if cluster.Parsed != nil {
		f.Log = NewAuditLog(a, f.Endpoints(a, cluster.Parsed))
	}
	return nil
}

func (f *ClusterFiles) paths() target.Files {
	return target.Files{Inventory: f.Inventory, Secrets: f.Secrets, PKI: f.PKI}
}

// Endpoints returns what is needed to connect to the nodes of inv: their addresses, and the keys in the cluster directory.
func (f *ClusterFiles) Endpoints(a *App, inv *inventory.Inventory) nodes.Reach {
	reach := f.paths().Reach(inv)
	reach.Timeout = a.Timeout
	return reach
}

// NewAuditLog returns the audit log in which changes to the nodes at reach are recorded.
func NewAuditLog(a *App, reach nodes.Reach) *operation.Log {
	return &operation.Log{
		Console: &a.Console, Reach: reach, Open: a.OpenPatiently,
		Key: func() (bus.UserKey, error) { return OwnKey(a) },
	}
}

// Dir returns the cluster directory.
func (f *ClusterFiles) Dir() string { return filepath.Dir(f.Inventory) }

// FindClusterFiles finds the cluster directory, and returns given with its empty paths filled in.
func FindClusterFiles(a *App, given target.Files) (target.Files, error) {
	// The pki commands must ignore UNIBUS_INVENTORY when --dir is given, so their flags don't read it. Apply it here
	// instead.
	given.Inventory = cmp.Or(given.Inventory, a.Getenv("UNIBUS_INVENTORY"))
	cluster, err := a.FindCluster(target.Request{Files: given})
	if err != nil {
		return given, err
	}

	// Fail if no flag or variable named an inventory, and the default one doesn't exist.
	if cluster.Parsed == nil && !cluster.IsNamed && !localfile.Exists(cluster.Inventory) {
		return given, &clierr.UsageError{
			Problem: "cannot find the cluster directory: there is no " + inventory.FileName + " here, and your profile doesn't lead to one",
			Next:    "run the command in the cluster directory, or add --inventory FILE",
		}
	}
	return cluster.Files, nil
}

// ResolveGivenInventory checks whether inventoryPath belongs to a local cluster, whose nodes are all on this host. If
// so, it sets access.Local to their directory, so that they are reached without ssh. It does nothing if inventoryPath
// is empty.
func ResolveGivenInventory(a *App, inventoryPath string, access *remote.Access) error {
	if inventoryPath == "" {
		return nil
	}
	cluster, err := a.FindCluster(target.Request{Inventory: inventoryPath, LocalDir: access.Local})
	if err == nil {
		access.Local = cluster.LocalDir
	}
	return err
}

func IgnoreIncompleteFlag(to *bool) cli.Flag {
	return &cli.BoolFlag{
		Name:  gate.IgnoreIncompleteFlag,
		Usage: "continue even if one node has the only complete copy of a stream; consumers may skip messages", Destination: to,
	}
}

func ParseNode(s string) (string, error) {
	if !inventory.IsName(s) {
		return "", bus.E(bus.Invalid, "%s is not a valid name of a node", wording.Quote(s))
	}
	return s, nil
}

// OpenLocalCluster opens the single-host cluster in dir, or in the default directory if dir is "".
func OpenLocalCluster(a *App, dir string) (*local.Cluster, error) {
	return local.Open(&a.Console, local.Options{Dir: dir, Rand: a.Rand, Live: a.OpenLiveAt, Log: NewAuditLog(a, nodes.Reach{})})
}

func SkipChecksFlag(to *bool) cli.Flag {
	return &cli.BoolFlag{Name: "skip-checks", Usage: "skip the operating system, clock, memory, disk and port checks on new hosts", Destination: to}
}
