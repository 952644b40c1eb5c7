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
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/cli/unibusctl/internal/term"
)

const troubleshootingCommand = "unibusctl help troubleshooting"

// diskFree returns the free space of the node's disk, or "" if it is not known. A node whose disk is full stops its server, and with it
// its reports, so the last report that the other nodes have is from before the disk filled up.
func diskFree(n nodes.NodeVerdict) string {
	r := n.Report
	if r == nil || n.State == nodes.Down || r.Status == bus.NodeUnresponsive || r.Space.Free == 0 {
		return ""
	}
	return term.FormatSize(int64(r.Space.Free))
}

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

// nextStep returns the command to suggest when some nodes are not ready. waited is true if `cluster wait` has already timed
// out.
func nextStep(a *cmdutil.App, health []nodes.Health, waited bool) string {
	next := nodes.NextCommand(health)
	silent := slices.DeleteFunc(slices.Clone(health), func(h nodes.Health) bool { return h.Reached })
	switch {
	case next != nodes.WaitCommand:
		return next
	case len(silent) == len(health):
		return cmp.Or(cmdutil.LocalStartCommand(a), "unibusctl env, to check the addresses; if they are right, start the nodes")
	case len(silent) > 0:
		return startNodesHint(a, cmdutil.JoinEach(silent, nodes.Health.Name))
	case waited:
		return troubleshootingCommand
	}
	return nodes.WaitCommand
}

func startNodesHint(a *cmdutil.App, names string) string {
	if command := cmdutil.LocalStartCommand(a); command != "" {
		return command
	}
	return "start " + names + ". If the host is up, find out why unibus has stopped there: systemctl status 'unibus-*'"
}

// checkAllServing returns nil if all nodes are ready and users notice no outage, and otherwise the error that `cluster status` reports.
func checkAllServing(a *cmdutil.App, v nodes.Verdict, health []nodes.Health) error {
	if len(v.Missing()) == 0 {
		if v.State.Severity() == term.Critical {
			return bus.E(bus.Unavailable, "%s", v.Headline()).WithHint(troubleshootingCommand)
		}
		if v.State == nodes.LinkFails && !a.JSON && !a.IsPretty() { // or the last lines would be about lesser problems
			a.Infof("WARNING: %s", v.Headline())
		}
		return nil
	}
	why := v.QuorumHint()
	if v.State == nodes.NoQuorum {
		why = "; " + v.Headline()
	}
	next := nextStep(a, health, false)
	isBeyondAddresses := nodes.CountReady(health) == len(health)
	isRepair := slices.ContainsFunc(v.Missing(), nodes.NodeVerdict.IsRepairing)
	if isBeyondAddresses || isRepair || next == nodes.StatusCommand || v.State == nodes.LinkFails || len(v.NodesIn(nodes.Unreachable)) > 0 {
		why = "; " + v.Headline()
		next = nextSteps(a, v, health)[0]
	}
	return bus.E(bus.Unavailable, "%w%s", v.DescribeReady().Err(), why).WithHint("%s", bus.ShellLiteral(next))
}

// clusterSummary says in a sentence or two what the verdict means for users. attention may be nil.
func clusterSummary(v nodes.Verdict, attention *bus.Attention) string {
	serving := fmt.Sprintf("%d of %d nodes are serving", v.Serving(), len(v.Nodes))
	severity := v.State.Severity()
	switch {
	case v.State == nodes.NoQuorum, v.State == nodes.NoneReady:
		return fmt.Sprintf("DOWN: %s. For safety, unibus is rejecting changes and new connections.", v.Headline())
	case v.State == nodes.NoLogins, v.State == nodes.StreamsFail:
		return fmt.Sprintf("CRITICAL: %s. %s.", v.Headline(), serving)
	case severity == term.Warning && len(v.Missing()) > 0:
		return fmt.Sprintf("DEGRADED: %s. %s, without redundancy.", v.Headline(), serving)
	case v.State == nodes.HasWarnings && len(v.ProblemsOf(nodes.ProblemCopying)) > 0:
		return fmt.Sprintf("WARNING: %s. %s, but it isn't safe to stop one yet.", v.Headline(), serving)
	case severity == term.OK && attention != nil && attention.Total > 0:
		return fmt.Sprintf("WARNING: %s, but %s.", v.Headline(), attentionSummary(attention))
	case severity == term.OK && len(v.Advisories) > 0:
		return fmt.Sprintf("OK: all %d nodes are serving, but see %s below.", len(v.Nodes), term.Pluralize(len(v.Advisories), "problem"))
	}
	return fmt.Sprintf("%s: %s.", strings.ToUpper(severity.String()), v.Headline())
}

// showClusterStatus prints a summary, the nodes, their problems and the next step, and then what needs attention in the accounts.
// clusterReport, streams and attention may be nil.
func showClusterStatus(a *cmdutil.App, health []nodes.Health, clusterReport *bus.Cluster, streams []nodes.StreamHealth, attention *bus.Attention) error {
	v := nodes.Assess(nodes.Evidence{Health: health, Report: clusterReport, Streams: streams}, a.Now())
	summary := clusterSummary(v, attention)
	isOtherwiseWell := v.State == nodes.Healthy && (attention == nil || attention.Total == 0)
	if isOtherwiseWell && hasBackupProblem(clusterReport) {
		summary = fmt.Sprintf("WARNING: %s, but the backups need attention.", v.Headline())
	}
	err := errors.Join(a.PrintWrapped("%s", summary), a.PrintText("\n"), showNodes(a, v.Nodes))
	if a.Verbose {
		err = errors.Join(err, showNodeDetails(a, v.Nodes), showStreams(a, streams))
	} else if len(streams) > 0 && !slices.ContainsFunc(streams, func(s nodes.StreamHealth) bool { return !s.IsCurrent() }) {
		err = errors.Join(err, a.PrintWrapped("All %d streams have a leader, and followers_current=2/2.", len(streams)))
	}
	if len(v.Conditions()) > 0 {
		err = errors.Join(err, a.PrintText("\n"))
	}
	for _, p := range v.Conditions() {
		err = errors.Join(err, a.PrintWrapped("%s", p.String()))
	}
	for _, step := range nextSteps(a, v, health) {
		err = errors.Join(err, a.PrintWrapped("Next: %s", step))
	}
	err = errors.Join(err, showSites(a, attention), showAttention(a, attention))
	if err == nil && checkAllServing(a, v, health) != nil {
		return &term.CheckResult{Code: term.ExitUnavailable}
	}
	return err
}

// nextSteps returns the suggested commands without duplicates, and at least one unless all is well. Starting stopped nodes comes first.
func nextSteps(a *cmdutil.App, v nodes.Verdict, health []nodes.Health) (steps []string) {
	refusesDisk := func(n nodes.NodeVerdict) bool { return slices.ContainsFunc(n.Problems, nodes.Problem.IsRefusedDisk) }
	switch down := slices.DeleteFunc(v.NodesIn(nodes.Down), refusesDisk); {
	case v.State == nodes.NoAnswer && len(down) == len(v.Nodes):
		steps = append(steps, nextStep(a, health, false))
	case len(down) > 0:
		steps = append(steps, startNodesHint(a, cmdutil.JoinEach(down, func(n nodes.NodeVerdict) string { return n.Name })))
	}
	if slices.ContainsFunc(v.Nodes, nodes.NodeVerdict.IsRepairing) {
		steps = append(steps, nodes.WaitCommand)
	}
	rewrite := cmdutil.NewHintRewriter(a)
	for _, p := range v.Conditions() {
		p.Next = rewrite("", p.Next) // a certificate's hint is not from a node, and so is not rewritten yet
		// A node proposes this command in its log and on /healthz. Here it would lead in a circle.
		if p.Next != "" && p.Next != nodes.StatusCommand && !slices.Contains(steps, p.Next) {
			steps = append(steps, p.Next)
		}
	}
	if slices.ContainsFunc(health, func(h nodes.Health) bool { return h.HasTimedOut }) {
		steps = append(steps, "if the network is slow, repeat this with a longer --timeout")
	}
	if len(steps) == 0 && v.State != nodes.Healthy {
		steps = append(steps, troubleshootingCommand)
	}
	return steps
}

func showNodes(a *cmdutil.App, all []nodes.NodeVerdict) error {
	return cmdutil.ShowList(a, all, table.Row{"node", "status", "version", "disk free", "cert expires"}, func(n nodes.NodeVerdict) table.Row {
		own := cmp.Or(n.Health, &nodes.Health{})
		expires := own.Until
		if r := n.Report; r != nil && n.State != nodes.Down {
			for _, c := range r.Certificates {
				if expires == nil || c.NotAfter.Before(*expires) {
					expires = &c.NotAfter
				}
			}
		}
		until := ""
		if expires != nil {
			until = expires.Format(time.DateOnly)
		}
		return table.Row{n.Name, nodeStatusWord(n), own.Version, diskFree(n), until}
	})
}

func showNodeDetails(a *cmdutil.App, all []nodes.NodeVerdict) error {
	reported := slices.DeleteFunc(slices.Clone(all), func(n nodes.NodeVerdict) bool { return n.Report == nil })
	header := table.Row{"node", "clock offset", "leader of", "stored", "reserved", "msgs/min"}
	size := func(bytes uint64) string { return term.FormatSize(int64(bytes)) }
	return cmdutil.ShowList(a, reported, header, func(n nodes.NodeVerdict) table.Row {
		r := n.Report
		rate := int64(0)
		if len(r.Messages) > 0 {
			rate = r.Messages[len(r.Messages)-1]
		}
		return table.Row{
			n.Name, fmt.Sprintf("%+d ms", r.AheadMS), term.Pluralize(r.Leads, "stream"), size(r.Space.Used),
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

// nameFromInventory fills in the names of the unreachable nodes in health, if an inventory file lists their addresses.
func nameFromInventory(a *cmdutil.App, health []nodes.Health) {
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

// nodeNamesByAddress maps the configured NATS addresses to node names, as far as the responding
// nodes or the inventory know them.
func nodeNamesByAddress(ctx context.Context, a *cmdutil.App) map[string]string {
	reach := a.Endpoints()
	names := map[string]string{}
	health, err := reach.Health(ctx)
	if err != nil || len(health) != len(reach.NATS) {
		return names
	}
	if nodes.CountReady(health) > 0 {
		if clusterReport := cmdutil.FetchReports(ctx, a, false).Cluster; clusterReport != nil {
			nodes.NameSilent(health, clusterReport.Nodes)
		}
	}
	nameFromInventory(a, health)
	for i, h := range health {
		names[strings.TrimPrefix(reach.NATS[i], "tls://")] = h.Node
	}
	return names
}
