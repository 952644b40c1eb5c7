package clustercmd

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/natsd/stream"
)

// finishUpgradeResult is the result of cluster rollout finish.
type finishUpgradeResult struct {
	Verb             string       `json:"verb"`
	PreviousLevel    stream.Level `json:"was" doc:"The old storage format version."`
	Level            stream.Level `json:"level" doc:"The new storage format version."`
	OutdatedServices []string     `json:"older" doc:"Services that block the command because they still run an older release."`
	DownNodes        []string     `json:"away" doc:"Nodes that are out of service."`
	RaisedStreams    []string     `json:"raised" doc:"Streams whose settings were updated."`
	Done             bool         `json:"done"`
}

func clusterFinishCommand(a *cmdutil.App) *cli.Command {
	var without []string
	return &cli.Command{
		Name: "finish", Usage: "finalize an upgrade, after which you can't roll back",
		Description: "Switches an upgraded cluster to the new storage format and enables the new release's features. Until\n" +
			"then, the cluster keeps the old format so that you can roll back. Run this command only when you are\n" +
			"satisfied with the new release, because you can't roll back any node afterwards.\n\n" +
			"The command also reloads the servers without the list of accounts that earlier releases need, and that\n" +
			"every account can read, and with a route that makes two empty nodes wait for the third. Clients stay\n" +
			"connected. If it can't do that, it prints the remaining steps.\n\n" +
			"All nodes must be running the new release. Without --yes, the command only shows what would change.\n\n" +
			"   unibusctl cluster rollout finish --yes",
		Flags: []cli.Flag{
			&cli.StringSliceFlag{
				Name:   "without",
				Usage:  "finish even though `NODE` is down; it must be upgraded before it can serve again (repeat)",
				Action: cmdutil.ParseIntoList(&without, cmdutil.ParseString),
			},
		},
		Action: func(c *cli.Context) error { return runClusterFinish(c.Context, a, without) },
	}
}

// runClusterFinish implements `cluster rollout finish`. It checks that every node, except those in without, is ready
// for the newest storage format level. With --yes it then raises the level, and otherwise only shows what would change.
func runClusterFinish(ctx context.Context, a *cmdutil.App, without []string) error {
	if a.Settings.OpsSeed == "" {
		return &clierr.UsageError{
			Problem: "finishing an upgrade needs the ops seed (the operator key, ops.nk): set --ops-seed FILE or UNIBUS_OPS_SEED",
			Next:    "unibusctl env",
		}
	}

	backend, err := a.OpenLive(ctx, cmdutil.LiveOptions{Dial: a.Endpoints().DialOps})
	if err != nil {
		return err
	}
	defer backend.Close()

	nodeNames, err := backend.View.Nodes(ctx)
	if err != nil {
		return err
	}
	upgrade := backend.View.Upgrade(nodeNames)
	result := finishUpgradeResult{
		Verb: "finish", PreviousLevel: upgrade.Level, Level: upgrade.Level,
		// Older lists the services that run an older release, and Away the nodes that are down.
		OutdatedServices: append([]string{}, upgrade.Older...), DownNodes: append([]string{}, upgrade.Away...), RaisedStreams: []string{},
	}

	if err := checkCanFinishUpgrade(upgrade, without); err != nil {
		return err
	}

	a.PrintHeading()
	if !a.Yes {
		return printFinishResult(a, result)
	}

	// Record runs the function, and writes the action to the audit log.
	_, err = backend.Record(ctx, "cluster.finish",
		bus.AuditEntry{Detail: fmt.Sprintf("level %d becomes %d", upgrade.Level, stream.NewestLevel)},
		func() (bus.Change, error) {
			return bus.Change{}, backend.View.RaiseLevel(ctx, func(name string) { result.RaisedStreams = append(result.RaisedStreams, name) })
		})
	if err != nil {
		return err
	}

	result.Level = backend.View.Level()
	result.Done = true
	recordFormed(a)
	hideAccountLists(ctx, a, backend.Conn, nodeNames)
	return printFinishResult(a, result)
}

// checkCanFinishUpgrade returns an error if the cluster's storage format level cannot be raised yet. That is the case
// if a service still runs an older release, which would then have to stop, or if a node is down and not named by
// --without.
func checkCanFinishUpgrade(upgrade lease.Upgrade, without []string) error {
	if len(upgrade.Older) > 0 {
		return bus.E(bus.Conflict, "cannot finish the upgrade: services %s run an older release, and would stop working with the "+
			"new storage format", strings.Join(upgrade.Older, ", ")).
			WithHint("unibusctl cluster apply --programs")
	}

	// upgrade.Away lists the nodes that are down. It must match --without exactly.
	for _, n := range without {
		if !slices.Contains(upgrade.Away, n) {
			return clierr.Usagef("cannot use --without %s: that node is not down, and this flag only skips nodes that are offline", n)
		}
	}

	unexpectedlyDown := slices.DeleteFunc(slices.Clone(upgrade.Away), func(n string) bool { return slices.Contains(without, n) })
	if len(unexpectedlyDown) > 0 {
		return bus.E(bus.Unavailable,
			"cannot finish the upgrade: node %s is not serving, so this command can't check which release it runs. Start the node first. "+
				"Alternatively, skip the node with --without %s, and upgrade it before it rejoins",
			strings.Join(unexpectedlyDown, ", "), strings.Join(unexpectedlyDown, " --without ")).WithHint("unibusctl cluster status")
	}
	return nil
}

// printFinishResult prints the result of `cluster rollout finish`, which raises the cluster's storage format level.
// result.Done is false for a preview (without --yes), which lists what will stop working afterwards.
func printFinishResult(a *cmdutil.App, result finishUpgradeResult) error {
	switch {
	case a.JSON:
		return a.Print(result, nil)
	case result.Done && len(result.RaisedStreams) == 0:
		return a.Printf("nothing is left to finish: the cluster has level %d", result.Level)
	case result.Done:
		return a.Printf("finished: the cluster has level %d instead of %d. Back up now: an older backup is the only way back", result.Level,
			result.PreviousLevel)
	case result.PreviousLevel == stream.NewestLevel:
		return a.Printf("the cluster has level %d, the newest of this release", result.PreviousLevel)
	}

	if err := a.Printf("every service can go from level %d to %d. Then these end:", result.PreviousLevel, stream.NewestLevel); err != nil {
		return err
	}
	for _, line := range []string{
		"older releases on nodes: a node that returns with one answers 503 until it has this release",
		"--direct, backup, restore, doctor, cluster gate and rollout of an older unibusctl",
		"the way back: only a backup from before restores the older release",
	} {
		if err := a.Printf("  - %s", line); err != nil {
			return err
		}
	}
	a.Infof("Nothing was changed. To finish the upgrade, run the command again with --yes")
	return nil
}
