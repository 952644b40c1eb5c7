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
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/term"
)

const (
	loopback = "127.0.0.1"
	// inventoryMark tells the inventory of a local cluster from that of a deployed one, which must never be rewritten.
	inventoryMark  = "# Local cluster"
	emptyInventory = inventoryMark + ": all nodes on this machine, each with ports of its own.\n" +
		"# unibusctl local writes the rows of the nodes. Other settings, such as STORAGE_GB, are yours.\n" +
		"UNIBUS_CLUSTER=unibus\nROUTE_NETWORK=private\n"
)

// StandardPorts returns the ports of the three nodes. The first has those of a deployed node, plus offset.
func StandardPorts(offset int) []inventory.Ports {
	var ports []inventory.Ports
	base := inventory.DefaultPorts()
	for i := offset; i < offset+stream.Replicas; i++ {
		ports = append(ports, inventory.Ports{
			NATS: base.NATS + i, Route: base.Route + i, Monitor: base.Monitor + i, API: base.API + i,
			MembershipAdmin: base.MembershipAdmin + i, AuthcalloutAdmin: base.AuthcalloutAdmin + i,
		})
	}
	return ports
}

// ConsecutivePorts returns ports for the three nodes from one block, as tests reserve it.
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

// isLocal reports whether a node still runs on this machine.
func isLocal(n inventory.Node) bool { return n.SSH == "" }

func (c *Cluster) localNodes() []inventory.Node {
	if c.inventory == nil {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(c.inventory.Nodes), func(n inventory.Node) bool { return !isLocal(n) })
}

// localNode finds a node of this machine by name.
func (c *Cluster) localNode(name string) (inventory.Node, error) {
	for _, n := range c.localNodes() {
		if n.Name == name {
			return n, nil
		}
	}
	return inventory.Node{}, bus.E(bus.NotFound, "the local cluster in %s has no node %s",
		c.Dir, term.Quote(name)).WithHint("%s", c.withDir("unibusctl local status"))
}

// IsInventory reports whether path is the inventory of a local cluster, and not a copy of one.
func IsInventory(path string) bool {
	hasRun := term.Exists(filepath.Join(filepath.Dir(path), stateFile))
	if !hasRun || filepath.Base(path) != inventory.FileName {
		return false
	}
	text, _ := bus.ReadText(path) // whoever reads it next reports the error
	return bytes.HasPrefix(text, []byte(inventoryMark))
}

// loadInventory reads the inventory, if there is one. It refuses a directory that holds something else than a local cluster.
func (c *Cluster) loadInventory() error {
	text, err := bus.ReadText(c.path(inventory.FileName))
	if errors.Is(err, fs.ErrNotExist) {
		c.inventory = nil
		return nil
	}
	if err != nil {
		return err
	}
	if !bytes.HasPrefix(text, []byte(inventoryMark)) {
		return c.foreignFileError(inventory.FileName)
	}
	inv, err := inventory.Read(c.path(inventory.FileName))
	if err != nil {
		return err
	}
	if len(inv.Nodes) != stream.Replicas {
		return bus.E(bus.Invalid, "the inventory %s lists %d nodes, but a local cluster must have %d", inv.Path, len(inv.Nodes), stream.Replicas)
	}
	c.inventory = inv
	return nil
}

// checkDirUnused returns an error if a new cluster would overwrite or adopt files of somebody else. A disk may already
// be mounted at a node's state/.
func (c *Cluster) checkDirUnused() error {
	for _, name := range []string{"profile.json", "admin.nk", "secrets", "pki", "env", "cluster.json", "n1/etc", "n2/etc", "n3/etc"} {
		if term.Exists(c.path(name)) && !term.Exists(c.path(stateFile)) {
			return c.foreignFileError(name)
		}
	}
	return nil
}

func (c *Cluster) foreignFileError(name string) error {
	return bus.E(bus.Conflict, "cannot use this directory: %s already exists and does not belong to a local cluster, so it is left alone",
		c.path(name)).
		WithHint("choose an empty directory with --dir")
}

// plannedNodes returns the rows of the inventory with a new host and new ports. Empty arguments keep the current values.
func plannedNodes(current *inventory.Inventory, host string, ports []inventory.Ports) []inventory.Node {
	var rows []inventory.Node
	if current != nil {
		rows = slices.Clone(current.Nodes)
	} else {
		for i, p := range StandardPorts(0) {
			rows = append(rows, inventory.Node{Name: fmt.Sprintf("n%d", i+1), Public: loopback, Private: loopback, Ports: p})
		}
	}
	for i := range rows {
		n := &rows[i]
		if !isLocal(*n) {
			continue
		}
		if ports != nil {
			leaf := n.Ports.Leaf // only the operator sets it
			n.Ports = ports[i]
			n.Ports.Leaf = leaf
		}
		if host == "" || host == n.Public {
			continue
		}
		// Users who have joined under an earlier name need it in the certificates until their profiles have learned the new one.
		earlier := slices.DeleteFunc(n.Addresses(), func(a string) bool { return a == host || inventory.IsLoopback(a) || inventory.IsLoopback(host) })
		n.Public = host
		n.AltNames = strings.Join(earlier, ",")
	}
	return rows
}

// formatRow returns a node as the value of NODE_<number>.
func formatRow(n inventory.Node) string {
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
		rows = append(rows, formatRow(n))
	}
	return rows
}

// writeRows replaces the rows of the inventory, and keeps its other lines. An invalid row changes nothing.
func (c *Cluster) writeRows(rows []string) error {
	text := []byte(emptyInventory)
	if c.inventory != nil {
		if slices.Equal(rows, formatRows(c.inventory.Nodes)) {
			return nil
		}
		var err error
		if text, err = bus.ReadText(c.inventory.Path); err != nil {
			return err
		}
	}
	var next bytes.Buffer
	for i, line := range strings.Split(strings.TrimRight(string(text), "\n"), "\n") {
		if c.inventory == nil || !slices.ContainsFunc(c.inventory.Nodes, func(n inventory.Node) bool { return n.Line == i+1 }) {
			next.WriteString(line + "\n")
		}
	}
	for i, row := range rows {
		fmt.Fprintf(&next, "NODE_%d=\"%s\"\n", i+1, row)
	}
	return c.replaceInventory(next.Bytes())
}

// replaceInventory writes and loads the inventory. An invalid text changes nothing.
func (c *Cluster) replaceInventory(text []byte) error {
	draft := c.path(inventory.FileName + ".new")
	defer os.Remove(draft) //nolint:errcheck // it is gone after the rename
	if err := term.WriteFile(draft, text, 0o600, true); err != nil {
		return err
	}
	if _, err := inventory.Read(draft); err != nil {
		return err
	}
	if err := os.Rename(draft, c.path(inventory.FileName)); err != nil {
		return err
	}
	return c.loadInventory()
}

// nextPortOffset suggests another offset than that of these ports.
func nextPortOffset(p inventory.Ports) int {
	offset := max(0, p.NATS-StandardPorts(0)[0].NATS) / portOffsetStep * portOffsetStep
	return offset%maxPortOffset + portOffsetStep
}
