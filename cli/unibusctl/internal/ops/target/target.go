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
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/local"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/term"
)

// ErrOneMachine refuses a local cluster in the scope Deployed.
var ErrOneMachine = errors.New("a cluster on one machine")

// Scope says on which clusters a command can work.
type Scope int

const (
	AnyCluster Scope = iota // on one machine or on three
	Deployed                // only on nodes that have machines of their own
	// NewDirectory is for a command that makes a cluster directory. The profile is then that of another cluster, and does not count.
	NewDirectory
)

// Files are the paths of a cluster. In a Request, those that the operator has not named are empty.
type Files struct {
	Inventory string
	Secrets   string
	PKI       string
	LocalDir  string // has the nodes' directories, if they are on this machine
}

// Request is what a command line says about its cluster.
type Request struct {
	Files
	Scope Scope
}

// Settings are the global settings that lead to a cluster.
type Settings struct {
	Profile        client.Profile
	IsProfileNamed bool        // by a flag or a variable, and not merely selected
	Reach          nodes.Reach // from the profile, unless flags or variables override it
}

// Cluster is the cluster that a command means.
type Cluster struct {
	Files
	Parsed *inventory.Inventory // nil if the inventory is missing or invalid: each command has its own error for that
	Local  *local.Cluster       // nil unless local up runs all its nodes

	IsNamed          bool // a flag or a variable has named the inventory
	IsProfileForeign bool // the selected profile is for another cluster
}

// Resolve returns the cluster of the first inventory among these: the one that is named, that of a named local cluster, the one in
// the working directory, and that of the profile. It returns a usage error if a named profile is for another cluster.
func Resolve(console *term.Console, s Settings, r Request) (*Cluster, error) {
	c := &Cluster{Files: r.Files, IsNamed: r.Inventory != ""}
	switch namedLocal := local.Find(console, r.LocalDir); {
	case c.IsNamed:
	case namedLocal != nil:
		c.Inventory = namedLocal.InventoryFile()
		c.IsNamed = true
	case r.Scope == NewDirectory || term.Exists(inventory.FileName):
		c.Inventory = inventory.FileName
	default:
		c.Inventory = cmp.Or(s.inventoryPath(console), inventory.FileName)
	}
	c.complete(console)
	if r.Scope == NewDirectory {
		return c, nil
	}
	c.IsProfileForeign = isForeign(s.Profile, c)
	return c, c.check(s, LocalInUse(console, s), r.Scope)
}

func (c *Cluster) complete(console *term.Console) {
	dir := filepath.Dir(c.Inventory)
	c.Secrets = cmp.Or(c.Secrets, filepath.Join(dir, "secrets"))
	c.PKI = cmp.Or(c.PKI, filepath.Join(dir, "pki"))
	if inv, err := inventory.Read(c.Inventory); err == nil {
		c.Parsed = inv
	}
	if local.IsInventory(c.Inventory) {
		c.Local = local.Find(console, dir)
	}
	// The file env of a local cluster sets the variable, and says nothing about an inventory of other nodes.
	isOnlyVariable := c.LocalDir == console.Getenv("UNIBUS_LOCAL")
	hasLogin := func(n inventory.Node) bool { return n.SSH != "" }
	knowsItsPlace := c.Local != nil || (c.Parsed != nil && slices.ContainsFunc(c.Parsed.Nodes, hasLogin))
	if isOnlyVariable && knowsItsPlace && !term.IsSameFile(dir, c.LocalDir) {
		c.LocalDir = ""
	}
	if c.Local != nil {
		c.LocalDir = cmp.Or(c.LocalDir, c.Local.Dir)
	}
}

// check refuses a command line that could mean two clusters, or a cluster on which the command cannot work. inUse may be nil.
func (c *Cluster) check(s Settings, inUse *local.Cluster, scope Scope) error {
	isBesideLocal := inUse != nil && !term.IsSameFile(c.Inventory, inUse.InventoryFile())
	switch {
	case c.IsProfileForeign && s.IsProfileNamed:
		next := "run the command without the profile, or specify its inventory with --inventory FILE"
		if own := inventoryBeside(s.Profile.OpsSeed); own != "" {
			next = bus.Command("run the command without the profile, or add --inventory %s", own)
		}
		problem := fmt.Sprintf("the profile %s is for the cluster at %s, but %s is for %s", s.Profile.Name, addressesOf(s.Profile.APIURLs), c.Inventory, c.describe())
		return &term.UsageError{Problem: problem, Next: next}
	case isBesideLocal && !c.IsNamed && scope == AnyCluster:
		return term.Usagef("your profile is for the cluster in %s, but %s in the current directory is for another cluster: "+
			"choose one with --inventory FILE",
			inUse.ShortDir(), inventory.FileName)
	case c.Local != nil && scope == Deployed:
		return bus.E(bus.Conflict, "%s is %w, but this command needs a cluster on three hosts", c.Local.ShortDir(), ErrOneMachine).
			WithHint("to apply its files: %s; to move it to three machines: unibusctl local grow --help", bus.ShellLiteral(c.Local.StartCommand()))
	}
	return nil
}

func (c *Cluster) describe() string {
	return fmt.Sprintf("the cluster %s at %s", c.Parsed.Cluster, addressesOf(c.Reach(c.Parsed).API))
}

// Reach returns the addresses of an inventory, with the keys of the cluster directory.
func (f Files) Reach(inv *inventory.Inventory) nodes.Reach {
	return nodes.Reach{
		CA: pki.Dir(f.PKI).CACert(pki.ClientCA), OpsSeed: filepath.Join(f.Secrets, "ops.nk"), SysSeed: filepath.Join(f.Secrets, "sys.nk"),
	}.ForInventory(inv)
}
