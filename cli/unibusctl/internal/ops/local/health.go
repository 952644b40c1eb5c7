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
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/local/proc"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/serverlog"
	"unibus.internal/internal/natsd/sys"
)

const (
	healthyTimeout = 3 * time.Minute // the services themselves wait up to 120 s for their streams
	probeTimeout   = 2 * time.Second // a paused process never responds
	// quietWait is how long the reasons why a starting cluster isn't healthy yet are shown only with --verbose. They
	// look like failures, but are normal during a first start.
	quietWait = 60 * time.Second

	stateHealthy    = "healthy"
	stateNotRunning = "not running"
)

// Status is the state of all processes on this host.
type Status struct {
	Dir       string          `json:"dir"`
	Healthy   bool            `json:"healthy" doc:"True if all processes are healthy. Otherwise, the exit code is 3."`
	Processes []ProcessStatus `json:"processes"`
}

// ProcessStatus is the state of one service of a node.
type ProcessStatus struct {
	Node    string `json:"node"`
	Service string `json:"service"`
	PID     int    `json:"pid" doc:"The process ID, or 0 if it isn't running."`
	Port    int    `json:"port"`
	State   string `json:"state" doc:"Either 'healthy', 'not running' or a description of the problem."`
}

// Status checks the health of every local process. Unless all are healthy, it returns a bus.Unavailable error along
// with the status.
func (c *Cluster) Status(ctx context.Context) (Status, error) {
	status := Status{Dir: c.Dir}
	if err := cmp.Or(c.LoadState(), c.LoadInventory()); err != nil {
		return status, err
	}
	if c.Inventory == nil {
		return status, c.NoClusterError()
	}
	if len(c.LocalNodes()) == 0 {
		return status, c.AllMovedError()
	}

	status.Healthy = true
	for _, n := range c.LocalNodes() {
		rows, _ := nodes.MapConcurrently(Services(), func(s Service) (ProcessStatus, error) {
			row := ProcessStatus{Node: n.Name, Service: string(s), Port: s.ports(n.Ports)[0], State: stateNotRunning}
			if c.IsRunning(n.Name, s) {
				row.PID = c.state.Processes[ProcessKey(n.Name, s)].PID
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
	case !status.Healthy && c.state.Supervisor.IsAlive(): // the supervisor is running, so `local up` wouldn't help
		return status, bus.E(bus.Unavailable, "the cluster is not healthy").WithHint("read the logs in %s", c.Path("*", "log"))
	case !slices.ContainsFunc(status.Processes, func(p ProcessStatus) bool { return p.PID != 0 }) && !status.Healthy:
		return status, bus.E(bus.Unavailable, "the cluster is stopped").WithHint("%s", c.WithDir("unibusctl local up"))
	case !status.Healthy:
		return status, bus.E(bus.Unavailable, "the cluster is not healthy").WithHint("%s", c.WithDir("unibusctl local up"))
	case !localfile.Exists(c.Path("profile.json")): // scripts wait for this command to succeed, and then need the admin's profile
		status.Healthy = false
		return status, bus.E(bus.Unavailable, "the cluster has not finished its first start").WithHint("%s", c.WithDir("unibusctl local up"))
	}
	return status, nil
}

// WaitHealthy waits until every local service is healthy. It fails immediately if a process exits, unless that is a
// server that its own node has stopped. Meanwhile it starts any services that were left for this process to start. It
// holds the cluster's lock only while it inspects the processes.
func (c *Cluster) WaitHealthy(ctx context.Context) error {
	timeout := cmp.Or(c.Invoked().Timeout, healthyTimeout)
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("the cluster is still not healthy after %s", timeout))
	defer cancel()

	began := c.Now()
	lastReported := ""
	var exitErr error
	err := Poll(ctx, func() error {
		err := c.withLockSkippingInventory(ctx, func() error {
			exitErr = cmp.Or(c.startServicesLeftToSupervisor(), c.checkNoneExited())
			return nil
		})
		if exitErr != nil {
			return nil // stop polling; exitErr is returned below
		}
		if err == nil {
			err = c.probeAll(ctx)
		}

		// Once the wait gets long, say what it is for, whenever that changes.
		showsReasons := c.Invoked().Verbose || c.Now().Sub(began) > quietWait
		if showsReasons && err != nil && err.Error() != lastReported && ctx.Err() == nil {
			lastReported = err.Error()
			c.Infof("waiting for %s", lastReported)
		}
		return err
	})
	if err != nil {
		return bus.E(bus.Unavailable, "%w", err).WithHint("%s", c.WithDir("unibusctl local status"))
	}
	return exitErr
}

// startServicesLeftToSupervisor starts the services that another command has stopped and removed from the cluster's
// process list, so that the supervisor starts them again. It does nothing unless this process is the supervisor.
func (c *Cluster) startServicesLeftToSupervisor() error {
	if c.state.Supervisor.PID != os.Getpid() || !c.state.Supervisor.IsAlive() {
		return nil
	}

	for _, s := range Services() {
		for _, n := range c.LocalNodes() {
			if _, listed := c.state.Processes[ProcessKey(n.Name, s)]; listed || c.isHaltedServer(n.Name, s) {
				continue
			}
			if err := errors.Join(c.start(n.Name, s), c.writeDescription()); err != nil { // also update cluster.json and env
				return err
			}
		}
	}
	return nil
}

// checkNoneExited returns an error if a local service has exited, other than a server that its own node has halted. It
// also fails if the disk or clock check has kept more than one server from starting.
func (c *Cluster) checkNoneExited() error {
	if refusals := c.ListStartRefusals(); len(refusals) > 1 { // with two of the three servers blocked, there is no quorum
		return refusals[0]
	}

	for _, s := range Services() {
		for _, n := range c.LocalNodes() {
			if log := c.LogFile(n.Name, s); !c.IsRunning(n.Name, s) && !c.isHaltedServer(n.Name, s) {
				return bus.E(bus.Internal, "%s (%s) has exited: %s", ProcessKey(n.Name, s), c.programs[s], proc.LastLines(log, 2)).
					WithHint("read %s; to stop the other processes: %s", log, c.WithDir("unibusctl local down"))
			}
		}
	}
	return nil
}

// probeAll returns an error for the first local service that isn't healthy. It skips nodes whose server was kept from
// starting by the disk or clock check.
func (c *Cluster) probeAll(ctx context.Context) error {
	for _, n := range c.LocalNodes() {
		if c.WasStartRefused(n.Name) {
			continue
		}
		for _, s := range Services() {
			if err := c.probe(ctx, n, s); err != nil {
				return fmt.Errorf("%s: %w", ProcessKey(n.Name, s), err)
			}
		}
	}
	return nil
}

// probe returns nil if service s of node n is healthy. It connects over loopback, because the node's public name may
// not resolve to this host.
func (c *Cluster) probe(ctx context.Context, n inventory.Node, s Service) error {
	switch s {
	case NATSServer:
		return probeServer(ctx, n)
	case AuthCallout:
		return c.getHealth(ctx, loopbackURL("http", n.Ports.AuthcalloutAdmin)+"/readyz")
	}

	// s is the membership service. Its error may suggest commands for a deployed node, so adapt them to a local
	// cluster.
	if err := c.getHealth(ctx, loopbackURL("https", n.Ports.API)+"/healthz"); err != nil {
		return errors.New(c.RewriteHint(n.Name, err.Error()))
	}
	return nil
}

// probeServer returns nil if a node's nats-server is healthy, ignoring the streams of application accounts.
func probeServer(ctx context.Context, n inventory.Node) error {
	monitor, err := monitorOf(n)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	err = monitor.Healthz(ctx)
	if netErr, ok := errors.AsType[*net.OpError](err); ok { // report only the network error
		return netErr
	}
	return err
}

// getHealth requests a service's health endpoint, and returns nil if the status is 200. Otherwise, the error gives the
// reason from the response.
func (c *Cluster) getHealth(ctx context.Context, url string) error {
	tlsConfig, err := sys.TLSConfig(c.caFile())
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}

	httpClient := &http.Client{Timeout: probeTimeout, Transport: &http.Transport{TLSClientConfig: tlsConfig, DisableKeepAlives: true}}
	resp, err := httpClient.Do(req)
	if err != nil {
		if netErr, ok := errors.AsType[*net.OpError](err); ok { // report only the network error
			return netErr
		}
		return err
	}
	defer resp.Body.Close() //nolint:errcheck // nothing was written

	if resp.StatusCode == http.StatusOK {
		return nil
	}

	body, _ := io.ReadAll(io.LimitReader(resp.Body, 64<<10)) // if the body can't be read, the status code is enough
	var health struct{ Error string }
	if json.Unmarshal(body, &health) == nil && health.Error != "" {
		return errors.New(health.Error)
	}
	return fmt.Errorf("%d %.200s", resp.StatusCode, bytes.TrimSpace(body))
}

// TryConnect opens and closes a TCP connection to address.
func TryConnect(ctx context.Context, address string) error {
	conn, err := (&net.Dialer{Timeout: probeTimeout}).DialContext(ctx, "tcp", address)
	if err == nil {
		_ = conn.Close() // nothing was written
	}
	return err
}

// ExplainFailure adds the errors in the named servers' logs to healthErr.
func (c *Cluster) ExplainFailure(healthErr error, nodeNames ...string) error {
	for _, node := range nodeNames {
		findFailure := func(lines int) string {
			return serverlog.FindFailure(strings.Split(proc.LastLines(c.LogFile(node, NATSServer), lines), "\n"))
		}
		if c.IsRunning(node, NATSServer) {
			if message := findFailure(50); message != "" { // a running server keeps logging after the error
				healthErr = fmt.Errorf("%w (server log of %s: %s)", healthErr, node, message)
			}
		} else if message := findFailure(2); message != "" { // an exited server's error is at the end of its log
			healthErr = fmt.Errorf("nats-server of %s exited (server log: %s)", node, message)
		}
	}
	return healthErr
}

// IsServing reports whether all services of a node are running and healthy.
func (c *Cluster) IsServing(ctx context.Context, n inventory.Node) bool {
	return !slices.ContainsFunc(Services(), func(s Service) bool { return !c.IsRunning(n.Name, s) }) && !c.IsFailing(ctx, n)
}

// IsFailing reports whether a node has a running service that isn't healthy.
func (c *Cluster) IsFailing(ctx context.Context, n inventory.Node) bool {
	return slices.ContainsFunc(Services(), func(s Service) bool {
		if !c.IsRunning(n.Name, s) || c.probe(ctx, n, s) == nil {
			return false
		}
		return c.probe(ctx, n, s) != nil // ask again, because one slow response doesn't mean that the service is down
	})
}

// CheckPublicName returns an error if this host can't reach the cluster under the name that clients use.
func (c *Cluster) CheckPublicName(ctx context.Context) error {
	n := c.LocalNodes()[0]
	if n.Public == Loopback {
		return nil
	}
	return c.getHealth(ctx, n.APIURL()+"/healthz")
}

// WaitForServers waits until every nats-server is healthy. It fails immediately if one isn't running.
func (c *Cluster) WaitForServers(ctx context.Context) error {
	for _, n := range c.LocalNodes() {
		checkRunning := func() error {
			if !c.IsRunning(n.Name, NATSServer) {
				return errors.New("the server of " + n.Name + " is not running")
			}
			return nil
		}
		exitErr, timeoutErr := pollUnlessFailed(ctx, checkRunning, func() error { return probeServer(ctx, n) })
		if err := cmp.Or(exitErr, timeoutErr); err != nil {
			return err
		}
	}
	return nil
}
