package remote

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/term"
)

// Access says how to reach the nodes of an inventory: over ssh, or in a local directory.
type Access struct {
	SSHConfig string // file for ssh -F; empty: the operator's own
	Local     string // a directory of this machine with the nodes' files in Local/NODE; empty: use ssh

	isTyped bool
}

// Typed returns the access to machines whose logins are from the command line, so that no saved login replaces them.
func (a Access) Typed() Access {
	a.isTyped = true
	return a
}

// Host gives access to the files of one node, over ssh or in a directory of this
// machine. It is not safe for concurrent use.
type Host struct {
	inventory.Node
	EtcDir, State string // directories for configuration and data
	transport     Access
	inventoryPath string           // path of the inventory, for error messages
	peers         []inventory.Node // all nodes of the inventory
}

// Hosts returns all nodes in the order of the inventory. It does not connect to
// them.
func Hosts(inv *inventory.Inventory, by Access) ([]*Host, error) {
	var out []*Host
	seen := map[string]string{}
	for _, n := range inv.Nodes {
		h := &Host{Node: n, EtcDir: EtcDir, State: State, transport: by, inventoryPath: inv.Path, peers: inv.Nodes}
		out = append(out, h)
		if by.Local != "" {
			h.EtcDir = filepath.Join(by.Local, n.Name, "etc")
			h.State = filepath.Join(by.Local, n.Name, "state")
			if _, err := os.Stat(filepath.Join(h.EtcDir, "tls")); err != nil {
				return nil, bus.E(bus.NotFound, "%s is not the directory of a node: %w", h.EtcDir,
					err).WithHint("set --local DIR to the output directory of config render, which contains DIR/NODE/etc")
			}
			continue
		}
		if n.SSH == "" {
			return nil, bus.E(bus.Invalid, "%s:%d: %s: ssh=USER@HOST is missing", inv.Path, n.Line,
				n.Name).WithHint("add it to the node's row in the inventory")
		}
		if other := seen[n.SSH]; other != "" {
			return nil, bus.E(bus.Invalid, "%s:%d: %s and %s are the same machine %s"+
				", but each node needs its own host", inv.Path, n.Line, other, n.Name, n.SSH).
				WithHint("give each node its own machine")
		}
		seen[n.SSH] = n.Name
	}
	return out, nil
}

// HostAt returns the machine at [USER@]HOST, for a caller that has no inventory yet.
func HostAt(address string, by Access) (*Host, error) {
	if !inventory.IsLogin(address) {
		return nil, term.Usagef("the ssh login %s is not in the form [USER@]HOST", term.Quote(address))
	}
	return &Host{Node: inventory.Node{Name: address, SSH: address}, EtcDir: EtcDir, State: State, transport: by.Typed()}, nil
}

// IsLocal reports whether the node is a directory of this machine. Such a node has
// no systemd units.
func (h *Host) IsLocal() bool { return h.transport.Local != "" }

// Change is a file that must be installed or fixed on a node, because the node's copy is missing or differs.
type Change struct {
	File
	Target Target
	Action string // create, replace, or owner if only owner or mode differ
}

// Compare returns the changes needed for the node to have the given files. It returns an error if the node's deployed name
// differs from the inventory, or if the changes cannot be installed there.
func (h *Host) Compare(ctx context.Context, files []File) ([]Change, error) {
	if h.IsLocal() {
		return Install(files, h.EtcDir, true)
	}
	p, err := h.Probe(ctx, files)
	if err != nil {
		return nil, err
	}
	if p.Name == "" {
		return nil, bus.E(bus.Conflict, "unibus was never deployed to host %s, but the inventory lists that host as %s", h.SSH,
			h.Name).WithHint("for a new cluster: unibusctl cluster init; for an added node: unibusctl cluster apply")
	}
	return p.Changes, h.CheckDeployable(p)
}

// Read returns the contents of the named files on the node, keyed by name. Names are interpreted like File.Name. Missing files
// are omitted.
func (h *Host) Read(ctx context.Context, names ...string) (map[string][]byte, error) {
	if !h.IsLocal() {
		return h.readBySSH(ctx, names)
	}
	out := map[string][]byte{}
	for _, name := range names {
		data, err := os.ReadFile(filepath.Join(h.EtcDir, name))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("cannot read the files of node %s: %w", h.Name, err)
		}
		out[name] = data
	}
	return out, nil
}

// BackupID returns the id of the backups that one run makes on the nodes. The ids
// sort by time.
func BackupID(now time.Time) string { return now.UTC().Format("20060102T150405.000Z") }

// ScriptOutput holds the lines printed by node.sh, the script that runs on a node. The first word of each line says what kind
// of line it is.
type ScriptOutput []string

// Get returns the text after the first word of the first line that starts with kind, or "" if there is no such line.
func (o ScriptOutput) Get(kind string) string {
	for _, l := range o {
		if rest, ok := strings.CutPrefix(l, kind+" "); ok {
			return rest
		}
	}
	return ""
}

// All is like Get, for every such line.
func (o ScriptOutput) All(kind string) (texts []string) {
	for _, l := range o {
		if rest, ok := strings.CutPrefix(l, kind+" "); ok {
			texts = append(texts, rest)
		}
	}
	return texts
}

// Unit is a systemd unit of unibus on one node.
type Unit struct {
	Name        string `json:"unit"`
	State       string `json:"state"`    // in the words of systemd: active, failed, ...
	StaleReason string `json:"stale"`    // program, environment or credentials, if that has changed since the unit started; else ""
	Restarts    string `json:"restarts"` // number of restarts by systemd
	Status      string `json:"status"`   // status text that the service reports
}

// IsCurrent reports whether the unit is running with the files that are on disk.
func (u Unit) IsCurrent() bool { return u.State == "active" && u.StaleReason == "" }

// IsPacingPending reports whether connection pacing is installed on the node, but has not been started yet. o must be the output of the
// script's report or due function.
func (o ScriptOutput) IsPacingPending() bool { return o.Get("pacing") == "pending" }

// Units returns the units in the output of the script's report, start or restart function.
func (o ScriptOutput) Units() []Unit {
	var out []Unit
	for _, l := range o {
		rest, ok := strings.CutPrefix(l, "unit ")
		f := strings.SplitN(rest, " ", 5)
		if !ok || len(f) < 4 {
			continue
		}
		u := Unit{Name: "unibus-" + f[0], State: f[1], StaleReason: f[2], Restarts: f[3], Status: strings.Join(f[4:], "")}
		if u.StaleReason == "no" {
			u.StaleReason = ""
		}
		out = append(out, u)
	}
	return out
}

// Probe describes the state of a remote node before a deployment. Host.Probe returns it.
type Probe struct {
	Name             string           // name of the node that is deployed there; empty if none
	Arch             string           // architecture, as uname -m prints it
	MachineID        string           // its machine-id, or "unknown"
	MissingPrograms  []string         // missing programs that a deployment needs
	StageInterrupted bool             // a stage was interrupted there
	FreeBytes        map[string]int64 // free bytes by directory
	Changes          []Change         // the files that differ, in the order in which they were given
	AppStreams       []bus.AppStream  // the streams of application accounts in its store
}

// Probe inspects the node before a deployment and compares its files with the given ones. It changes nothing.
func (h *Host) Probe(ctx context.Context, files []File) (*Probe, error) {
	words := []string{"probe"}
	for _, f := range files {
		words = append(words, f.Target().Path)
	}
	output, err := h.Run(ctx, words...)
	if err != nil {
		return nil, err
	}
	p := &Probe{
		Name: output.Get("node"), Arch: output.Get("arch"), MachineID: output.Get("machine"),
		StageInterrupted: output.Get("unfinished") != "", FreeBytes: map[string]int64{}, AppStreams: output.AppStreams(),
	}
	existing := map[string]remoteFile{}
	for _, l := range output {
		f := strings.Fields(l)
		switch {
		case len(f) == 2 && f[0] == "missing":
			p.MissingPrograms = append(p.MissingPrograms, f[1])
		case len(f) == 3 && f[0] == "free":
			kib, err := strconv.ParseInt(f[1], 10, 64)
			if err != nil {
				return nil, bus.E(bus.Internal, "%s: cannot parse the free disk space that the node reported: %s", h.Name, term.Quote(l))
			}
			p.FreeBytes[f[2]] = kib << 10
		case len(f) == 5 && f[0] == "file":
			existing[f[4]] = remoteFile{sum: f[1], mode: f[2], owner: f[3]}
		}
	}
	p.Changes = diffFiles(files, existing)
	return p, nil
}

// remoteFile is the state of a file on a node.
type remoteFile struct{ sum, mode, owner string }

func diffFiles(files []File, existing map[string]remoteFile) []Change {
	changes := []Change{}
	for _, f := range files {
		c := Change{File: f, Target: f.Target()}
		remote, ok := existing[c.Target.Path]
		switch {
		case !ok && f.ReplaceOnly:
		case !ok:
			c.Action = "create"
		case f.CreateOnly:
		case remote.sum != f.checksum():
			c.Action = "replace"
		case remote.mode != strconv.FormatInt(int64(c.Target.Mode), 8) || remote.owner != c.Target.Owner:
			c.Action = "owner"
		}
		if c.Action != "" {
			changes = append(changes, c)
		}
	}
	return changes
}

// CheckDeployable returns an error if p shows that the node is deployed under a different name, lacks a required program, or
// has too little disk space for the changes.
func (h *Host) CheckDeployable(p *Probe) error {
	switch {
	case len(p.MissingPrograms) > 0:
		return bus.E(bus.Invalid, "a required program is missing: node %s has no %s",
			h.Name, strings.Join(p.MissingPrograms, ", ")).WithHint("install what is missing with " +
			"the host's package manager")
	case p.Name != "" && p.Name != h.Name:
		return bus.E(bus.Conflict, "host %s is node %s already, but the inventory at %s:%d calls it %s: "+
			"using the same data under two node names would split the cluster",
			h.SSH, p.Name, h.inventoryPath, h.Line, h.Name).
			WithHint("correct the rows of the inventory")
	}
	return h.checkFreeSpace(p)
}

// minFreeBytes is the disk space that must remain free on a node after files are deployed. A full disk stops the servers, and
// with them the bus.
const minFreeBytes = 64 << 20

// checkFreeSpace returns an error if the node has too little disk space for p.Changes. It counts each file three times: the
// transferred file, its copy beside the target, and the backup of the replaced file. Usually all directories share a file
// system, so /var/lib needs space for all three.
func (h *Host) checkFreeSpace(p *Probe) error {
	need := map[string]int64{}
	for _, c := range p.Changes {
		size := int64(len(c.Data))
		need["/var/lib"] += 3 * size
		if strings.HasPrefix(c.Target.Path, "/usr/") {
			need["/usr"] += size
		} else {
			need["/etc"] += size
		}
	}
	for _, dir := range []string{"/var/lib", "/usr", "/etc"} {
		if want := need[dir]; want > 0 && p.FreeBytes[dir] < want+minFreeBytes {
			return bus.E(bus.Conflict, "node %s has %d MiB free in %s, but the new files need %d MiB", h.Name, p.FreeBytes[dir]>>20, dir,
				(want+minFreeBytes)>>20).
				WithHint("free some disk space on %s", h.SSH)
		}
	}
	return nil
}

func (h *Host) outputOfLocal(ctx context.Context, verb string, args ...string) (string, error) {
	self, err := os.Executable()
	if err != nil {
		return "", fmt.Errorf("cannot find the binary: %w", err)
	}
	cmd := exec.CommandContext(ctx, self, append([]string{"local", "node", "--quiet", "--dir", h.transport.Local, verb, h.Name}, args...)...)
	output, err := cmd.CombinedOutput()
	if err != nil {
		problem, _, _ := strings.Cut(string(output), "\n") // a hint may follow
		return "", h.commandError(ctx, term.Program, err, strings.TrimPrefix(problem, term.Program+": "))
	}
	return string(output), nil
}
