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
	quorum          = stream.Replicas/2 + 1
	troubleshooting = "unibusctl help troubleshooting"
)

// nodeView is what is known about one node, from itself and from the others.
type nodeView struct {
	name     string
	health   nodes.Health     // zero if the node is not among the addresses
	report   *bus.ClusterNode // nil if no node has reported on it
	problems []bus.NodeFault
}

func (n nodeView) serving() bool {
	return n.health.Ready || n.health.URL == "" && n.report.Status == bus.NodeServes
}

// down reports whether nothing shows that the node runs.
func (n nodeView) down() bool {
	return !n.health.Reached && n.health.Hint == "" && (n.report == nil || n.report.Status == bus.NodeSilent || n.health.URL != "")
}

func (n nodeView) status() string {
	switch {
	case n.serving() && len(n.problems) > 0:
		return "warning"
	case n.serving():
		return "healthy"
	case n.down():
		return "down"
	}
	return "not ready"
}

func nodeName(h nodes.Health) string { return cmp.Or(h.Node, strings.TrimPrefix(h.URL, "https://")) }

// mergeNodes combines the answers of the nodes with what one of them knows about all.
func mergeNodes(health []nodes.Health, known *bus.Cluster, now time.Time) (views []nodeView) {
	unnamed := false
	for _, h := range health {
		unnamed = unnamed || h.Node == ""
		if !slices.ContainsFunc(views, func(v nodeView) bool { return v.name == nodeName(h) && v.health.Ready == h.Ready }) {
			views = append(views, nodeView{name: nodeName(h), health: h})
		}
	}
	if known != nil {
		for _, r := range known.Nodes {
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
	case n.down():
		own.What = "no answer: " + strings.TrimSpace(why[strings.LastIndex(why, ": ")+1:])
	}
	if own.What == "" || slices.ContainsFunc(problems, func(f bus.NodeFault) bool { return strings.Contains(own.What, f.What) }) {
		return problems
	}
	return append([]bus.NodeFault{own}, problems...)
}

// lacksQuorum reports whether no node serves because too few of them run.
func lacksQuorum(health []nodes.Health) bool {
	return nodes.CountReady(health) == 0 && tooFewRun(health)
}

// tooFewRun reports whether some nodes answer, but fewer than a quorum. They serve until their leases expire.
func tooFewRun(health []nodes.Health) bool {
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

func noQuorum(health []nodes.Health) string {
	return fmt.Sprintf("no quorum: only %d of %d nodes is running, and %d are needed", countReached(health), len(health), quorum)
}

// nextStep returns what to do about nodes that do not serve. waited says that waiting has not helped.
func nextStep(health []nodes.Health, waited bool) string {
	const wait = "unibusctl cluster wait"
	next := nodes.NextCommand(health)
	silent := slices.DeleteFunc(slices.Clone(health), func(h nodes.Health) bool { return h.Reached })
	switch {
	case next != wait:
		return next
	case len(silent) == len(health):
		return "unibusctl env, to check the addresses; if they are right, start the nodes"
	case len(silent) > 0:
		return startNodes(joinEach(silent, nodeName))
	case waited:
		return troubleshooting
	}
	return wait
}

func startNodes(names string) string {
	return "start " + names + ". On a machine that is up, see why it has stopped: systemctl status 'unibus-*'"
}

// notServing returns the error of cluster status, or nil if all nodes serve.
func notServing(health []nodes.Health) error {
	ready := nodes.CountReady(health)
	if ready == len(health) {
		return nil
	}
	why := nodes.QuorumHint(health)
	if lacksQuorum(health) {
		why = "; " + noQuorum(health)
	}
	return bus.E(bus.Unavailable, "%d of %d nodes may serve%s", ready, len(health), why).WithHint("%s", bus.Typed(nextStep(health, false)))
}

// clusterVerdict says in a sentence or two what the state of the nodes means for users.
func clusterVerdict(views []nodeView, health []nodes.Health, problems int) string {
	out := slices.DeleteFunc(slices.Clone(views), nodeView.serving)
	serving := len(views) - len(out)
	which := joinEach(out, func(n nodeView) string { return n.name + " is " + n.status() })
	switch {
	case countReached(health) == 0:
		return "UNKNOWN: no node answers."
	case lacksQuorum(health):
		return "DOWN: " + noQuorum(health) + ". unibus fails closed: it refuses changes and new connections."
	case serving == 0:
		return "DOWN: no node is ready" + nodes.QuorumHint(health) + ". unibus fails closed: it refuses changes and new connections."
	case len(out) > 0 && serving < quorum && len(views) >= stream.Replicas:
		return fmt.Sprintf("CRITICAL: only %d of %d nodes is serving. A quorum needs %d NATS servers.", serving, len(views), quorum)
	case len(out) > 0:
		return fmt.Sprintf("DEGRADED: %s. %d of %d nodes are serving, without redundancy.", which, serving, len(views))
	case problems > 0:
		return fmt.Sprintf("WARNING: all %d nodes are serving, with %s.", serving, term.Count(problems, "problem"))
	case serving == 1:
		return "OK: the node that was asked is healthy."
	}
	return fmt.Sprintf("OK: all %d nodes are healthy.", serving)
}

// showClusterStatus prints a verdict, the nodes, their problems and the next step. known and streams may be nil.
func showClusterStatus(a *app, health []nodes.Health, known *bus.Cluster, streams []nodes.StreamHealth) error {
	views := mergeNodes(health, known, a.Now())
	problems := clusterProblems(a, views, known, streams)
	err := errors.Join(a.Paragraph("%s", clusterVerdict(views, health, len(problems))), a.Text("\n"), showNodes(a, views))
	if a.Verbose {
		err = errors.Join(err, showNodeDetails(a, views), showStreams(a, streams))
	} else if len(streams) > 0 && !slices.ContainsFunc(streams, func(s nodes.StreamHealth) bool { return streamProblem(s) != "" }) {
		err = errors.Join(err, a.Paragraph("All %d streams have a leader, and followers_current=2/2.", len(streams)))
	}
	steps := nextSteps(views, health, problems)
	if len(problems) > 0 {
		err = errors.Join(err, a.Text("\n"))
	}
	for _, p := range problems {
		err = errors.Join(err, a.Paragraph("%s", p.What))
	}
	for _, step := range steps {
		err = errors.Join(err, a.Paragraph("Next: %s", step))
	}
	if err == nil && nodes.CountReady(health) < len(health) {
		return &term.Verdict{Code: term.ExitNotProven}
	}
	return err
}

func clusterProblems(a *app, views []nodeView, known *bus.Cluster, streams []nodes.StreamHealth) (problems []bus.NodeFault) {
	for _, n := range views {
		for _, p := range n.problems {
			problems = append(problems, bus.NodeFault{What: n.name + ": " + p.What, Next: p.Next})
		}
	}
	allServe := !slices.ContainsFunc(views, func(n nodeView) bool { return !n.serving() })
	for _, s := range streams {
		if why := streamProblem(s); why != "" && (allServe || s.Error != "") { // each stream lacks a node that is down
			prefix := "stream " + s.Stream + ": "
			problems = append(problems, bus.NodeFault{What: prefix + strings.TrimPrefix(why, prefix)})
		}
	}
	if known != nil {
		for _, l := range known.Limits {
			if l.Soon(a.Now()) {
				problems = append(problems, bus.NodeFault{What: l.String(), Next: l.Next})
			}
		}
	}
	return problems
}

func streamProblem(s nodes.StreamHealth) string {
	if s.Error != "" || s.Leader != "" && s.FollowersCurrent >= stream.Replicas-1 {
		return s.Error
	}
	return fmt.Sprintf("leader=%s followers_current=%d/%d", s.Leader, s.FollowersCurrent, stream.Replicas-1)
}

// nextSteps returns each command that helps once. Starting a node comes first.
func nextSteps(views []nodeView, health []nodes.Health, problems []bus.NodeFault) (steps []string) {
	down := slices.DeleteFunc(slices.Clone(views), func(n nodeView) bool { return !n.down() })
	switch {
	case len(down) == len(views):
		steps = append(steps, nextStep(health, false))
	case len(down) > 0:
		steps = append(steps, startNodes(joinEach(down, func(n nodeView) string { return n.name })))
	}
	for _, p := range problems {
		if p.Next != "" && !slices.Contains(steps, p.Next) {
			steps = append(steps, p.Next)
		}
	}
	if len(steps) == 0 && len(problems) > 0 {
		steps = append(steps, troubleshooting)
	}
	return steps
}

func showNodes(a *app, views []nodeView) error {
	return showList(a, views, table.Row{"node", "status", "version", "disk free", "cert expires"}, func(n nodeView) table.Row {
		free, expires := "", n.health.Until
		if r := n.report; r != nil && !n.down() {
			if r.Space.Free > 0 {
				free = term.Size(int64(r.Space.Free)) //nolint:gosec // no disk is that large
			}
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
		return table.Row{n.name, n.status(), n.health.Version, free, until}
	})
}

func showNodeDetails(a *app, views []nodeView) error {
	reported := slices.DeleteFunc(slices.Clone(views), func(n nodeView) bool { return n.report == nil })
	header := table.Row{"node", "clock offset", "leader of", "stored", "reserved", "msgs/min"}
	return showList(a, reported, header, func(n nodeView) table.Row {
		r, rate := n.report, int64(0)
		if len(r.Messages) > 0 {
			rate = r.Messages[len(r.Messages)-1]
		}
		return table.Row{
			n.name, fmt.Sprintf("%+d ms", r.AheadMS), term.Count(r.Leads, "stream"), fmt.Sprintf("%d MiB", r.Space.Used>>20),
			fmt.Sprintf("%d of %d MiB", r.Space.Reserved>>20, r.Space.Limit>>20), rate,
		}
	})
}

func showStreams(a *app, streams []nodes.StreamHealth) error {
	return showList(a, streams, table.Row{"stream", "leader", "replicas", "followers current", "messages"}, func(s nodes.StreamHealth) table.Row {
		return table.Row{s.Stream, s.Leader, s.Copies(), fmt.Sprintf("%d/%d", s.FollowersCurrent, stream.Replicas-1), s.Messages}
	})
}

// nameFromInventory names the nodes that do not answer, if there is an inventory with their addresses.
func nameFromInventory(a *app, health []nodes.Health) {
	inv, err := nodes.ReadInventory(cmp.Or(a.Getenv("UNIBUS_INVENTORY"), "nodes.env"))
	if err != nil {
		return
	}
	for i, h := range health {
		if j := slices.IndexFunc(inv.Nodes, func(n nodes.Node) bool { return n.APIURL() == h.URL }); j >= 0 && h.Node == "" {
			health[i].Node = inv.Nodes[j].Name
		}
	}
}

// nodeNamesByAddress maps the NATS addresses of the settings to the names of their nodes, as far as
// the nodes that answer or the inventory know them.
func nodeNamesByAddress(ctx context.Context, a *app) map[string]string {
	reach, names := a.reach(), map[string]string{}
	health, err := reach.Health(ctx)
	if err != nil || len(health) != len(reach.NATS) {
		return names
	}
	if nodes.CountReady(health) > 0 {
		if known := askCluster(ctx, a); known != nil {
			nodes.NameSilent(health, known.Nodes)
		}
	}
	nameFromInventory(a, health)
	for i, h := range health {
		names[strings.TrimPrefix(reach.NATS[i], "tls://")] = h.Node
	}
	return names
}
