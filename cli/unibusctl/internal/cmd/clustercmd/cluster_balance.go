package clustercmd

import (
	"context"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/balance"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/wording"
)

const balanceTimeout = 10 * time.Minute

func clusterBalanceCommand(a *cmdutil.App) *cli.Command {
	var busSeed string
	var dryRun bool
	return &cli.Command{
		Name: "balance", Usage: "spread stream leaders evenly across the nodes",
		Description: "Moves JetStream stream leaders so that each node leads a similar number of streams. Use this when one\n" +
			"node leads most streams, for example after a restart. The command covers application streams, rooms and\n" +
			"unibus's internal streams, but doesn't move consumer leaders. You need the operator key (ops.nk).\n\n" +
			"Leaders move one at a time, and only to an up-to-date replica. Writes to a stream pause briefly while its\n" +
			"leader moves.\n\n" +
			"If a leader fails to move, the command exits with code 3. Run it again to retry.\n\n" +
			"   unibusctl cluster balance --yes",
		Flags:  []cli.Flag{cmdutil.BusSeedFlag(&busSeed), term.DryRunFlag(&dryRun)},
		Action: func(c *cli.Context) error { return runClusterBalance(c.Context, a, busSeed, dryRun) },
	}
}

// runClusterBalance implements `cluster balance`. It moves stream leaders, and prints how many streams each node leads
// before and after, even if some moves failed.
func runClusterBalance(ctx context.Context, a *cmdutil.App, busSeed string, dryRun bool) error {
	reach := a.Endpoints()
	if reach.OpsSeed == "" {
		return &clierr.UsageError{
			Problem: "moving leaders needs the ops seed (the operator key, ops.nk): set --ops-seed FILE or UNIBUS_OPS_SEED",
			Next:    "unibusctl env",
		}
	}
	busSeed, err := cmdutil.FindBusSeed(busSeed, reach.OpsSeed, "" /* no hint */)
	if err != nil {
		return err
	}

	ctx, cancel := a.WithTimeout(ctx, balanceTimeout)
	defer cancel()
	result, balanceErr := balance.Run(ctx, &a.Console, reach, busSeed, dryRun)
	if len(result.Nodes) == 0 {
		return balanceErr
	}

	err = term.PrintRows(&a.Console, result, result.Nodes, table.Row{"node", "led before", "leads after"}, func(n balance.NodeLeads) table.Row {
		return table.Row{n.Node, n.Before, n.After}
	})
	switch {
	case balanceErr != nil:
		return balanceErr
	case result.Moves == 0:
		a.Infof("No stream leaders need to move: they are already spread as evenly as their replicas allow.")
	case dryRun:
		a.Infof("Dry run: %s would move.", wording.Pluralize(result.Moves, "leader"))
	default:
		a.Infof("Moved %s.", wording.Pluralize(result.Moves, "leader"))
	}
	return err
}
