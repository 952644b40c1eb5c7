package watchcmd

import (
	"context"
	"fmt"
	"time"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/rollout"
)

// ClusterWaitCommand returns `unibusctl cluster wait`.
func ClusterWaitCommand(a *cmdutil.App) *cli.Command {
	var minReady int
	return &cli.Command{
		Name: "wait", Usage: "wait until all nodes are ready",
		Description: "Waits for the nodes to be ready, for example after a restart. This includes waiting for them to finish\n" +
			"copying, comparing or repairing replicas. Other warnings are ignored. Only the nodes in your profile or\n" +
			"--api-url are checked.\n\n" +
			"Exits with code 3 if they aren't ready within --timeout, which defaults to 120s.\n\n" +
			"   unibusctl cluster wait --timeout 60s",
		Flags:  []cli.Flag{&cli.IntFlag{Name: "nodes", Usage: "stop waiting when `N` nodes are ready; default: all", Destination: &minReady}},
		Action: func(c *cli.Context) error { return runClusterWait(c.Context, a, minReady) },
	}
}

// runClusterWait polls the nodes until minReady of them (0: all) are ready and have finished copying or repairing
// replicas. It prints its progress, and returns an error if the time runs out.
func runClusterWait(parent context.Context, a *cmdutil.App, minReady int) error {
	ctx, cancel := a.WithTimeout(parent, 120*time.Second)
	defer cancel()

	if addressCount := len(a.Endpoints().API); addressCount < stream.Replicas && minReady <= 0 {
		a.Infof("Note: this command checks only %d of the %d nodes. To check them all, list their addresses in --api-url.", addressCount, stream.Replicas)
	}

	lastStatus := ""
	var log rollout.WaitLog

	rewriteHints := cmdutil.NewHintRewriter(a)
	for {
		health, err := a.Endpoints().Health(ctx)
		if err != nil {
			return err
		}
		rewriteHints.ApplyToHealth(health)
		if minReady <= 0 || minReady > len(health) {
			minReady = len(health)
		}

		// A node can be ready while it is still copying, comparing or repairing replicas.
		ready := nodes.CountReady(health)
		var incomplete []string
		for _, h := range health {
			if why := h.DescribeIncomplete(); h.Ready && why != "" {
				incomplete = append(incomplete, rewriteHints("", why))
			}
		}

		// Stop if enough nodes are ready and complete. Otherwise choose the status to show while waiting.
		readySummary := fmt.Sprintf("%d of %d nodes are ready", ready, len(health))
		switch {
		case ready-len(incomplete) >= minReady && a.IsPretty():
			a.Printf("%s.", readySummary)
			return nil
		case ready-len(incomplete) >= minReady:
			a.Printf("%s", nodes.EvaluateHealth(health, nil, nil).Line)
			return nil
		case nodes.IsDoneOrExpired(ctx) && lastStatus != "": // the timeout cut this poll short, so keep the previous status
		case ready >= minReady: // enough nodes are ready, but some are still incomplete
			lastStatus = incomplete[0]
		case a.IsStderrBrief():
			lastStatus = readySummary
		default:
			lastStatus = nodes.DescribeWait(health, nil, nil)
		}

		if log.IsDue(lastStatus, a.Now()) { // avoids repeating the same status
			a.Infof("waiting: %s", lastStatus)
		}
		if err := stream.Pause(ctx, 500*time.Millisecond); err != nil {
			if parent.Err() != nil {
				return err // interrupted, rather than timed out
			}
			hint := nextStep(a, health, true /* waited */)
			if ready >= minReady {
				hint = nodes.StatusCommand
			}
			return bus.E(bus.Unavailable, "the cluster was not ready in time: %s", lastStatus).WithHint("%s", bus.ShellLiteral(hint))
		}
	}
}
