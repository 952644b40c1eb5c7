package clustercmd

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/gate"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/internal/health/condition"
)

func clusterGateCommand(a *cmdutil.App) *cli.Command {
	var o rolloutOptions
	return &cli.Command{
		Name: "gate", Usage: "wait until it is safe to take one node down",
		Description: "Checks that the cluster can keep working without one node. Run this before maintenance. The command " +
			"waits until all nodes are ready, unibus's own streams have three up-to-date replicas and accept writes, no node reports " +
			"corruption, and `unibusctl doctor` finds no failures.\n\n" +
			"The command also waits until the replicas of application streams have all the messages that were stored before the check " +
			"began. If one of these replicas makes no progress for 30 seconds, the check passes with a warning.\n\n" +
			"Exits with code 0 when the check passes, or prints the reason and exits with code 3 after --timeout. The default " +
			"timeout is 120 seconds, and is extended while a replica is still copying data.\n\n" +
			"   unibusctl cluster gate --inventory nodes.env",
		Flags: gateFlags(&o),
		Action: func(c *cli.Context) error {
			if err := o.resolve(a, target.AnyCluster); err != nil {
				return err
			}
			if err := o.applySettings(a); err != nil {
				return err
			}

			started := a.Now()
			passed, err := gate.WaitHealthy(c.Context, &a.Console, o.Options)
			if err != nil {
				cmdutil.WarnOfProblems(a, passed.Conditions) // also with --json, because a failed check prints no JSON
				return err
			}
			return printReadinessPassed(a, passed, a.Now().Sub(started))
		},
	}
}

// printReadinessPassed prints the result of a successful readiness check (`cluster gate`). passed.Warnings are about
// replicas that may lag, so it claims that all replicas are current only if there are none. passed.Conditions are the
// problems that the nodes report, which didn't fail the check.
func printReadinessPassed(a *cmdutil.App, passed gate.Passed, elapsed time.Duration) error {
	allReplicasCurrent := len(passed.Warnings) == 0
	result := map[string]any{
		"open": true, "nodes": passed.Nodes, "elapsed_ms": elapsed.Milliseconds(),
		"current": allReplicasCurrent, "warnings": append([]string{}, passed.Warnings...),
		"conditions": append([]nodes.Problem{}, passed.Conditions...),
	}
	if !a.JSON {
		cmdutil.WarnOfProblems(a, passed.Conditions)
	}

	// An outage such as a lost room doesn't fail the check, because stopping a node makes it no worse.
	outageIndex := slices.IndexFunc(passed.Conditions, func(p nodes.Problem) bool { return condition.Lookup(p.Code).Is(condition.Outage) })

	var verdict string
	switch {
	case outageIndex >= 0:
		problems := append([]string{condition.Lookup(passed.Conditions[outageIndex].Code).Summary}, passed.Warnings...)
		verdict = fmt.Sprintf("All %d nodes are serving, but %s.", passed.Nodes, strings.Join(problems, "; "))
	case !allReplicasCurrent:
		verdict = fmt.Sprintf("All %d nodes are serving, but not every replica is known to be current: %s.", passed.Nodes, strings.Join(passed.Warnings, "; "))
	case len(passed.Conditions) > 0:
		verdict = fmt.Sprintf("All %d nodes are serving, and every replica is current: one node can be taken down.", passed.Nodes)
	default:
		verdict = fmt.Sprintf("All %d nodes are healthy, and every replica is current: one node can be taken down.", passed.Nodes)
	}

	if a.IsPretty() {
		return a.PrintWrapped("%s", verdict)
	}
	return a.PrintResult(result, "open: %s", verdict)
}
