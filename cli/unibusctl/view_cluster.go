package main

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
	"unibus.internal/cli/unibusctl/nodes"
	"unibus.internal/cli/unibusctl/term"
)

const (
	quorum                 = stream.Replicas/2 + 1
	troubleshootingCommand = "unibusctl help troubleshooting"
)

// nodeView combines a node's own health response with another node's report on it.
type nodeView struct {
	name     string
	health   nodes.Health     // zero if the node is not among the addresses
	report   *bus.ClusterNode // nil if no node has reported on it
	problems []bus.NodeFault
}

func (n nodeView) isServing() bool {
	return n.health.Ready || (n.health.URL == "" && n.report.Status == bus.NodeServing)
}

// isDown reports whether there is no sign that the node is running.
func (n nodeView) isDown() bool {
	isVouchedFor := n.report != nil && n.report.Status != bus.NodeUnresponsive && n.health.URL == ""
	return !n.health.Reached && n.health.Hint == "" && !isVouchedFor
}

// diskFree returns the free space of the node's disk, or "" if it is not known. A node whose disk is full stops its server, and with it
// its reports, so the last report that the other nodes have is from before the disk filled up.
func (n nodeView) diskFree() string {
	r := n.report
	if r == nil || n.isDown() || r.Status == bus.NodeUnresponsive || r.Space.Free == 0 {
		return ""
	}
	return term.FormatSize(int64(r.Space.Free)) //nolint:gosec // no disk is that large
}

func (n nodeView) status() string {
	switch {
	case n.isServing() && len(n.problems) > 0:
		return "warning"
	case n.isServing():
		return "healthy"
	case n.isDown():
		return "down"
	}
	return "not ready"
}

func nodeName(h nodes.Health) string { return cmp.Or(h.Node, strings.TrimPrefix(h.URL, "https://")) }

// mergeNodes combines the health responses of the nodes with the cluster report.
func mergeNodes(health []nodes.Health, clusterReport *bus.Cluster, now time.Time) (views []nodeView) {
	unnamed := false
	for _, h := range health {
		unnamed = unnamed || h.Node == ""
		if !slices.ContainsFunc(views, func(v nodeView) bool { return v.name == nodeName(h) && v.health.Ready == h.Ready }) {
			views = append(views, nodeView{name: nodeName(h), health: h})
		}
	}
	if clusterReport != nil {
		for _, r := range clusterReport.Nodes {
			if i := slices.IndexFunc(views, func(v nodeView) bool { return v.name == r.Node }); i >= 0 {
				views[i].report = &r
			} else if !unnamed { // behind a load balancer
				views = append(views, nodeView{name: r.Node, report: &r})
			}
		}
	}
	for i := range views {
		views[i].problems = problemsOf(views[i], now)
	}
	return views
}

func problemsOf(n nodeView, now time.Time) (problems []bus.NodeFault) {
	if n.report != nil {
		problems = slices.Concat(n.report.Faults, n.report.Warnings)
	}
	why, command, named := strings.Cut(n.health.Problem(now), ": unibusctl ")
	own := bus.NodeFault{What: why, Next: n.health.Hint}
	switch {
	case named:
		own.Next = "unibusctl " + command
	case n.health.URL == "" && len(n.report.Faults) == 0:
		own.What = n.report.Why
	case n.isDown():
		own.What = "no answer: " + strings.TrimSpace(why[strings.LastIndex(why, ": ")+1:])
	}
	if own.What == "" || slices.ContainsFunc(problems, func(f bus.NodeFault) bool { return strings.Contains(own.What, f.What) }) {
		return problems
	}
	return append([]bus.NodeFault{own}, problems...)
}

// lacksQuorum reports whether no node is ready because fewer than a quorum of nodes are running.
func lacksQuorum(health []nodes.Health) bool {
	return nodes.CountReady(health) == 0 && tooFewNodesRunning(health)
}

// tooFewNodesRunning reports whether at least one node responds, but fewer than a quorum do. Such nodes may still report that
// they are ready, until their leases expire.
func tooFewNodesRunning(health []nodes.Health) bool {
	running := countReached(health)
	return running > 0 && running < quorum && len(health) >= stream.Replicas
}

func countReached(health []nodes.Health) (reached int) {
	for _, h := range health {
		if h.Reached {
			reached++
		}
	}
	return reached
}

func noQuorumMessage(health []nodes.Health) string {
	return fmt.Sprintf("no quorum: only %d of %d nodes is running, and %d are needed", countReached(health), len(health), quorum)
}

// nextStep returns the command to suggest when some nodes are not ready. waited is true if `cluster wait` has already timed
// out.
func nextStep(a *app, health []nodes.Health, waited bool) string {
	const wait = "unibusctl cluster wait"
	next := nodes.NextCommand(health)
	silent := slices.DeleteFunc(slices.Clone(health), func(h nodes.Health) bool { return h.Reached })
	switch {
	case next != wait:
		return next
	case len(silent) == len(health):
		return cmp.Or(localStartCommand(a), "unibusctl env, to check the addresses; if they are right, start the nodes")
	case len(silent) > 0:
		return startNodesHint(a, joinEach(silent, nodeName))
	case waited:
		return troubleshootingCommand
	}
	return wait
}

func startNodesHint(a *app, names string) string {
	if command := localStartCommand(a); command != "" {
		return command
	}
	return "start " + names + ". On a machine that is up, see why it has stopped: systemctl status 'unibus-*'"
}

// checkAllServing returns nil if all nodes are ready and users notice no outage, and otherwise the error that `cluster status` reports.
func checkAllServing(a *app, health []nodes.Health) error {
	ready := nodes.CountReady(health)
	if ready == len(health) {
		if why := nodes.Outage(health); why != "" {
			return bus.E(bus.Unavailable, "%s", why).WithHint(troubleshootingCommand)
		}
		return nil
	}
	why := nodes.QuorumHint(health)
	if lacksQuorum(health) {
		why = "; " + noQuorumMessage(health)
	}
	return bus.E(bus.Unavailable, "%d of %d nodes may serve%s", ready, len(health), why).
		WithHint("%s", bus.ShellLiteral(nextStep(a, health, false)))
}

// clusterSummary says in a sentence or two what the state of the nodes means for users.
func clusterSummary(views []nodeView, health []nodes.Health, problems int) string {
	out := slices.DeleteFunc(slices.Clone(views), nodeView.isServing)
	serving := len(views) - len(out)
	which := joinEach(out, func(n nodeView) string { return n.name + " is " + n.status() })
	switch {
	case countReached(health) == 0:
		return "UNKNOWN: no node answers."
	case lacksQuorum(health):
		return "DOWN: " + noQuorumMessage(health) + ". unibus fails closed: it refuses changes and new connections."
	case serving == 0:
		return "DOWN: no node is ready" + nodes.QuorumHint(health) + ". unibus fails closed: it refuses changes and new connections."
	case len(out) > 0 && serving < quorum && len(views) >= stream.Replicas:
		return fmt.Sprintf("CRITICAL: only %d of %d nodes is serving. A quorum needs %d NATS servers.", serving, len(views), quorum)
	case nodes.Outage(health) != "":
		return fmt.Sprintf("CRITICAL: %s. %d of %d nodes are serving.", nodes.Outage(health), serving, len(views))
	case len(out) > 0:
		return fmt.Sprintf("DEGRADED: %s. %d of %d nodes are serving, without redundancy.", which, serving, len(views))
	case problems > 0:
		return fmt.Sprintf("WARNING: all %d nodes are serving, with %s.", serving, term.Pluralize(problems, "problem"))
	case serving == 1:
		return "OK: the node that was asked is healthy."
	}
	return fmt.Sprintf("OK: all %d nodes are healthy.", serving)
}

// showClusterStatus prints a summary, the nodes, their problems and the next step, and then what needs attention in the accounts.
// clusterReport, streams and attention may be nil.
func showClusterStatus(a *app, health []nodes.Health, clusterReport *bus.Cluster, streams []nodes.StreamHealth, attention *bus.Attention) error {
	views := mergeNodes(health, clusterReport, a.Now())
	problems := clusterProblems(a, views, clusterReport, streams)
	summary := clusterSummary(views, health, len(problems))
	if healthy, isOK := strings.CutPrefix(summary, "OK: "); isOK && attention != nil && attention.Total > 0 {
		summary = fmt.Sprintf("WARNING: %s, but %s.", strings.TrimSuffix(healthy, "."), attentionSummary(attention))
	}
	err := errors.Join(a.PrintWrapped("%s", summary), a.PrintText("\n"), showNodes(a, views))
	if a.Verbose {
		err = errors.Join(err, showNodeDetails(a, views), showStreams(a, streams))
	} else if len(streams) > 0 && !slices.ContainsFunc(streams, func(s nodes.StreamHealth) bool { return streamProblem(s) != "" }) {
		err = errors.Join(err, a.PrintWrapped("All %d streams have a leader, and followers_current=2/2.", len(streams)))
	}
	steps := nextSteps(a, views, health, problems)
	if len(problems) > 0 {
		err = errors.Join(err, a.PrintText("\n"))
	}
	for _, p := range problems {
		err = errors.Join(err, a.PrintWrapped("%s", p.What))
	}
	for _, step := range steps {
		err = errors.Join(err, a.PrintWrapped("Next: %s", step))
	}
	err = errors.Join(err, showAttention(a, attention))
	if err == nil && checkAllServing(a, health) != nil {
		return &term.CheckResult{Code: term.ExitUnavailable}
	}
	return err
}

func clusterProblems(a *app, views []nodeView, clusterReport *bus.Cluster, streams []nodes.StreamHealth) (problems []bus.NodeFault) {
	for _, n := range views {
		for _, p := range n.problems {
			problems = append(problems, bus.NodeFault{What: n.name + ": " + p.What, Next: p.Next})
		}
	}
	allServe := !slices.ContainsFunc(views, func(n nodeView) bool { return !n.isServing() })
	for _, s := range streams {
		if why := streamProblem(s); why != "" && (allServe || s.Error != "") { // while a node is down every stream lacks a replica, so do not list them all
			prefix := "stream " + s.Stream + ": "
			problems = append(problems, bus.NodeFault{What: prefix + strings.TrimPrefix(why, prefix)})
		}
	}
	if clusterReport != nil {
		for _, l := range clusterReport.Limits {
			if l.IsFullSoon(a.Now()) {
				problems = append(problems, bus.NodeFault{What: l.String(), Next: l.Next})
			}
		}
	}
	return problems
}

func streamProblem(s nodes.StreamHealth) string {
	if s.Error != "" || (s.Leader != "" && s.FollowersCurrent >= stream.Replicas-1) {
		return s.Error
	}
	return fmt.Sprintf("leader=%s followers_current=%d/%d", s.Leader, s.FollowersCurrent, stream.Replicas-1)
}

// nextSteps returns the suggested commands without duplicates. Starting stopped nodes comes first.
func nextSteps(a *app, views []nodeView, health []nodes.Health, problems []bus.NodeFault) (steps []string) {
	down := slices.DeleteFunc(slices.Clone(views), func(n nodeView) bool { return !n.isDown() })
	switch {
	case len(down) == len(views):
		steps = append(steps, nextStep(a, health, false))
	case len(down) > 0:
		steps = append(steps, startNodesHint(a, joinEach(down, func(n nodeView) string { return n.name })))
	}
	rewrite := newHintRewriter(a)
	for _, p := range problems {
		p.Next = rewrite("", p.Next) // a certificate's hint is not from a node, and so is not rewritten yet
		// A node proposes this command in its log and on /healthz. Here it would lead in a circle.
		if p.Next != "" && p.Next != "unibusctl cluster status" && !slices.Contains(steps, p.Next) {
			steps = append(steps, p.Next)
		}
	}
	if len(steps) == 0 && len(problems) > 0 {
		steps = append(steps, troubleshootingCommand)
	}
	return steps
}

func showNodes(a *app, views []nodeView) error {
	return showList(a, views, table.Row{"node", "status", "version", "disk free", "cert expires"}, func(n nodeView) table.Row {
		expires := n.health.Until
		if r := n.report; r != nil && !n.isDown() {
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
		return table.Row{n.name, n.status(), n.health.Version, n.diskFree(), until}
	})
}

func showNodeDetails(a *app, views []nodeView) error {
	reported := slices.DeleteFunc(slices.Clone(views), func(n nodeView) bool { return n.report == nil })
	header := table.Row{"node", "clock offset", "leader of", "stored", "reserved", "msgs/min"}
	size := func(bytes uint64) string { return term.FormatSize(int64(bytes)) } //nolint:gosec // no disk is that large
	return showList(a, reported, header, func(n nodeView) table.Row {
		r := n.report
		rate := int64(0)
		if len(r.Messages) > 0 {
			rate = r.Messages[len(r.Messages)-1]
		}
		return table.Row{
			n.name, fmt.Sprintf("%+d ms", r.AheadMS), term.Pluralize(r.Leads, "stream"), size(r.Space.Used),
			size(r.Space.Reserved) + " of " + size(r.Space.Limit), rate,
		}
	})
}

func showStreams(a *app, streams []nodes.StreamHealth) error {
	return showList(a, streams, table.Row{"stream", "leader", "replicas", "followers current", "messages"},
		func(s nodes.StreamHealth) table.Row {
			return table.Row{s.Stream, s.Leader, s.CurrentReplicas(), fmt.Sprintf("%d/%d", s.FollowersCurrent, stream.Replicas-1), s.Messages}
		})
}

// nameFromInventory fills in the names of the unreachable nodes in health, if an inventory file lists their addresses.
func nameFromInventory(a *app, health []nodes.Health) {
	file := cmp.Or(a.Getenv("UNIBUS_INVENTORY"), "nodes.env")
	if cluster := findLocalCluster(a); cluster != nil {
		file = cluster.InventoryFile()
	}
	inv, err := nodes.ReadInventory(file)
	if err != nil {
		return
	}
	for i, h := range health {
		if j := slices.IndexFunc(inv.Nodes, func(n nodes.Node) bool { return n.APIURL() == h.URL }); j >= 0 && h.Node == "" {
			health[i].Node = inv.Nodes[j].Name
		}
	}
}

// nodeNamesByAddress maps the configured NATS addresses to node names, as far as the responding
// nodes or the inventory know them.
func nodeNamesByAddress(ctx context.Context, a *app) map[string]string {
	reach := a.endpoints()
	names := map[string]string{}
	health, err := reach.Health(ctx)
	if err != nil || len(health) != len(reach.NATS) {
		return names
	}
	if nodes.CountReady(health) > 0 {
		if clusterReport, _ := fetchReports(ctx, a, false); clusterReport != nil {
			nodes.NameSilent(health, clusterReport.Nodes)
		}
	}
	nameFromInventory(a, health)
	for i, h := range health {
		names[strings.TrimPrefix(reach.NATS[i], "tls://")] = h.Node
	}
	return names
}
