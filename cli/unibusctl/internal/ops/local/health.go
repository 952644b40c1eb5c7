package local

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/term"
)

const (
	healthyTimeout = 3 * time.Minute // the services themselves wait up to 120 s for their streams
	probeTimeout   = 2 * time.Second // a paused process never responds
	// quietWait is how long the reasons why a starting cluster is not healthy yet are left to --verbose. They read like faults, but
	// are normal during a first start.
	quietWait = 60 * time.Second

	stateHealthy    = "healthy"
	stateNotRunning = "not running"
)

// Status is the state of all processes on this machine.
type Status struct {
	Dir       string          `json:"dir"`
	Healthy   bool            `json:"healthy"`
	Processes []ProcessStatus `json:"processes"`
}

// ProcessStatus is the state of one service of a node.
type ProcessStatus struct {
	Node    string `json:"node"`
	Service string `json:"service"`
	PID     int    `json:"pid"` // 0: not running
	Port    int    `json:"port"`
	State   string `json:"state"` // "healthy", "not running", or the problem
}

// Status asks every process for its health. Unless all are healthy, it returns a bus.Unavailable error too.
func (c *Cluster) Status(ctx context.Context) (Status, error) {
	status := Status{Dir: c.Dir}
	if err := cmp.Or(c.loadState(), c.loadInventory()); err != nil {
		return status, err
	}
	if c.inventory == nil {
		return status, c.noClusterError()
	}
	if len(c.localNodes()) == 0 {
		return status, c.allMovedError()
	}
	status.Healthy = true
	for _, n := range c.localNodes() {
		rows, _ := nodes.MapConcurrently(services(), func(s service) (ProcessStatus, error) {
			row := ProcessStatus{Node: n.Name, Service: string(s), Port: s.ports(n.Ports)[0], State: stateNotRunning}
			if c.isRunning(n.Name, s) {
				row.PID = c.state.Processes[processKey(n.Name, s)].PID
				row.State = stateHealthy
				if err := c.probe(ctx, n, s); err != nil {
					row.State = err.Error()
				}
			}
			return row, nil
		})
		for _, row := range rows {
			status.Healthy = status.Healthy && row.State == stateHealthy
		}
		status.Processes = append(status.Processes, rows...)
	}
	switch {
	case !status.Healthy && c.state.Supervisor.isAlive():
		return status, bus.E(bus.Unavailable, "the cluster is not healthy").WithHint("read the logs in %s", c.path("*", "log"))
	case !slices.ContainsFunc(status.Processes, func(p ProcessStatus) bool { return p.PID != 0 }) && !status.Healthy:
		return status, bus.E(bus.Unavailable, "the cluster is stopped").WithHint("%s", c.withDir("unibusctl local up"))
	case !status.Healthy:
		return status, bus.E(bus.Unavailable, "the cluster is not healthy").WithHint("%s", c.withDir("unibusctl local up"))
	case !term.Exists(c.path("profile.json")): // scripts wait for this command, and then act as the admin
		status.Healthy = false
		return status, bus.E(bus.Unavailable, "the cluster has not finished its first start").WithHint("%s", c.withDir("unibusctl local up"))
	}
	return status, nil
}

// waitHealthy waits until every service is healthy. It gives up at once if a process ends, unless the process is a server that its
// own node has stopped. It holds the lock only while it looks at the processes.
func (c *Cluster) waitHealthy(ctx context.Context) error {
	timeout := cmp.Or(c.Timeout, healthyTimeout)
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("the cluster is still not healthy after %s", timeout))
	defer cancel()
	began := c.Now()
	reported := ""
	var exited error
	err := poll(ctx, func() error {
		err := c.withStateLock(ctx, func() error {
			exited = cmp.Or(c.startReleased(), c.checkNoneExited())
			return nil
		})
		if exited != nil {
			return nil
		}
		if err == nil {
			err = c.probeAll(ctx)
		}
		showsReasons := c.Verbose || c.Now().Sub(began) > quietWait
		if showsReasons && err != nil && err.Error() != reported && ctx.Err() == nil {
			reported = err.Error()
			c.Infof("waiting for %s", reported)
		}
		return err
	})
	if err != nil {
		return bus.E(bus.Unavailable, "%w", err).WithHint("%s", c.withDir("unibusctl local status"))
	}
	return exited
}

// startReleased starts the services that another command has stopped and left for the supervisor to start. It does nothing unless
// this process is the supervisor.
func (c *Cluster) startReleased() error {
	if c.state.Supervisor.PID != os.Getpid() || !c.state.Supervisor.isAlive() {
		return nil
	}
	for _, s := range services() {
		for _, n := range c.localNodes() {
			if _, listed := c.state.Processes[processKey(n.Name, s)]; listed || c.isHaltedServer(n.Name, s) {
				continue
			}
			if err := errors.Join(c.start(n.Name, s), c.writeDescription()); err != nil {
				return err
			}
		}
	}
	return nil
}

func (c *Cluster) checkNoneExited() error {
	if refusals := c.listRefusals(); len(refusals) > 1 { // the third node has no quorum
		return refusals[0]
	}
	for _, s := range services() {
		for _, n := range c.localNodes() {
			if log := c.logFile(n.Name, s); !c.isRunning(n.Name, s) && !c.isHaltedServer(n.Name, s) {
				return bus.E(bus.Internal, "%s (%s) has exited: %s", processKey(n.Name, s), c.programs[s], lastLines(log, 2)).
					WithHint("read %s; to stop the other processes: %s", log, c.withDir("unibusctl local down"))
			}
		}
	}
	return nil
}

func (c *Cluster) probeAll(ctx context.Context) error {
	for _, n := range c.localNodes() {
		if c.isRefused(n.Name) {
			continue
		}
		for _, s := range services() {
			if err := c.probe(ctx, n, s); err != nil {
				return fmt.Errorf("%s: %w", processKey(n.Name, s), err)
			}
		}
	}
	return nil
}

// probe returns nil if a service is healthy. It connects over loopback, because the public name may not lead back here.
func (c *Cluster) probe(ctx context.Context, n inventory.Node, s service) error {
	switch s {
	case natsServer:
		return probeServer(ctx, n)
	case authcallout:
		return c.getHealth(ctx, loopbackURL("http", n.Ports.AuthcalloutAdmin)+"/readyz")
	}
	if err := c.getHealth(ctx, loopbackURL("https", n.Ports.API)+"/healthz"); err != nil {
		return errors.New(c.RewriteHint(n.Name, err.Error()))
	}
	return nil
}

// probeServer returns nil if a nats-server is healthy, whatever the streams of application accounts do.
func probeServer(ctx context.Context, n inventory.Node) error {
	monitor, err := monitorOf(n)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	err = monitor.Healthz(ctx)
	if dial, ok := errors.AsType[*net.OpError](err); ok {
		return dial
	}
	return err
}

func (c *Cluster) getHealth(ctx context.Context, url string) error {
	trust, err := sys.TLSConfig(c.caFile())
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	probe := &http.Client{Timeout: probeTimeout, Transport: &http.Transport{TLSClientConfig: trust, DisableKeepAlives: true}}
	resp, err := probe.Do(req)
	if err != nil {
		if dial, ok := errors.AsType[*net.OpError](err); ok {
			return dial
		}
		return err
	}
	defer resp.Body.Close() //nolint:errcheck // nothing was written
	if resp.StatusCode == http.StatusOK {
		return nil
	}
	body, _ := io.ReadAll(io.LimitReader(resp.Body, 64<<10)) // the status says enough
	var health struct{ Error string }
	if json.Unmarshal(body, &health) == nil && health.Error != "" {
		return errors.New(health.Error)
	}
	return fmt.Errorf("%d %.200s", resp.StatusCode, bytes.TrimSpace(body))
}
