package watchcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/wording"
)

const troubleshootingCommand = "unibusctl help troubleshooting"

// diskFree returns the free space of the node's disk, or "" if it is not known. It ignores the report of a node that is
// down: a node whose disk is full stops its server and its reports, so its last report would show too much space.
func diskFree(n nodes.NodeVerdict) string {
	r := n.Report
	if r == nil || n.State == nodes.Down || r.Status == bus.NodeUnresponsive || r.Space.Free == 0 {
		return ""
	}
	return wording.FormatSize(int64(r.Space.Free))
}

// nodeStatusWord returns the word for a node's status in the table of nodes.
func nodeStatusWord(n nodes.NodeVerdict) string {
	switch {
	case n.IsRepairing() && n.Copying == nil:
		return "repairing"
	case n.State != nodes.Serving:
		return n.State.String()
	case n.Copying != nil:
		return "copying"
	case len(n.Problems) > 0:
		return "warning"
	}
	return "healthy"
}

// hintForUnreadyNodes returns the command to suggest when some nodes are not ready. It returns fallback if all nodes
// respond, and their responses call for nothing but waiting.
func hintForUnreadyNodes(a *cmdutil.App, health []nodes.Health, fallback string) string {
	next := nodes.NextCommand(health)
	unreachable := slices.DeleteFunc(slices.Clone(health), func(h nodes.Health) bool { return h.Reached })
	switch {
	case next != nodes.WaitCommand: // the nodes' responses call for something more specific than waiting
		return next
	case len(unreachable) == len(health):
		return cmp.Or(cmdutil.LocalStartCommand(a), "unibusctl env, to check the addresses; if they are right, start the nodes")
	case len(unreachable) > 0:
		return startNodesHint(a, cmdutil.JoinEach(unreachable, nodes.Health.Name), len(unreachable))
	}
	return fallback
}

// startNodesHint returns the advice for count nodes that are down.
func startNodesHint(a *cmdutil.App, names string, count int) string {
	if command := cmdutil.LocalStartCommand(a); command != "" {
		return command
	}

	ifLost := ""
	if count > 1 {
		ifLost = " If they are lost, see `unibusctl help replace-a-node`."
	}
	return "start " + names + "." + ifLost + " If the host is up, find out why unibus has stopped there: systemctl status 'unibus-*'"
}

// reportIfNotServing decides how `cluster status` ends. It returns an error if a node isn't serving, or if the cluster
// is in a critical state. Otherwise it returns nil, after printing a warning if a link between nodes is failing.
func reportIfNotServing(a *cmdutil.App, verdict nodes.Verdict, health []nodes.Health) error {
	if len(verdict.Missing()) == 0 { // every node is serving
		if verdict.State.Severity() == diag.Critical {
			return bus.E(bus.Unavailable, "%s", verdict.Headline()).WithHint(troubleshootingCommand)
		}

		// A failing link between nodes is no outage, but warn of it here. Otherwise the last lines of output would be
		// about lesser problems.
		if verdict.State == nodes.LinkFails && !a.JSON && !a.IsPretty() {
			a.Infof("WARNING: %s", verdict.Headline())
		}
		return nil
	}

	// Some nodes aren't serving. The error says how many are ready, followed by detail, which includes its own leading
	// punctuation. By default, the detail and hint are those for nodes that report that they aren't ready.
	detail := verdict.QuorumHint() // "", or advice in parentheses
	if verdict.State == nodes.NoQuorum {
		detail = "; " + verdict.Headline()
	}
	hint := hintForUnreadyNodes(a, health, nodes.WaitCommand)

	// The nodes' own responses don't always explain the problem. Then use the overall diagnosis instead.
	allQueriedAreReady := nodes.CountReady(health) == len(health)
	isRepair := slices.ContainsFunc(verdict.Missing(), nodes.NodeVerdict.IsRepairing)
	if allQueriedAreReady || // the missing node is one that we didn't ask
		isRepair || // a node is being repaired
		hint == nodes.StatusCommand || // the hint would only be to run this command again
		verdict.State == nodes.LinkFails || // a link between nodes is failing
		len(verdict.NodesIn(nodes.Unreachable)) > 0 { // we can't reach a node
		detail = "; " + verdict.Headline()
		hint = suggestCommands(a, verdict, health)[0]
	}
	return bus.E(bus.Unavailable, "%s%s", verdict.DescribeReady(), detail).WithHint("%s", bus.ShellLiteral(hint))
}

// clusterSummary says in a sentence or two what the verdict means for users. attention may be nil.
func clusterSummary(verdict nodes.Verdict, attention *bus.Attention) string {
	serving := fmt.Sprintf("%d of %d nodes are serving", verdict.Serving(), len(verdict.Nodes))
	severity := verdict.State.Severity()
	switch {
	case verdict.State == nodes.NoQuorum, verdict.State == nodes.NoneReady:
		return fmt.Sprintf("DOWN: %s. For safety, unibus is rejecting changes and new connections.", verdict.Headline())
	case verdict.State == nodes.NoLogins, verdict.State == nodes.StreamsFail:
		return fmt.Sprintf("CRITICAL: %s. %s.", verdict.Headline(), serving)
	case severity == diag.Warning && len(verdict.Missing()) > 0:
		return fmt.Sprintf("DEGRADED: %s. %s, without redundancy.", verdict.Headline(), serving)
	case verdict.State == nodes.HasWarnings && len(verdict.ProblemsOf(nodes.ProblemCopying)) > 0:
		return fmt.Sprintf("WARNING: %s. %s, but it isn't safe to stop one yet.", verdict.Headline(), serving)
	case severity == diag.OK && attention != nil && attention.Total > 0:
		return fmt.Sprintf("WARNING: %s, but %s.", verdict.Headline(), attentionSummary(attention))
	case severity == diag.OK && len(verdict.Advisories) > 0:
		return fmt.Sprintf("OK: all %d nodes are serving, but see %s below.", len(verdict.Nodes), wording.Pluralize(len(verdict.Advisories), "problem"))
	}
	return fmt.Sprintf("%s: %s.", strings.ToUpper(severity.String()), verdict.Headline())
}

// showClusterStatus prints a summary, the nodes, their problems and the next step, and then what needs attention in the accounts.
// clusterReport, streams and attention may be nil.
func showClusterStatus(a *cmdutil.App, health []nodes.Health, clusterReport *bus.Cluster, streams []nodes.StreamHealth, attention *bus.Attention) error {
	verdict := nodes.Assess(nodes.Evidence{Health: health, Report: clusterReport, Streams: streams}, a.Now())
	summary := clusterSummary(verdict, attention)
	isOtherwiseHealthy := verdict.State == nodes.Healthy && (attention == nil || attention.Total == 0)
	if isOtherwiseHealthy && hasBackupProblem(clusterReport) {
		summary = fmt.Sprintf("WARNING: %s, but the backups need attention.", verdict.Headline())
	}

	err := errors.Join(a.PrintWrapped("%s", summary), a.PrintText("\n"), showNodes(a, verdict.Nodes))
	if a.Verbose {
		err = errors.Join(err, showNodeDetails(a, verdict.Nodes), showStreams(a, streams))
	} else if len(streams) > 0 && !slices.ContainsFunc(streams, func(s nodes.StreamHealth) bool { return !s.IsCurrent() }) {
		err = errors.Join(err, a.PrintWrapped("All %d streams have a leader, and followers_current=2/2.", len(streams)))
	}

	if len(verdict.Conditions()) > 0 {
		err = errors.Join(err, a.PrintText("\n"))
	}
	for _, line := range describeConditions(verdict.Conditions()) {
		err = errors.Join(err, a.PrintWrapped("%s", line))
	}
	for _, step := range suggestCommands(a, verdict, health) {
		err = errors.Join(err, a.PrintWrapped("Next: %s", step))
	}

	err = errors.Join(err, showSites(a, attention), showAttention(a, attention))
	if err == nil && reportIfNotServing(a, verdict, health) != nil {
		return &diag.CheckResult{Code: clierr.ExitUnavailable} // the reason is printed already, so only set the exit code
	}
	return err
}

// describeConditions returns a line for each problem, after the code under which the manual lists it. If several nodes
// report the same cluster-wide problem, such as a lost room, it gets one line without a node's name.
func describeConditions(problems []nodes.Problem) (lines []string) {
	for _, p := range problems {
		isFromAnotherNode := func(other nodes.Problem) bool { return other.What == p.What && !slices.Equal(other.Nodes, p.Nodes) }
		text := p.String()
		if condition.Lookup(p.Code).Is(condition.ClusterWide) && slices.ContainsFunc(problems, isFromAnotherNode) {
			text = p.What
		}

		if line := fmt.Sprintf("[%s] %s", p.Code, text); !slices.Contains(lines, line) {
			lines = append(lines, line)
		}
	}
	return lines
}

// suggestCommands returns the commands that `status` advises the operator to run, without duplicates. There is at least
// one unless the cluster is healthy.
func suggestCommands(a *cmdutil.App, verdict nodes.Verdict, health []nodes.Health) (steps []string) {
	// First, advise starting the nodes that are down. Leave out those that reject their disk, because starting them
	// doesn't help.
	hasRejectedDisk := func(n nodes.NodeVerdict) bool { return slices.ContainsFunc(n.Problems, nodes.Problem.IsRefusedDisk) }
	switch down := slices.DeleteFunc(verdict.NodesIn(nodes.Down), hasRejectedDisk); {
	case verdict.State == nodes.NoAnswer && len(down) == len(verdict.Nodes): // no node responds, so the addresses may be wrong
		steps = append(steps, hintForUnreadyNodes(a, health, nodes.WaitCommand))
	case len(down) > 0:
		steps = append(steps, startNodesHint(a, cmdutil.JoinEach(down, func(n nodes.NodeVerdict) string { return n.Name }), len(down)))
	}

	if slices.ContainsFunc(verdict.Nodes, nodes.NodeVerdict.IsRepairing) {
		steps = append(steps, nodes.WaitCommand)
	}

	// Add the fix for each reported problem. Adapt its command if the cluster runs on this machine. Fixes that come
	// from a node are adapted already, but those for certificates aren't.
	rewriteHints := cmdutil.NewHintRewriter(a)
	for _, p := range verdict.Conditions() {
		p.Next = rewriteHints("" /* no particular node */, p.Next)
		// Skip the advice to run `status`, because the operator is reading its output.
		if p.Next != "" && p.Next != nodes.StatusCommand && !slices.Contains(steps, p.Next) {
			steps = append(steps, p.Next)
		}
	}

	if slices.ContainsFunc(health, func(h nodes.Health) bool { return h.HasTimedOut }) {
		steps = append(steps, "if the network is slow, repeat this with a longer --timeout")
	}
	if len(steps) == 0 && verdict.State != nodes.Healthy {
		steps = append(steps, troubleshootingCommand)
	}
	return steps
}

// showNodes prints the table of nodes for a terminal.
func showNodes(a *cmdutil.App, all []nodes.NodeVerdict) error {
	return cmdutil.ShowList(a, all, table.Row{"node", "status", "version", "disk free", "cert expires"}, func(n nodes.NodeVerdict) table.Row {
		health := cmp.Or(n.Health, &nodes.Health{}) // empty if the node didn't respond

		// Show the certificate that expires first.
		earliestExpiry := health.Until
		if r := n.Report; r != nil && n.State != nodes.Down {
			for _, c := range r.Certificates {
				if earliestExpiry == nil || c.NotAfter.Before(*earliestExpiry) {
					earliestExpiry = &c.NotAfter
				}
			}
		}

		expiryDate := ""
		if earliestExpiry != nil {
			expiryDate = earliestExpiry.Format(time.DateOnly)
		}
		return table.Row{n.Name, nodeStatusWord(n), health.Version, diskFree(n), expiryDate}
	})
}

// showNodeDetails prints the table of node statistics for --verbose. It omits nodes without a report.
func showNodeDetails(a *cmdutil.App, all []nodes.NodeVerdict) error {
	reported := slices.DeleteFunc(slices.Clone(all), func(n nodes.NodeVerdict) bool { return n.Report == nil })
	header := table.Row{"node", "clock offset", "leader of", "stored", "reserved", "msgs/min"}
	size := func(bytes uint64) string { return wording.FormatSize(int64(bytes)) }
	return cmdutil.ShowList(a, reported, header, func(n nodes.NodeVerdict) table.Row {
		r := n.Report
		rate := int64(0)
		if len(r.Messages) > 0 {
			rate = r.Messages[len(r.Messages)-1] // the most recent minute
		}
		return table.Row{
			n.Name, fmt.Sprintf("%+d ms", r.AheadMS), wording.Pluralize(r.Leads, "stream"), size(r.Space.Used),
			size(r.Space.Reserved) + " of " + size(r.Space.Limit), rate,
		}
	})
}

func showStreams(a *cmdutil.App, streams []nodes.StreamHealth) error {
	return cmdutil.ShowList(a, streams, table.Row{"stream", "leader", "replicas", "followers current", "messages"},
		func(s nodes.StreamHealth) table.Row {
			return table.Row{s.Stream, s.Leader, s.CurrentReplicas(), fmt.Sprintf("%d/%d", s.FollowersCurrent, stream.Replicas-1), s.Messages}
		})
}

// nameUnreachableNodes fills in the names of the unreachable nodes in health, if an inventory file lists their addresses.
func nameUnreachableNodes(a *cmdutil.App, health []nodes.Health) {
	inv := target.InventoryInUse(&a.Console, a.TargetSettings())
	if inv == nil {
		return
	}

	for i, h := range health {
		if j := slices.IndexFunc(inv.Nodes, func(n inventory.Node) bool { return n.APIURL() == h.URL }); j >= 0 && h.Node == "" {
			health[i].Node = inv.Nodes[j].Name
		}
	}
}

// nodeNamesByAddress maps the configured NATS addresses to node names, as far as the responding nodes or the inventory
// know them.
func nodeNamesByAddress(ctx context.Context, a *cmdutil.App) map[string]string {
	reach := a.Endpoints()
	names := map[string]string{}
	health, err := reach.Health(ctx)
	if err != nil || len(health) != len(reach.NATS) { // the API and NATS addresses can be paired only if the lists have the same length
		return names
	}

	// Unreachable nodes can't give their names, so take those from the cluster report or the inventory.
	if nodes.CountReady(health) > 0 {
		if clusterReport := cmdutil.FetchReports(ctx, a, cmdutil.ClusterOnly).Cluster; clusterReport != nil {
			nodes.IdentifyUnreachable(health, clusterReport.Nodes)
		}
	}
	nameUnreachableNodes(a, health)

	for i, h := range health {
		names[strings.TrimPrefix(reach.NATS[i], "tls://")] = h.Node
	}
	return names
}
