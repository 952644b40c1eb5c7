package watchcmd

import (
	"context"
	"fmt"
	"time"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/gate"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/tick"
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

// runClusterWait implements `cluster wait`. It polls the nodes until the required number of them (0 means all) are
// ready, and aren't busy copying or repairing replicas. It prints its progress, and returns an error if the time runs
// out.
func runClusterWait(parent context.Context, a *cmdutil.App, required int) error {
	ctx, cancel := a.WithTimeout(parent, 120*time.Second)
	defer cancel()

	if addressCount := len(a.Endpoints().API); addressCount < stream.Replicas && required <= 0 {
		a.Infof("Note: this command checks only %d of the %d nodes. To check them all, list their addresses in --api-url.", addressCount, stream.Replicas)
	}

	lastStatus := ""
	var waitLog gate.WaitLog

	rewriteHints := cmdutil.NewHintRewriter(a) // adapts suggested commands to a cluster on this machine
	for {
		health, err := a.Endpoints().Health(ctx)
		if err != nil {
			return err
		}
		rewriteHints.ApplyToHealth(health)
		if required <= 0 || required > len(health) {
			required = len(health)
		}

		readyCount := nodes.CountReady(health)
		busyReasons := explainBusyNodes(health)
		readySummary := fmt.Sprintf("%d of %d nodes are ready", readyCount, len(health))
		if readyCount-len(busyReasons) >= required {
			if a.IsPretty() {
				a.Printf("%s.", readySummary)
			} else { // the status line of `cluster check`
				a.Printf("%s", nodes.EvaluateHealth(health, nil /* streams */, nil /* writes */).Line)
			}
			return nil
		}

		// Choose the status to show while waiting.
		switch {
		case nodes.IsDoneOrExpired(ctx) && lastStatus != "": // the timeout cut this poll short, so keep the previous status
		case readyCount >= required: // enough nodes are ready, so at least one of them must be busy
			lastStatus = rewriteHints("" /* no particular node */, busyReasons[0])
		case a.IsStderrBrief():
			lastStatus = readySummary
		default:
			lastStatus = nodes.DescribeWait(health, nil /* streams */, nil /* writes */)
		}

		if waitLog.IsDue(lastStatus, a.Now()) { // avoids repeating the same status
			a.Infof("waiting: %s", lastStatus)
		}
		if err := tick.Pause(ctx, 500*time.Millisecond); err != nil {
			if parent.Err() != nil {
				return err // interrupted, rather than timed out
			}

			// The time is up. Suggest how to get the nodes ready or, if they are only busy, the command that shows
			// their state.
			hint := hintForUnreadyNodes(a, health, troubleshootingCommand)
			if readyCount >= required {
				hint = nodes.StatusCommand
			}
			return bus.E(bus.Unavailable, "the cluster was not ready in time: %s", lastStatus).WithHint("%s", bus.ShellLiteral(hint))
		}
	}
}

// explainBusyNodes returns one reason for each node that is ready, but is still copying, comparing or repairing replicas.
func explainBusyNodes(health []nodes.Health) (reasons []string) {
	for _, h := range health {
		if why := h.DescribeIncomplete(); h.Ready && why != "" {
			reasons = append(reasons, why)
		}
	}
	return reasons
}
