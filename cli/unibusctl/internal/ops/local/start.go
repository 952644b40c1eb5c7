package local

import (
	"context"
	"errors"
	"net"
	"os"
	"slices"
	"strconv"
	"syscall"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
)

// PrepareDir creates the cluster's directory, after checking that its path is usable, that the binaries are installed,
// and that it holds nobody else's files.
func (c *Cluster) PrepareDir() error {
	if _, err := nodeconf.ConfigPath(c.Dir); err != nil {
		return bus.E(bus.Invalid, "%w", err).WithHint("use --dir to choose a directory without spaces or special shell " +
			"characters in its path")
	}
	if err := c.FindPrograms(); err != nil {
		return err
	}

	if err := c.LoadInventory(); err != nil {
		return err
	}
	if c.Inventory == nil {
		if err := c.checkDirUnused(); err != nil {
			return err
		}
	}

	if err := os.MkdirAll(c.Dir, 0o700); err != nil {
		return bus.E(bus.Invalid, "cannot create the cluster's directory: %w", err).WithHint("choose a different directory with --dir")
	}
	return nil
}

// CheckPortsFree returns an error if another process holds a port that the local nodes need with the addresses a. It runs before
// anything is changed, so that a conflict can't leave half a cluster.
func (c *Cluster) CheckPortsFree(a Addresses) error {
	planned := plannedNodes(c.Inventory, a.Host, a.Ports)

	// The ports of this cluster's running services aren't conflicts.
	var ownPorts []int
	for i, ports := range c.state.Ports[:min(len(c.state.Ports), len(planned))] { // c.state.Ports has the ports with which each node was started
		for _, s := range Services() {
			if c.IsRunning(planned[i].Name, s) {
				ownPorts = append(ownPorts, s.ports(ports)...)
			}
		}
	}

	for _, n := range planned {
		for _, s := range Services() {
			for _, port := range s.ports(n.Ports) {
				if !IsLocal(n) || slices.Contains(ownPorts, port) {
					continue
				}
				listener, err := net.Listen("tcp", ":"+strconv.Itoa(port))
				if errors.Is(err, syscall.EADDRINUSE) {
					return bus.E(bus.Conflict, "port %d (%s of %s) is taken by another program", port, s, n.Name).
						WithHint("stop that program, or give this cluster different ports with --port-offset %d or UNIBUS_PORT_OFFSET",
							nextPortOffset(n.Ports))
				}
				if err != nil {
					return err
				}
				_ = listener.Close() // the listener only tested the port
			}
		}
	}
	return nil
}

// HasNewPorts reports whether the inventory has other ports than the processes were started with. The port for leaf
// nodes doesn't count.
func (c *Cluster) HasNewPorts() bool {
	return !slices.EqualFunc(c.state.Ports, c.Inventory.Nodes, func(started inventory.Ports, n inventory.Node) bool {
		started.Leaf = n.Ports.Leaf
		return started == n.Ports
	})
}

// StopOutdated stops those of the given services whose binary or configuration has changed since they started. It first
// checks the settings of the auth and membership services among them.
func (c *Cluster) StopOutdated(ctx context.Context, servicesByNode map[string][]Service) error {
	var outdated, stoppingServers []string
	for _, n := range c.LocalNodes() {
		for _, s := range servicesByNode[n.Name] {
			isOutdated, err := c.IsOutdated(n.Name, s)
			if err != nil {
				return err
			}
			if !isOutdated {
				continue
			}
			outdated = append(outdated, ProcessKey(n.Name, s))
			if s == NATSServer {
				stoppingServers = append(stoppingServers, n.Name)
			}
		}
	}
	if len(outdated) == 0 {
		return nil
	}

	if err := c.Settings().CheckSettings(outdated); err != nil {
		return err
	}
	c.warnOfEmptiedStreams(ctx, stoppingServers...)
	c.Infof("Restarting %d of the processes, because their binary or configuration has changed.", len(outdated))
	return c.stop(ctx, outdated)
}

// StartMissing starts every local service that isn't running, and returns the keys of those that it tried to start. It
// calls afterServers once the servers are started, which returns extra environment variables for the membership services.
func (c *Cluster) StartMissing(ctx context.Context, afterServers func() map[string]string) (keys []string, err error) {
	defer func() { err = errors.Join(err, c.writeDescription()) }()

	// Record the ports with which the processes are started, so that a later run knows that they are this cluster's.
	c.state.Ports = nil
	for _, n := range c.Inventory.Nodes {
		c.state.Ports = append(c.state.Ports, n.Ports)
	}

	extraEnv := map[Service]map[string]string{}
	for _, s := range Services() {
		for _, n := range c.LocalNodes() {
			if ctx.Err() != nil {
				return keys, ctx.Err()
			}
			if c.IsRunning(n.Name, s) {
				continue
			}

			if len(keys) == 0 {
				c.Infof("Starting the cluster in %s ...", c.ShortDir())
			}
			keys = append(keys, ProcessKey(n.Name, s))
			if err := c.startWith(n.Name, s, extraEnv[s]); err != nil {
				return keys, err
			}
		}

		if s == NATSServer {
			extraEnv[Membership] = afterServers()
		}
	}
	return keys, c.saveState()
}

// Stop stops the processes with the given keys, even if ctx is canceled or the inventory is invalid.
func (c *Cluster) Stop(ctx context.Context, keys []string) error {
	ctx = context.WithoutCancel(ctx)
	return c.withLockSkippingInventory(ctx, func() error { return errors.Join(c.stop(ctx, keys), c.writeDescription()) })
}
