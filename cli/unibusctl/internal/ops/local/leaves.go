package local

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/rollout"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/leaflink"
)

// renderedRows returns the accounts and shares in the configuration of the nodes.
func (c *Cluster) renderedRows() (rows inventory.AccountRows) {
	for _, n := range c.localNodes() {
		text, _ := os.ReadFile(c.path(n.Name, "etc", nodeconf.NodeConf)) // missing before the first start
		rows.AddLoaded(nodeconf.DeclaredMetadata(text))
	}
	return rows
}

// checkNewLeafListener returns an error if inv gives the nodes a leaf listener that they cannot have.
func (c *Cluster) checkNewLeafListener(ctx context.Context, inv *inventory.Inventory) error {
	if !inv.HasLeafListener() || len(c.renderedRows().LeafAccounts()) > 0 {
		return nil
	}
	for _, n := range c.localNodes() {
		l, err := net.Listen("tcp", ":"+strconv.Itoa(n.Ports.LeafPort()))
		if err != nil {
			return bus.E(bus.Conflict, "node %s cannot listen for leaf nodes: %w", n.Name, err).
				WithHint("stop the other program, or add leaf=PORT to the row of %s in %s", n.Name, inv.Path)
		}
		_ = l.Close() // nothing was accepted
	}
	switch {
	case c.isWithoutData(), c.storedLevel() >= stream.Level11:
		return nil
	case len(c.runningServers()) > len(inv.Nodes)/2:
		return rollout.CheckLiveLeafLevel(ctx, c.Live, c.operatorEndpoints())
	}
	return rollout.CheckLeafLevel(c.storedLevel())
}

// needingLeafRestart returns the nodes whose running server must open or close its leaf listener to match inv.
func (c *Cluster) needingLeafRestart(ctx context.Context, inv *inventory.Inventory) (due []inventory.Node) {
	for _, n := range c.runningServers() {
		varz, err := readVarz(ctx, n) // the reload that follows reports a server that does not answer
		if err == nil && rollout.HasLeafListener(varz.Metadata) != inv.HasLeafListener() {
			due = append(due, n)
		}
	}
	return due
}

func readVarz(ctx context.Context, n inventory.Node) (sys.Varz, error) {
	monitor, err := monitorOf(n)
	if err != nil {
		return sys.Varz{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	return monitor.Varz(ctx)
}

// confirmLeaves asks before the servers restart for their leaf listener, or an account loses its links.
func (c *Cluster) confirmLeaves(ctx context.Context, inv *inventory.Inventory) error {
	rendered := c.renderedRows()
	if err := cmp.Or(inv.CheckLeafOrder(rendered), c.checkNewLeafListener(ctx, inv)); err != nil {
		return err
	}
	plan, err := c.planLeafRestarts(ctx, inv)
	if err != nil {
		return err
	}
	for _, a := range inv.Accounts {
		if !a.AllowsLeaves && slices.Contains(rendered.LeafAccounts(), a.Name) {
			plan = append(plan, fmt.Sprintf("The leaf nodes of account %s will be disconnected.", a.Name))
		}
	}
	if len(plan) == 0 {
		return nil
	}
	return c.ConfirmPlan(plan, "apply this?")
}

func (c *Cluster) planLeafRestarts(ctx context.Context, inv *inventory.Inventory) (plan []string, err error) {
	due := c.needingLeafRestart(ctx, inv)
	if len(due) == 0 {
		return nil, nil
	}
	if len(c.runningServers()) < len(inv.Nodes) {
		return nil, bus.E(bus.Unavailable, "changing the leaf node listener restarts the servers, which needs all nodes to be running").
			WithHint("%s", c.withDir("unibusctl local up"))
	}
	var ports []string
	var lost []bus.AppStream
	for _, n := range due {
		ports = append(ports, strconv.Itoa(n.Ports.LeafPort()))
		streams, err := c.runningAppStreams(ctx, n)
		if err != nil {
			return nil, err
		}
		lost = append(lost, slices.DeleteFunc(streams, func(s bus.AppStream) bool { return !s.Memory || !s.SingleReplica })...)
	}
	verb := "close"
	if inv.HasLeafListener() {
		verb = "open"
	}
	plan = []string{
		fmt.Sprintf("The nodes %s their ports for leaf nodes: %s.", verb, strings.Join(ports, ", ")),
		"The nodes will restart one at a time, and their clients will reconnect.",
	}
	if len(lost) > 0 {
		plan = append(plan, "WARNING: the restart empties these memory streams with one replica: "+nodes.NameStreams(lost))
	}
	return plan, c.findPrograms()
}

// restartForLeaves restarts the nodes of needingLeafRestart, each when the others can do without it.
func (c *Cluster) restartForLeaves(ctx context.Context) error {
	for _, n := range c.needingLeafRestart(ctx, c.inventory) {
		if err := c.restartWhenCurrent(ctx, n.Name); err != nil {
			return &term.OutcomeError{Err: bus.E(bus.Unavailable, "the inventory was changed, but the rolling restart stopped at node %s: %w",
				n.Name, err).
				WithHint("%s; then repeat the command", c.withDir("unibusctl local status"))}
		}
	}
	return nil
}

func (c *Cluster) restartWhenCurrent(ctx context.Context, node string) error {
	if err := c.waitUntilCurrent(ctx); err != nil {
		return err
	}
	c.Infof("%s: restart", node)
	if err := c.restartNode(ctx, node); err != nil {
		return err
	}
	return c.waitUntilCurrent(ctx)
}

// waitUntilCurrent waits until all nodes serve, and their replicas have caught up. A supervisor needs the lock to start them.
func (c *Cluster) waitUntilCurrent(ctx context.Context) error {
	waitCtx, cancel := context.WithTimeout(ctx, cmp.Or(c.Timeout, healthyTimeout))
	defer cancel()
	c.unlock()
	if err := poll(waitCtx, func() error { return c.probeReplicas(waitCtx) }); err != nil {
		return err
	}
	if err := c.lock(ctx); err != nil {
		return err
	}
	return cmp.Or(c.loadState(), c.loadInventory())
}

func (c *Cluster) probeReplicas(ctx context.Context) error {
	for _, n := range c.localNodes() {
		monitor, err := monitorOf(n)
		if err != nil {
			return err
		}
		if err := monitor.Healthz(ctx); err != nil {
			return fmt.Errorf("%s: %w", n.Name, err)
		}
	}
	return c.probeAll(ctx)
}

func (c *Cluster) closeOutdatedLinks(ctx context.Context, changes []applied.Change) error {
	links := leaflink.Selection{Accounts: rollout.OutdatedLinks(c.inventory, changes), Allowed: c.inventory.LeafAccounts()}
	for _, n := range c.runningServers() {
		links.Node = n.Name
		if err := rollout.CloseLinks(ctx, c.Console, c.operatorEndpoints(), links); err != nil {
			return &term.OutcomeError{Err: err}
		}
	}
	return nil
}
