// Package target determines which cluster a command should act on, based on its flags, the user's profile and the
// working directory.
package target

import (
	"cmp"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/local"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
)

// ErrOneMachine means that a command that needs a cluster on separate hosts (scope Deployed) was given a local cluster.
var ErrOneMachine = errors.New("a cluster on one machine")

// Scope says on which clusters a command can work.
type Scope int

const (
	AnyCluster Scope = iota // on one host or on three
	Deployed                // only clusters whose nodes have their own hosts
	// NewDirectory is for a command that creates a cluster directory. Any profile belongs to another cluster, so it is
	// ignored.
	NewDirectory
)

// Files holds the paths of a cluster's files. In a Request, those that the operator didn't specify are empty.
type Files struct {
	Inventory string
	Secrets   string
	PKI       string
	LocalDir  string // contains the nodes' directories, if they are on this host
}

// Request is what a command line says about its cluster.
type Request struct {
	Files
	Scope Scope
}

// Settings are the global settings that identify a cluster.
type Settings struct {
	Profile        client.Profile
	IsProfileNamed bool        // given by a flag or environment variable, rather than being the default
	Reach          nodes.Reach // from the profile, unless flags or variables override it
}

// Cluster is the cluster that a command acts on.
type Cluster struct {
	Files
	Parsed *inventory.Inventory // nil if the inventory is missing or invalid: each command has its own error for that
	Local  *local.Cluster       // nil unless "unibusctl local up" runs all its nodes

	IsNamed          bool // a flag or environment variable specified the inventory
	IsProfileForeign bool // the selected profile is for another cluster
}

// Resolve determines which cluster a command acts on, by choosing an inventory, the file that describes a cluster. r
// holds what the command line says, and s the user's selected profile. The first of these applies:
//  1. the inventory that r names
//  2. the inventory of the local cluster that r names
//  3. the inventory in the working directory
//  4. the profile's inventory
//
// It returns a usage error if the choice is ambiguous, as when an explicitly given profile is for another cluster.
func Resolve(console dialog.Console, s Settings, r Request) (*Cluster, error) {
	c := &Cluster{Files: r.Files, IsNamed: r.Inventory != ""}
	switch requestedLocal := local.Find(console, r.LocalDir); {
	case c.IsNamed: // c.Inventory was already copied with r.Files
	case requestedLocal != nil:
		c.Inventory = requestedLocal.InventoryFile()
		c.IsNamed = true
	// Scope NewDirectory is for a command that creates a cluster. Its inventory goes into the working directory, so
	// that file needn't exist yet.
	case r.Scope == NewDirectory || localfile.Exists(inventory.FileName):
		c.Inventory = inventory.FileName
	default:
		c.Inventory = cmp.Or(s.inventoryPath(console), inventory.FileName)
	}

	c.fillDefaults(console)
	if r.Scope == NewDirectory {
		return c, nil // the cluster is only being created, so there is no profile or local cluster to check it against
	}

	c.IsProfileForeign = isForeign(s.Profile, c)
	return c, c.check(s, LocalInUse(console, s), r.Scope)
}

// fillDefaults completes c, given the path c.Inventory. The secrets and PKI directories default to those next to the
// inventory. It also parses the inventory, and sets c.Local if "unibusctl local up" runs the cluster.
//
// Finally it settles c.LocalDir, the directory that holds the nodes if they are on this host. It may clear a value that
// was meant for another cluster.
func (c *Cluster) fillDefaults(console dialog.Console) {
	inventoryDir := filepath.Dir(c.Inventory)
	c.Secrets = cmp.Or(c.Secrets, filepath.Join(inventoryDir, "secrets"))
	c.PKI = cmp.Or(c.PKI, filepath.Join(inventoryDir, "pki"))
	if inv, err := inventory.Read(c.Inventory); err == nil {
		c.Parsed = inv
	}
	if local.IsInventory(c.Inventory) {
		c.Local = local.Find(console, inventoryDir)
	}
	// c.LocalDir may be left over in the environment. For example, the user has sourced the env file of a local test
	// cluster, which sets UNIBUS_LOCAL, and now works on production. Drop such a value if it points away from this
	// inventory, and we can find the nodes without it: in c.Local, or through their ssh logins.
	isLocalDirFromEnv := c.LocalDir == console.Getenv("UNIBUS_LOCAL")
	hasSSHLogin := func(n inventory.Node) bool { return n.SSH != "" }
	knowsWhereNodesAre := c.Local != nil || (c.Parsed != nil && slices.ContainsFunc(c.Parsed.Nodes, hasSSHLogin))
	if isLocalDirFromEnv && knowsWhereNodesAre && !localfile.IsSameFile(inventoryDir, c.LocalDir) {
		c.LocalDir = ""
	}

	// The nodes of a local cluster are in that cluster's directory by default.
	if c.Local != nil {
		c.LocalDir = cmp.Or(c.LocalDir, c.Local.Dir)
	}
}

// check returns an error if the command line could mean two different clusters, or if the command can't work on this
// kind of cluster. localInUse is the local cluster that the settings point to, or nil.
func (c *Cluster) check(s Settings, localInUse *local.Cluster, scope Scope) error {
	differsFromLocal := localInUse != nil && !localfile.IsSameFile(c.Inventory, localInUse.InventoryFile())
	switch {
	case c.IsProfileForeign && s.IsProfileNamed: // the user chose a profile, and it is for another cluster
		next := "run the command without the profile, or specify its inventory with --inventory FILE"
		if profileInventory := inventoryBeside(s.Profile.OpsSeed); profileInventory != "" {
			next = bus.Command("run the command without the profile, or add --inventory %s", profileInventory)
		}
		problem := fmt.Sprintf("the profile %s is for the cluster at %s, but %s is for %s",
			s.Profile.Name, addressesOf(s.Profile.APIURLs), c.Inventory, c.describe())
		return &clierr.UsageError{Problem: problem, Next: next}
	case differsFromLocal && !c.IsNamed && scope == AnyCluster: // the inventory was only found here, not named by the user
		return clierr.Usagef("your profile is for the cluster in %s, but %s in the current directory is for another cluster: "+
			"choose one with --inventory FILE",
			localInUse.ShortDir(), inventory.FileName)
	case c.Local != nil && scope == Deployed:
		return bus.E(bus.Conflict, "%s is %w, but this command needs a cluster on three hosts", c.Local.ShortDir(), ErrOneMachine).
			WithHint("to apply its files: %s; to move it to three machines: unibusctl local grow --help", bus.ShellLiteral(c.Local.StartCommand()))
	}
	return nil
}

func (c *Cluster) describe() string {
	return fmt.Sprintf("the cluster %s at %s", c.Parsed.Cluster, addressesOf(c.Reach(c.Parsed).API))
}

// Reach returns the connection settings for the inventory's nodes, with the CA and keys from the cluster directory.
func (f Files) Reach(inv *inventory.Inventory) nodes.Reach {
	return nodes.Reach{
		CA: pki.Dir(f.PKI).CACert(pki.ClientCA), OpsSeed: filepath.Join(f.Secrets, "ops.nk"), SysSeed: filepath.Join(f.Secrets, "sys.nk"),
	}.ForInventory(inv)
}
