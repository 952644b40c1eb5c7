package local

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/local/proc"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/sys"
)

// reloadTimeout limits the wait for the servers to load changed accounts.
const reloadTimeout = 20 * time.Second

// checkAccountsKept guards against removing an application account that still has data. kept lists the accounts that
// will remain. It returns an error if any other account still has streams on a local node.
func (c *Cluster) checkAccountsKept(ctx context.Context, kept []bus.AppAccount) error {
	for _, n := range c.LocalNodes() {
		streams, err := remote.StoredAppStreams(c.storeDir(n.Name))
		if err != nil {
			return err
		}

		// The store on disk doesn't show memory streams, so also ask a running server.
		if c.isRunning(n.Name, NATSServer) && c.losesAccount(n, kept) {
			running, err := c.RunningAppStreams(ctx, n)
			if err != nil {
				return err
			}
			streams = append(streams, running...)
		}

		if err := remote.CheckAccountsKept(kept, streams); err != nil {
			return err
		}
	}
	return nil
}

// losesAccount reports whether a node's generated configuration has an account that isn't in kept.
func (c *Cluster) losesAccount(n inventory.Node, kept []bus.AppAccount) bool {
	text, _ := os.ReadFile(c.Path(n.Name, "etc", nodeconf.AccountsConf)) // missing before the first start
	return slices.ContainsFunc(nodeconf.DeclaredAccounts(text), func(a bus.AppAccount) bool { return !slices.Contains(kept, a) })
}

func monitorOf(n inventory.Node) (*sys.Monitor, error) {
	return sys.NewMonitor(loopbackURL("http", n.Ports.Monitor))
}

// RunningAppStreams asks node n's running nats-server for the streams in its application accounts.
func (c *Cluster) RunningAppStreams(ctx context.Context, n inventory.Node) ([]bus.AppStream, error) {
	monitor, err := monitorOf(n)
	if err != nil {
		return nil, err
	}

	ctx, cancel := context.WithTimeout(ctx, reloadTimeout)
	defer cancel()
	streams, err := monitor.AppStreams(ctx)
	if err != nil {
		return nil, bus.E(bus.Unavailable, "cannot list the application streams on node %s: %w", n.Name, err).
			WithHint("%s", c.WithDir("unibusctl local status"))
	}
	return streams, nil
}

// reloadAccounts makes the running servers reload their configuration, and waits until each has the inventory's
// accounts and shares.
func (c *Cluster) reloadAccounts(ctx context.Context) error {
	// Reload all servers at once, because a server discards the subscriptions that its peers announce for an account
	// that it doesn't have yet.
	running := c.runningServers()
	for _, n := range running {
		if err := c.reloadServer(n.Name); err != nil {
			return err
		}
	}

	ctx, cancel := context.WithTimeout(ctx, cmp.Or(c.Invoked().Timeout, reloadTimeout))
	defer cancel()
	for _, n := range running {
		monitor, err := monitorOf(n)
		if err != nil {
			return err
		}

		want := nodeconf.DeclaredMetadata(c.renderedLists(n))
		err = poll(ctx, func() error {
			varz, err := monitor.Varz(ctx)
			if err == nil && !maps.Equal(varz.Metadata, want) {
				err = errors.New(reloadFailure(proc.LastLines(c.logFile(n.Name, NATSServer), reloadLogLines)))
			}
			return err
		})
		if err != nil {
			return &clierr.OutcomeError{Err: bus.E(bus.Unavailable, "the inventory was changed, but nats-server on node %s has not loaded "+
				"the new configuration: %w", n.Name, err).
				WithHint("%s, which restarts what has changed", c.WithDir("unibusctl local up"))}
		}
	}
	return nil
}

// reloadLogLines is how far back a server's log is searched for the outcome of a reload.
const reloadLogLines = 50

// reloadFailure returns the line of a server's log that explains why its latest reload failed, or else the last line.
// It searches backward, because rejected logins are soon logged after the failure.
func reloadFailure(log string) string {
	lines := strings.Split(log, "\n")
	for _, line := range slices.Backward(lines) {
		if strings.Contains(line, "Reloaded server configuration") {
			break // any failure before this success belongs to an earlier reload
		}
		if strings.Contains(line, "Failed to reload server configuration") {
			return line
		}
	}
	return lines[len(lines)-1]
}
