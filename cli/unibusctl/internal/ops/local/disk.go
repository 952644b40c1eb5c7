package local

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strconv"
	"strings"

	"unibus.internal/bus"
)

// This file does for the disk of a store what unibus-nats.service does: see package storedisk of the membership service.

// The exit codes of "unibus-membership store admit".
const (
	exitUnknownVerb = 64 // the program is of an earlier release
	exitRefused     = 69
)

// admitStore reports whether the server of a node may start. If not, it leaves the server to the node's membership service, which
// starts it when its disk is back and its clock is right.
func (c *Cluster) admitStore(node string) (isAdmitted bool, err error) {
	delete(c.startRefusals, node)
	err = c.runStoreCommand(node, "admit")
	exit, hasFailed := errors.AsType[*exec.ExitError](err)
	switch {
	case hasFailed && exit.ExitCode() == exitUnknownVerb:
		return true, nil
	case !hasFailed || exit.ExitCode() != exitRefused:
		return err == nil, err
	}
	if c.startRefusals == nil {
		c.startRefusals = map[string]error{}
	}
	c.startRefusals[node] = cmp.Or(c.checkDisk(node), c.checkClock(node))
	key := processKey(node, natsServer)
	delete(c.state.Processes, key)
	if !c.isHalted(node) {
		c.state.Halted = append(c.state.Halted, key)
	}
	return false, c.saveState()
}

// isRefused reports whether this command could not start the server of a node because of its disk, and nobody else has since.
func (c *Cluster) isRefused(node string) bool {
	return c.startRefusals[node] != nil && c.isHalted(node)
}

func (c *Cluster) listRefusals() (all []error) {
	for _, n := range c.localNodes() {
		if c.isRefused(n.Name) {
			all = append(all, c.startRefusals[n.Name])
		}
	}
	return all
}

// checkDisk returns an error if the server of a node must not start on the files that it finds.
func (c *Cluster) checkDisk(node string) error {
	details, err := c.describeDisk(node)
	if err != nil || details == "" {
		return err
	}
	reason, _, _ := strings.Cut(details, "\n")
	return bus.E(bus.Unavailable, "nats-server was not started on node %s, because the node's data disk check failed. %s", node, reason).
		WithHint("to see the details, and to accept the change if it was intended: unibusctl cluster accept-disk %s --local %s", node, c.Dir)
}

func (c *Cluster) describeDisk(node string) (string, error) {
	cmd, err := c.storeCommand(node, "show-disk")
	if err != nil {
		return "", err
	}
	details, err := exec.Command(cmd.path, cmd.args...).Output()
	if err != nil {
		return "", fmt.Errorf("cannot check the disk of node %s: %w", node, err)
	}
	return string(details), nil
}

// guardStore starts the process that kills a running server whose store is exchanged, unless there is one.
func (c *Cluster) guardStore(node string) {
	if !c.lacksGuard(node) {
		return
	}
	cmd, err := c.storeCommand(node, "guard", "--pid", strconv.Itoa(c.state.Processes[processKey(node, natsServer)].PID))
	if err == nil {
		cmd.log = c.logFile(node, storeGuard)
		_, err = c.launchRecorded(node, storeGuard, cmd, "")
	}
	if err != nil {
		c.Infof("WARNING: cannot start the process that monitors the JetStream store of node %s: %v", node, err)
	}
}

func (c *Cluster) lacksGuard(node string) bool {
	return c.isRunning(node, natsServer) && !c.state.Guards[node].isAlive()
}

// waitForGuard waits until the guard of a stopped server has ended too, because it keeps the disk busy.
func (c *Cluster) waitForGuard(ctx context.Context, node string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), serverStopTimeout)
	defer cancel()
	_ = poll(ctx, func() error { // one that waits for a frozen disk ends when the disk responds
		if c.state.Guards[node].isAlive() {
			return errors.New("it still runs")
		}
		return nil
	})
}

// ShowDisk prints why the server of a node must not start on the files that it finds, or nothing.
func (c *Cluster) ShowDisk(ctx context.Context, node string) error {
	return c.withNode(ctx, node, func() error {
		details, err := c.describeDisk(node)
		if err != nil {
			return err
		}
		return c.PrintText(details)
	})
}

// AcceptDisk lets the server of a node start on the files that it finds, and starts it if the rest of the node runs.
func (c *Cluster) AcceptDisk(ctx context.Context, node string) error {
	return c.withNode(ctx, node, func() error {
		if err := c.runStoreCommand(node, "accept-disk"); err != nil {
			return err
		}
		if c.isRunning(node, natsServer) || !c.isRunning(node, membership) {
			return nil
		}
		return c.releaseServer(node)
	})
}

// releaseServer starts a stopped server, or has the supervisor do so.
func (c *Cluster) releaseServer(node string) error {
	if c.state.Supervisor.isAlive() {
		c.state.Halted = slices.DeleteFunc(c.state.Halted, func(k string) bool { return k == processKey(node, natsServer) })
		return c.saveState()
	}
	return errors.Join(c.start(node, natsServer), c.writeDescription())
}
