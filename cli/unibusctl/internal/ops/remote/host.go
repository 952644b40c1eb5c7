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
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/internal/wording"
)

// Access says how to reach the nodes of an inventory: over ssh, or in a local directory.
type Access struct {
	SSHConfig string // file for ssh -F; empty: the operator's own
	Local     string // a local directory with the nodes' files in Local/NODE; empty: use ssh

	hasExplicitLogin bool
}

// WithExplicitLogin returns a copy of a for hosts whose ssh logins were given on the command line. The operator's saved
// logins don't override those.
func (a Access) WithExplicitLogin() Access {
	a.hasExplicitLogin = true
	return a
}

// Host gives access to one node's files, either over ssh or in a local directory. It is not safe for concurrent use.
type Host struct {
	inventory.Node
	EtcDir, State string // directories for configuration and data
	transport     Access
	inventoryPath string           // path of the inventory, for error messages
	peers         []inventory.Node // all nodes of the inventory
}

// Hosts returns a Host for each node, in inventory order. It checks that each node has its local directory or its own
// ssh login, but doesn't connect.
func Hosts(inv *inventory.Inventory, access Access) ([]*Host, error) {
	var hosts []*Host
	nodeByLogin := map[string]string{}
	for _, n := range inv.Nodes {
		h := &Host{Node: n, EtcDir: EtcDir, State: State, transport: access, inventoryPath: inv.Path, peers: inv.Nodes}
		hosts = append(hosts, h)

		if access.Local != "" {
			h.EtcDir = filepath.Join(access.Local, n.Name, "etc")
			h.State = filepath.Join(access.Local, n.Name, "state")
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
		if other := nodeByLogin[n.SSH]; other != "" {
			return nil, bus.E(bus.Invalid, "%s:%d: %s and %s are the same machine %s"+
				", but each node needs its own host", inv.Path, n.Line, other, n.Name, n.SSH).
				WithHint("give each node its own machine")
		}
		nodeByLogin[n.SSH] = n.Name
	}
	return hosts, nil
}

// HostAt returns the host at [USER@]HOST, for a caller that has no inventory yet.
func HostAt(address string, access Access) (*Host, error) {
	if !inventory.IsLogin(address) {
		return nil, clierr.Usagef("the ssh login %s is not in the form [USER@]HOST", wording.Quote(address))
	}
	return &Host{Name: address, SSH: address, EtcDir: EtcDir, State: State, transport: access.WithExplicitLogin()}, nil
}

// IsLocal reports whether the node is a local directory rather than a remote host. Such a node has no systemd units.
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
		return PlanInstall(files, h.EtcDir)
	}

	probe, err := h.Probe(ctx, files)
	if err != nil {
		return nil, err
	}
	if probe.Name == "" {
		return nil, bus.E(bus.Conflict, "unibus was never deployed to host %s, but the inventory lists that host as %s", h.SSH,
			h.Name).WithHint("for a new cluster: unibusctl cluster init; for an added node: unibusctl cluster apply")
	}
	return probe.Changes, h.CheckDeployable(probe)
}

// Read returns the contents of the named files on the node, keyed by name. Names are interpreted like File.Name. Missing files
// are omitted.
func (h *Host) Read(ctx context.Context, names ...string) (map[string][]byte, error) {
	if !h.IsLocal() {
		return h.readBySSH(ctx, names)
	}

	contents := map[string][]byte{}
	for _, name := range names {
		data, err := os.ReadFile(filepath.Join(h.EtcDir, name))
		if errors.Is(err, fs.ErrNotExist) {
			continue
		}
		if err != nil {
			return nil, fmt.Errorf("cannot read the files of node %s: %w", h.Name, err)
		}
		contents[name] = data
	}
	return contents, nil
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

// All returns the text after the first word of every line that starts with kind.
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
	Name        string `json:"unit" doc:"The systemd unit, or - for an unreachable node."`
	State       string `json:"state" doc:"The state from systemd, or unreachable."`
	StaleReason string `json:"stale" doc:"Which of the unit's files have changed since it started: program, environment or credentials."`
	Restarts    string `json:"restarts" doc:"How many times systemd has restarted the unit."`
	Status      string `json:"status" doc:"The service's own status text."`
}

// IsCurrent reports whether the unit is running with the files that are on disk.
func (u Unit) IsCurrent() bool { return u.State == "active" && u.StaleReason == "" }

// IsPacingPending reports whether connection pacing is installed on the node, but has not been started yet. o must be the output of the
// script's report or due function.
func (o ScriptOutput) IsPacingPending() bool { return o.Get("pacing") == "pending" }

// Units parses the systemd units in the output of the script's report, start or restart function.
func (o ScriptOutput) Units() []Unit {
	var units []Unit
	for _, line := range o {
		// The line is "unit NAME STATE STALE_REASON RESTARTS [STATUS]", and the status may contain spaces.
		rest, ok := strings.CutPrefix(line, "unit ")
		fields := strings.SplitN(rest, " ", 5)
		if !ok || len(fields) < 4 {
			continue
		}

		u := Unit{Name: "unibus-" + fields[0], State: fields[1], StaleReason: fields[2], Restarts: fields[3], Status: strings.Join(fields[4:], "")}
		if u.StaleReason == "no" {
			u.StaleReason = ""
		}
		units = append(units, u)
	}
	return units
}

// Probe describes the state of a remote node before a deployment. Host.Probe returns it.
type Probe struct {
	Name             string           // name of the node that is deployed there; empty if none
	Arch             string           // architecture, as uname -m prints it
	MachineID        string           // its machine-id, or "unknown"
	MissingPrograms  []string         // missing programs that a deployment needs
	StageInterrupted bool             // an earlier deployment was interrupted while installing files
	FreeBytes        map[string]int64 // free bytes by directory
	Changes          []Change         // the files that differ, in the order in which they were given
	AppStreams       []bus.AppStream  // the streams of application accounts in its store
}

// Probe inspects the node before a deployment, and compares its files with the given ones. It changes nothing.
func (h *Host) Probe(ctx context.Context, files []File) (*Probe, error) {
	scriptArgs := []string{"probe"}
	for _, file := range files {
		scriptArgs = append(scriptArgs, file.Target().Path)
	}
	output, err := h.Run(ctx, scriptArgs...)
	if err != nil {
		return nil, err
	}

	probe := &Probe{
		Name: output.Get("node"), Arch: output.Get("arch"), MachineID: output.Get("machine"),
		StageInterrupted: output.Get("unfinished") != "", FreeBytes: map[string]int64{}, AppStreams: output.AppStreams(),
	}

	existing := map[string]remoteFile{}
	for _, line := range output {
		fields := strings.Fields(line)
		switch {
		case len(fields) == 2 && fields[0] == "missing":
			probe.MissingPrograms = append(probe.MissingPrograms, fields[1])
		case len(fields) == 3 && fields[0] == "free": // free KIB DIRECTORY
			kib, err := strconv.ParseInt(fields[1], 10, 64)
			if err != nil {
				return nil, bus.E(bus.Internal, "%s: cannot parse the free disk space that the node reported: %s", h.Name, wording.Quote(line))
			}
			probe.FreeBytes[fields[2]] = kib << 10
		case len(fields) == 5 && fields[0] == "file": // file CHECKSUM MODE OWNER PATH
			existing[fields[4]] = remoteFile{sum: fields[1], mode: fields[2], owner: fields[3]}
		}
	}

	probe.Changes = diffFiles(files, existing)
	return probe, nil
}

// remoteFile is the state of a file on a node.
type remoteFile struct{ sum, mode, owner string }

// diffFiles returns the changes that a node needs in order to have files. existing describes the node's current files,
// by path.
func diffFiles(files []File, existing map[string]remoteFile) []Change {
	changes := []Change{}
	for _, f := range files {
		change := Change{File: f, Target: f.Target()}
		current, exists := existing[change.Target.Path]
		switch {
		case !exists && f.ReplaceOnly: // this file is only ever replaced, never created
		case !exists:
			change.Action = "create"
		case f.CreateOnly: // this file is only ever created, never changed
		case current.sum != f.checksum():
			change.Action = "replace"
		case current.mode != strconv.FormatInt(int64(change.Target.Mode), 8) || current.owner != change.Target.Owner:
			change.Action = "owner" // only the mode or owner differs
		}
		if change.Action != "" {
			changes = append(changes, change)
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

// checkFreeSpace returns an error if the node has too little disk space for p.Changes. It counts each file three times:
// the transferred file, its copy beside the target, and the backup of the replaced file. Usually all directories share
// a file system, so /var/lib needs space for all three.
func (h *Host) checkFreeSpace(p *Probe) error {
	neededBytes := map[string]int64{}
	for _, c := range p.Changes {
		size := int64(len(c.Data))
		neededBytes["/var/lib"] += 3 * size
		if strings.HasPrefix(c.Target.Path, "/usr/") {
			neededBytes["/usr"] += size
		} else {
			neededBytes["/etc"] += size
		}
	}

	for _, dir := range []string{"/var/lib", "/usr", "/etc"} {
		if needed := neededBytes[dir]; needed > 0 && p.FreeBytes[dir] < needed+minFreeBytes {
			return bus.E(bus.Conflict, "node %s has %d MiB free in %s, but the new files need %d MiB", h.Name, p.FreeBytes[dir]>>20, dir,
				(needed+minFreeBytes)>>20).
				WithHint("free some disk space on %s", h.SSH)
		}
	}
	return nil
}

// outputOfLocal runs "unibusctl local node VERB NODE ARGS..." for a node in a local directory, and returns its output.
func (h *Host) outputOfLocal(ctx context.Context, verb string, args ...string) (string, error) {
	self, err := os.Executable()
	if err != nil {
		return "", fmt.Errorf("cannot find the binary: %w", err)
	}

	cmd := exec.CommandContext(ctx, self,
		append([]string{"local", "node", "--quiet", "--dir", h.transport.Local, verb, h.Name}, args...)...)
	output, err := cmd.CombinedOutput()
	if err != nil {
		problem, _, _ := strings.Cut(string(output), "\n") // a hint may follow
		return "", h.commandError(ctx, dialog.Program, err, strings.TrimPrefix(problem, dialog.Program+": "))
	}
	return string(output), nil
}
