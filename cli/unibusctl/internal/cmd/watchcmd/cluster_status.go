package watchcmd

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/natsd/stream"
)

// ClusterStatusCommand returns `unibusctl cluster status`.
func ClusterStatusCommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "status", Usage: "show cluster health and how to fix any problems",
		Description: "Shows the state of each node and remote site, any problems, and what to run next. To also check the\n" +
			"replicas of every stream, add --direct. To list everything in use that has an expiry date, add\n" +
			"--verbose.\n\n" +
			"Exits with code 0 if all nodes are ready and every stream works, and 3 otherwise. Some warnings don't\n" +
			"affect the exit code: problems inside application accounts or at remote sites, upcoming expiries, and\n" +
			"client ports that this host can't reach.\n\n" +
			"   unibusctl status\n" +
			"   unibusctl cluster status --verbose --direct",
		Flags: []cli.Flag{a.WatchFlag()},
		Action: func(c *cli.Context) error {
			return a.Watch(c.Context, func() error { return runClusterStatus(c.Context, a) })
		},
	}
}

// runClusterStatus prints the state of the cluster once, in one of three formats: for a terminal, as plain tables for a
// pipe, or as JSON. It returns an error if a node isn't serving or the cluster is in a critical state.
//
// Every deferred call prints a footnote below the main output. The one that is deferred first ends up at the very
// bottom.
func runClusterStatus(ctx context.Context, a *cmdutil.App) error {
	defer noteInterruptedCommands(a)

	// evidence is what the nodes have reported. attention lists problems in application accounts, and upcoming
	// expiries.
	evidence, attention, err := fetchStatus(ctx, a)
	if err != nil {
		return err
	}

	health := evidence.Health
	streams := evidence.Streams
	clusterReport := evidence.Report
	verdict := nodes.Assess(evidence, a.Now())                        // the overall diagnosis
	closedPorts := verdict.ClosedAtServingNodes(evidence.ClosedPorts) // NATS ports that we can't reach, although their nodes are serving

	// Add the footnotes that don't depend on the main output.
	defer noteClosedPorts(a, closedPorts)
	defer noteUnchecked(a, verdict, attention) // what couldn't be checked
	if !a.JSON && !a.IsPretty() {
		defer cmdutil.WarnOfProblems(a, verdict.Advisories)
	}
	if a.Verbose && !a.JSON {
		defer noteAllExpiries(a, attention)
	}

	// The format for a terminal.
	if a.IsPretty() {
		nameUnreachableNodes(a, health)
		defer noteViolations(a, attention)
		defer printClusterNotes(a, health, clusterReport)
		return showClusterStatus(a, health, clusterReport, streams, attention)
	}

	// The other two formats. With --json, PrintRows prints all of jsonDoc, and nothing below adds to it. For a pipe, it
	// prints the first table, with one row per node.
	rewriteHints := cmdutil.NewHintRewriter(a)
	jsonDoc := map[string]any{"nodes": health, "streams": streams, "cluster": clusterReport, "attention": attention, "verdict": verdict}
	jsonDoc["closed_client_ports"] = closedPorts
	err = term.PrintRows(&a.Console, jsonDoc, health, table.Row{"node", "status", "version", "url", "why"}, func(n nodes.Health) table.Row {
		// Drop the advice to run `status`, since this is that command. Adapt other commands if the cluster runs on this
		// machine.
		why := strings.TrimSuffix(n.Problem(a.Now()), ": "+nodes.StatusCommand)
		return table.Row{n.Node, n.Status, n.Version, n.URL, a.CompleteCommands(rewriteHints(n.Node, why))}
	})
	if err != nil {
		return err
	}

	if !a.JSON {
		err = printStatusTables(a, evidence, verdict)
		printClusterNotes(a, health, clusterReport)
		noteSites(a, attention)
		noteAttention(a, attention)
	}
	return cmp.Or(err, reportIfNotServing(a, verdict, health))
}

// printStatusTables prints what follows the table of nodes in a pipe: the cluster report, the problems and the streams.
func printStatusTables(a *cmdutil.App, evidence nodes.Evidence, verdict nodes.Verdict) error {
	if evidence.Report != nil {
		err := printCluster(a, evidence.Report)
		noteLateReports(a, verdict, evidence.Report.Node)
		if err != nil {
			return err
		}
	}
	if err := printClusterProblems(a, verdict); err != nil {
		return err
	}

	if len(evidence.Streams) == 0 {
		return nil
	}
	return term.PrintRows(&a.Console, nil, evidence.Streams,
		table.Row{"stream", "leader", "replicas", "followers current", "messages", "why"},
		func(s nodes.StreamHealth) table.Row {
			return table.Row{
				s.Stream, s.Leader, s.CurrentReplicas(),
				fmt.Sprintf("%d/%d", s.FollowersCurrent, stream.Replicas-1), s.Messages, s.Error,
			}
		})
}

// printClusterNotes prints informational notes, such as an unfinished upgrade. clusterReport may be nil.
func printClusterNotes(a *cmdutil.App, health []nodes.Health, clusterReport *bus.Cluster) {
	nodeCount := len(health)
	if clusterReport != nil {
		nodeCount = len(clusterReport.Nodes) // several addresses may lead to one node
		printSingleReplicas(a, clusterReport)
		noteBackups(a, clusterReport)
		if next := unfinishedUpgradeNote(clusterReport); next != "" {
			a.Infof("%s", cmdutil.NewHintRewriter(a)("", next)) // adapts the suggested command to a local cluster
		}
	}

	if note := nodes.ExtraNodesNote(max(nodeCount, len(a.Endpoints().NATS))); note != "" { // only for more than three nodes
		a.Infof("%s", note)
	}
}

// printSingleReplicas lists the streams of application accounts that have only one replica. They aren't a problem of
// the cluster, so doctor and an alert warn about them instead.
func printSingleReplicas(a *cmdutil.App, clusterReport *bus.Cluster) {
	for _, n := range clusterReport.Nodes {
		names := nodes.NameFirst(n.SingleReplicas, n.SingleReplicaCount)
		switch {
		case n.SingleReplicaCount == 0:
		case n.Status == bus.NodeUnresponsive:
			a.Infof("Unavailable until %s is back, because that node has the only replica of these streams: %s", n.Node, names)
		default:
			a.Infof("Note: %s has the only replica of %s.", n.Node, names)
		}
	}
}

// printCluster prints a table of each node's statistics, as seen by the node that made the report.
func printCluster(a *cmdutil.App, clusterReport *bus.Cluster) error {
	header := table.Row{
		"seen by " + clusterReport.Node, "status", "clock", "leads", "stored", "reserved", "free",
		"certificates until", "messages/min",
	}
	return term.PrintRows(&a.Console, nil, clusterReport.Nodes, header, func(n bus.ClusterNode) table.Row {
		certExpiry, messageRate := "", ""
		if len(n.Certificates) > 0 {
			earliest := slices.MinFunc(n.Certificates, func(x, y bus.NodeCertificate) int { return x.NotAfter.Compare(y.NotAfter) })
			certExpiry = earliest.NotAfter.Format(time.DateOnly)
		}
		if len(n.Messages) > 0 {
			messageRate = fmt.Sprint(n.Messages[len(n.Messages)-1]) // the count for the latest minute
		}

		return table.Row{
			n.Node, n.Status, fmt.Sprintf("%+d ms", n.AheadMS), fmt.Sprintf("%d/%d", n.Leads, n.Replicas),
			fmt.Sprintf("%d MiB", n.Space.Used>>20), fmt.Sprintf("%d of %d MiB", n.Space.Reserved>>20, n.Space.Limit>>20),
			fmt.Sprintf("%d MiB", n.Space.Free>>20), certExpiry, messageRate,
		}
	})
}

// printClusterProblems prints the problems that no other table shows, with the commands that repair them.
func printClusterProblems(a *cmdutil.App, verdict nodes.Verdict) error {
	var rows []table.Row
	for _, p := range verdict.LinkProblems() {
		rows = append(rows, table.Row{strings.Join(p.Nodes, ","), p.What, a.CompleteCommands(p.Next)})
	}
	for _, p := range verdict.ProblemsOf(nodes.ProblemFault, nodes.ProblemWarning, nodes.ProblemCopying, nodes.ProblemLimit) {
		if p.Next == nodes.StatusCommand { // don't suggest the command that is running
			p.Next = troubleshootingCommand
		}
		if !p.IsOwnAnswer { // a node's own response is already in the table of nodes
			rows = append(rows, table.Row{cmp.Or(strings.Join(p.Nodes, ","), "all"), p.What, a.CompleteCommands(p.Next)})
		}
	}

	if len(rows) == 0 {
		return nil
	}
	return term.PrintRows(&a.Console, nil, rows, table.Row{"node", "what is wrong", "next"}, func(r table.Row) table.Row { return r })
}

// unfinishedUpgradeNote returns a reminder if an upgrade has not been finalized, or "".
func unfinishedUpgradeNote(clusterReport *bus.Cluster) string {
	switch {
	case clusterReport.Level >= clusterReport.NewestLevel: // Level is the storage format level
		return ""
	case len(clusterReport.Older) > 0:
		return "The upgrade is under way: " + strings.Join(clusterReport.Older,
			", ") + " run an older release. Next: unibusctl cluster apply --programs"
	}
	return "The upgrade is not finished: new features are off, and you can still roll back.\nTo finish it: unibusctl cluster rollout finish"
}
