package local

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/wording"
)

const (
	// Loopback is the address at which this host always reaches its nodes.
	Loopback = "127.0.0.1"
	// inventoryMark starts the inventory of a local cluster. It distinguishes that file from a deployed cluster's
	// inventory, which must never be rewritten.
	inventoryMark  = "# Local cluster"
	emptyInventory = inventoryMark + ": all nodes on this machine, each with ports of its own.\n" +
		"# unibusctl local writes the rows of the nodes. Other settings, such as STORAGE_GB, are yours.\n" +
		"UNIBUS_CLUSTER=unibus\nROUTE_NETWORK=private\n"
)

// StandardPorts returns the ports of the three local nodes. The first node uses the default ports plus offset, and each
// further node adds one.
func StandardPorts(offset int) []inventory.Ports {
	var ports []inventory.Ports
	base := inventory.DefaultPorts()
	for i := offset; i < offset+stream.Replicas; i++ {
		ports = append(ports, inventory.Ports{
			NATS: base.NATS + i, Route: base.Route + i, Monitor: base.Monitor + i, API: base.API + i,
			MembershipAdmin: base.MembershipAdmin + i, AuthcalloutAdmin: base.AuthcalloutAdmin + i,
			Leaf: spareLeafPort(base.NATS + i),
		})
	}
	return ports
}

// spareLeafPort returns the leaf port for a local node with the given client port, or 0 if its default is safe. At the
// highest offsets, the default is the monitoring port of a cluster with a low offset.
func spareLeafPort(clientPort int) int {
	defaultPort := inventory.Ports{NATS: clientPort}.LeafPort()
	if defaultPort < inventory.DefaultPorts().Monitor {
		return 0
	}
	return defaultPort + 10
}

// ConsecutivePorts returns ports for the three nodes from one block that starts at base, for tests that reserve such a
// block.
func ConsecutivePorts(base int) []inventory.Ports {
	var ports []inventory.Ports
	for n := base; len(ports) < stream.Replicas; n += 6 {
		ports = append(ports, inventory.Ports{NATS: n, Route: n + 1, Monitor: n + 2, API: n + 3, MembershipAdmin: n + 4, AuthcalloutAdmin: n + 5})
	}
	return ports
}

const (
	portOffsetStep = 100 // keeps two clusters apart
	maxPortOffset  = 900 // beyond it, the ports of different listeners would overlap
)

// ParsePortOffset parses an offset for StandardPorts.
func ParsePortOffset(s string) (offset int, ok bool) {
	offset, err := strconv.Atoi(s)
	return offset, err == nil && offset >= 0 && offset <= maxPortOffset && offset%portOffsetStep == 0
}

// IsLocal reports whether a node still runs on this host.
func IsLocal(n inventory.Node) bool { return n.SSH == "" }

// LocalNodes returns the nodes that run on this host.
func (d *Directory) LocalNodes() []inventory.Node {
	if d.Inventory == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(d.Inventory.Nodes), func(n inventory.Node) bool { return !IsLocal(n) })
}

// localNode finds a node on this host by name.
func (d *Directory) localNode(name string) (inventory.Node, error) {
	for _, n := range d.LocalNodes() {
		if n.Name == name {
			return n, nil
		}
	}
	return inventory.Node{}, bus.E(bus.NotFound, "the local cluster in %s has no node %s",
		d.Dir, wording.Quote(name)).WithHint("%s", d.WithDir("unibusctl local status"))
}

// IsInventory reports whether path is the inventory of a local cluster, and not a copy of one.
func IsInventory(path string) bool {
	hasRun := localfile.Exists(filepath.Join(filepath.Dir(path), stateFile))
	if !hasRun || filepath.Base(path) != inventory.FileName {
		return false
	}
	text, _ := userfile.ReadText(path) // the next reader of the file reports any error
	return bytes.HasPrefix(text, []byte(inventoryMark))
}

// LoadInventory reads the inventory into d.Inventory, which is set to nil if there is none. It returns an error if the
// file doesn't describe a three-node local cluster.
func (d *Directory) LoadInventory() error {
	text, err := userfile.ReadText(d.Path(inventory.FileName))
	if errors.Is(err, fs.ErrNotExist) {
		d.Inventory = nil
		return nil
	}
	if err != nil {
		return err
	}

	// Only a local cluster's inventory begins with this mark. That of a deployed cluster must never be rewritten.
	if !bytes.HasPrefix(text, []byte(inventoryMark)) {
		return d.foreignFileError(inventory.FileName)
	}

	inv, err := inventory.Read(d.Path(inventory.FileName))
	if err != nil {
		return err
	}
	if len(inv.Nodes) != stream.Replicas {
		return bus.E(bus.Invalid, "the inventory %s lists %d nodes, but a local cluster must have %d", inv.Path, len(inv.Nodes), stream.Replicas)
	}

	d.Inventory = inv
	d.withholdNewAccounts()
	return nil
}

// checkDirUnused returns an error if a new cluster would overwrite or adopt someone else's files. Files count as a
// local cluster's own if its state file exists too. A node's state/ directory isn't checked, because a disk may already
// be mounted there.
func (d *Directory) checkDirUnused() error {
	for _, name := range []string{"profile.json", "admin.nk", "secrets", "pki", "env", "cluster.json", "n1/etc", "n2/etc", "n3/etc"} {
		if localfile.Exists(d.Path(name)) && !localfile.Exists(d.Path(stateFile)) {
			return d.foreignFileError(name)
		}
	}
	return nil
}

func (d *Directory) foreignFileError(name string) error {
	return bus.E(bus.Conflict, "cannot use this directory: %s already exists and does not belong to a local cluster, so it is left alone",
		d.Path(name)).
		WithHint("choose an empty directory with --dir")
}

// plannedNodes returns the nodes that a local cluster's inventory should list after `local up`. It starts from the
// nodes of current, or from three new nodes on loopback if current is nil. It gives them the public host name and the
// ports, unless those are empty. Nodes that have moved to other hosts stay as they are.
func plannedNodes(current *inventory.Inventory, host string, ports []inventory.Ports) []inventory.Node {
	var planned []inventory.Node
	if current != nil {
		planned = slices.Clone(current.Nodes)
	} else {
		for i, p := range StandardPorts(0) {
			planned = append(planned, inventory.Node{Name: fmt.Sprintf("n%d", i+1), Public: Loopback, Private: Loopback, Ports: p})
		}
	}

	for i := range planned {
		n := &planned[i]
		if !IsLocal(*n) {
			continue
		}
		if ports != nil {
			n.Ports = movePorts(n.Ports, ports[i])
		}

		if host == "" || host == n.Public {
			continue
		}
		// The public name changes. Keep the old names as alternatives in the certificates, because users still connect
		// with them until their profiles pick up the new one.
		keptNames := slices.DeleteFunc(n.Addresses(), func(a string) bool {
			return a == host || // this is the main name now
				inventory.IsLoopback(a) || // a loopback name isn't kept
				inventory.IsLoopback(host) // the cluster goes back to loopback only, so drop every name
		})
		n.Public = host
		n.AltNames = strings.Join(keptNames, ",")
	}
	return planned
}

// movePorts returns the ports of a local node that has the ports from, and is given the ports to. It keeps a leaf port
// that the operator has chosen. It also keeps that of a node that doesn't move, because sites may be using it.
func movePorts(from, to inventory.Ports) inventory.Ports {
	isChosenByOperator := from.Leaf != 0 && from.Leaf != spareLeafPort(from.NATS)
	if isChosenByOperator || from.NATS == to.NATS {
		to.Leaf = from.Leaf
	}
	return to
}

// FormatRow formats a node, with all its ports, as the value of a NODE_<number> line.
func FormatRow(n inventory.Node) string {
	p := n.Ports
	row := fmt.Sprintf("%s nats=%d route=%d monitor=%d api=%d membership_admin=%d authcallout_admin=%d",
		n.Row(), p.NATS, p.Route, p.Monitor, p.API, p.MembershipAdmin, p.AuthcalloutAdmin)
	if p.Leaf != 0 {
		row += fmt.Sprintf(" leaf=%d", p.Leaf)
	}
	return row
}

func formatRows(all []inventory.Node) (rows []string) {
	for _, n := range all {
		rows = append(rows, FormatRow(n))
	}
	return rows
}

// writeNodeRows replaces the NODE_ lines of the inventory file with rows, and keeps its other lines. It creates the
// file if there is none. If a row is invalid, nothing changes.
func (d *Directory) writeNodeRows(rows []string) error {
	text := []byte(emptyInventory)
	if d.Inventory != nil {
		if slices.Equal(rows, formatRows(d.Inventory.Nodes)) {
			return nil
		}
		var err error
		if text, err = userfile.ReadText(d.Inventory.Path); err != nil {
			return err
		}
	}

	// Copy all lines except the old NODE_ lines, and append the new ones.
	var newText bytes.Buffer
	for i, line := range strings.Split(strings.TrimRight(string(text), "\n"), "\n") {
		if d.Inventory == nil || !slices.ContainsFunc(d.Inventory.Nodes, func(n inventory.Node) bool { return n.Line == i+1 }) {
			newText.WriteString(line + "\n")
		}
	}
	for i, row := range rows {
		fmt.Fprintf(&newText, "NODE_%d=\"%s\"\n", i+1, row)
	}
	return d.replaceInventory(newText.Bytes())
}

// replaceInventory atomically replaces the inventory file with text, and loads it. If text is invalid, nothing changes.
func (d *Directory) replaceInventory(text []byte) error {
	tempPath := d.Path(inventory.FileName + ".new")
	defer os.Remove(tempPath) //nolint:errcheck // it is gone after the rename
	if err := localfile.Replace(tempPath, text, 0o600); err != nil {
		return err
	}
	if _, err := inventory.Read(tempPath); err != nil {
		return err
	}

	if err := os.Rename(tempPath, d.Path(inventory.FileName)); err != nil {
		return err
	}
	return d.LoadInventory()
}

// nextPortOffset suggests a port offset that differs from the one that p uses.
func nextPortOffset(p inventory.Ports) int {
	offset := max(0, p.NATS-StandardPorts(0)[0].NATS) / portOffsetStep * portOffsetStep
	return offset%maxPortOffset + portOffsetStep
}
