package local

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/local/proc"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
)

// This file handles data that this release can't serve until `cluster convert` has run. A running cluster is left alone.
// A stopped one is started, because the conversion needs its servers, and its services then wait.

// Conversion finds out whether the cluster's data must be converted, and says how.
type Conversion struct{ cluster *Cluster }

// Conversion returns the cluster's Conversion.
func (c *Cluster) Conversion() Conversion { return Conversion{c} }

// needsConversion reports whether the local nodes have data at a storage format level that must be converted.
func (c Conversion) needsConversion(ctx context.Context) bool {
	return deploy.NeedsConversion(c.ReadLevel(ctx))
}

// ReadLevel returns the storage format level of the local nodes' data, or 0 if it is unknown.
func (c Conversion) ReadLevel(ctx context.Context) (highest stream.Level) {
	for _, n := range c.cluster.LocalNodes() {
		users := c.readUsersStream(ctx, n)
		if users.Name == "" {
			continue
		}
		level, err := stream.ClusterLevelIn(users.Metadata)
		if err != nil { // a later release's level, which the services report
			return 0
		}
		highest = max(highest, level)
	}
	return highest
}

// readUsersStream returns the configuration of a node's users stream, or the zero value if it is unknown.
func (c Conversion) readUsersStream(ctx context.Context, n inventory.Node) (users jsapi.StreamConfig) {
	name := stream.Name(stream.Users)
	data, err := os.ReadFile(c.usersStreamFile(n.Name))
	if err != nil || json.Unmarshal(data, &users) == nil || !c.cluster.IsRunning(n.Name, NATSServer) {
		return users
	}

	// The store is encrypted, so only its server can read it.
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	monitor, err := monitorOf(n)
	if err != nil {
		return users
	}
	streams, _ := monitor.Streams(ctx, "CTRL") // on error, the configuration stays unknown
	for _, s := range streams {
		if s.Config.Name == name {
			return s.Config
		}
	}
	return users
}

func (c Conversion) usersStreamFile(node string) string {
	return filepath.Join(c.cluster.StoreDir(node), "jetstream", "CTRL", "streams", stream.Name(stream.Users), "meta.inf")
}

func (c Conversion) hasEncryptedStore(n inventory.Node) bool {
	data, err := os.ReadFile(c.usersStreamFile(n.Name))
	return err == nil && !json.Valid(data)
}

// CheckConverted returns an error, after printing the steps that help, if the cluster's data must be converted.
func (c Conversion) CheckConverted(ctx context.Context) error {
	if !c.needsConversion(ctx) {
		return nil
	}
	return c.refuseOldData()
}

// waitForMetadata waits until every running server knows the cluster's streams.
func (c Conversion) waitForMetadata(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(c.cluster.Invoked().Timeout, healthyTimeout))
	defer cancel()
	return Poll(ctx, func() error {
		for _, n := range c.cluster.RunningServers() {
			health, err := sys.ReadMetaHealth(ctx, loopbackURL("http", n.Ports.Monitor))
			if err != nil {
				return bus.E(bus.Unavailable, "%s: %w", ProcessKey(n.Name, NATSServer), err)
			}
			if !health.IsCurrent() {
				return bus.E(bus.Unavailable, "%s: %s", ProcessKey(n.Name, NATSServer), health.Error)
			}
		}
		return nil
	})
}

// refuseOldData returns the error for a command that would have restarted processes on unconverted data.
func (c Conversion) refuseOldData() error {
	return deploy.ConversionError(c.cluster.Console, "No process was stopped", c.conversionSteps()...)
}

// WaitingError returns the error for a cluster that has been started, and now waits for its conversion.
func (c Conversion) WaitingError() error {
	c.cluster.Infof("The nodes are waiting. If you have already copied the data, continue with step 4 below.")
	return deploy.ConversionError(c.cluster.Console,
		"The nodes are running, but accept no clients until then. The earlier release can still run the data", c.conversionSteps()...)
}

func (c Conversion) conversionSteps() []string {
	stop := string(c.cluster.WithDir("unibusctl local down"))
	start := "Start this release, which exits with code 1 while its nodes wait: " + string(c.cluster.WithDir("unibusctl local up"))
	if c.cluster.CheckNotSupervised() != nil {
		stop = "systemctl stop unibus-local, or stop the container or foreground command"
		start = "Start it in the same way with this release, whose nodes then wait"
	}

	return []string{
		"Copy the data, which is your only way back. First stop the cluster: " + stop,
		"Then copy its directory: " + bus.Command("cp -a %s %s", c.cluster.Dir, c.cluster.Dir+".old"),
		start,
		"Convert the data: " + bus.Command("unibusctl --profile %s --direct cluster convert", c.cluster.Dir),
		"Check the result: " + bus.Command("unibusctl --profile %s cluster wait", c.cluster.Dir),
	}
}

// CheckLevelBeforeStart reports whether the data must be converted. It returns an error if so and the cluster is
// running, because restarting it with this release would end its service.
func (c Conversion) CheckLevelBeforeStart(ctx context.Context) (needsConversion bool, err error) {
	if !c.needsConversion(ctx) {
		return false, nil
	}
	if slices.ContainsFunc(slices.Collect(maps.Values(c.cluster.state.Processes)), proc.Process.IsAlive) || c.cluster.CheckNotSupervised() != nil {
		return true, c.refuseOldData()
	}
	return true, nil
}

// CheckLevelAfterStart reports whether the data must be converted, also for an encrypted store, whose level is unknown
// until its server runs. If so, it returns once the servers and the admin's profile are ready for that.
func (c Conversion) CheckLevelAfterStart(ctx context.Context) (needsConversion bool, err error) {
	if !c.needsConversion(ctx) && !slices.ContainsFunc(c.cluster.LocalNodes(), c.hasEncryptedStore) {
		return false, nil
	}
	if err := c.waitForMetadata(ctx); err != nil {
		return false, err
	}
	if !c.needsConversion(ctx) {
		return false, nil
	}
	return true, c.cluster.SaveProfile()
}
