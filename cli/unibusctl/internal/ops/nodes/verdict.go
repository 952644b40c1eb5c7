package nodes

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/health/healthz"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/wording"
)

const quorum = stream.Replicas/2 + 1

// StatusCommand is the command that shows all of a cluster's problems.
const StatusCommand = "unibusctl cluster status"

// WaitCommand is the command that waits until the nodes have recovered on their own.
const WaitCommand = "unibusctl cluster wait"

// Evidence is what a caller has learned about a cluster. Health is enough for a verdict on the nodes and their links.
type Evidence struct {
	Health  []Health         // the /healthz response from each address
	Report  *bus.Cluster     // the details of the problems that Health only counts; nil without a quorum or permission
	Streams []StreamHealth   // from Reach.Streams
	Writes  map[string]error // from Reach.ProbeWrites

	ClosedPorts []ClosedPort // from Reach.TryClientPorts

	// IsDeep means that the caller compares the replicas itself. Warnings from the nodes' periodic measurements are
	// then ignored, because they linger after the repair that the comparison is meant to confirm.
	IsDeep bool
}

// NeedsReport reports whether it is worth fetching e.Report, because something is wrong and a node can say what.
func (e Evidence) NeedsReport(now time.Time) bool {
	return !e.IsDeep && CountReady(e.Health) > 0 && Assess(e, now).State != Healthy
}

// ClusterState summarizes a cluster's health as the most serious state that applies.
type ClusterState string

// The states of a cluster, the worst first.
const (
	NoAnswer      ClusterState = "no_answer"
	NoQuorum      ClusterState = "no_quorum"
	NoneReady     ClusterState = "none_ready"
	MinorityReady ClusterState = "minority_ready"
	NoLogins      ClusterState = "no_logins"
	StreamsFail   ClusterState = "streams_fail"
	LinkFails     ClusterState = "link_fails" // before NodeMissing, which it can cause
	NodeMissing   ClusterState = "node_missing"
	HasWarnings   ClusterState = "warnings"
	Healthy       ClusterState = "healthy"
)

// Severity returns how bad the state is.
func (s ClusterState) Severity() diag.Severity {
	switch s {
	case NoAnswer:
		return diag.Unknown
	case LinkFails, NodeMissing, HasWarnings:
		return diag.Warning
	case Healthy:
		return diag.OK
	default:
		return diag.Critical
	}
}

// ProblemKind groups problems by their effect on the cluster.
type ProblemKind string

// The kinds of problems.
const (
	ProblemSilent       ProblemKind = "silent"    // a node does not answer, or does not report
	ProblemNoServer     ProblemKind = "no_server" // a node says that its nats-server is gone
	ProblemNotReady     ProblemKind = "not_ready"
	ProblemFault        ProblemKind = "fault" // a problem for which a node leaves service if it can
	ProblemWarning      ProblemKind = "warning"
	ProblemCopying      ProblemKind = "copying" // a node is still copying replicas from its peers
	ProblemCut          ProblemKind = "link_cut"
	ProblemCongested    ProblemKind = "link_congested"
	ProblemBrokenStream ProblemKind = "stream_broken"
	ProblemLag          ProblemKind = "stream_lags"
	ProblemLimit        ProblemKind = "limit"
)

// Problem is one thing that is wrong.
type Problem struct {
	Kind  ProblemKind `json:"kind" doc:"One of silent, no_server, not_ready, fault, warning, copying, link_cut, link_congested, stream_broken, stream_lags and limit."`
	Nodes []string    `json:"nodes,omitempty" doc:"The affected node, or both ends of a link. Empty if the whole cluster is affected."`
	What  string      `json:"what"`
	Next  string      `json:"next"`

	Code     bus.FaultCode      `json:"code" doc:"The problem's health condition."`
	Severity condition.Severity `json:"severity"`
	Runbook  string             `json:"runbook"`

	IsOwnAnswer bool `json:"-"` // the problem repeats Health.Problem, from the node's own response
}

// String returns the problem's description, prefixed with the node's name if it concerns a single node. The description
// of a copy in progress already contains the name.
func (p Problem) String() string {
	if len(p.Nodes) == 1 && p.Kind != ProblemCopying {
		return p.Nodes[0] + ": " + p.What
	}
	return p.What
}

// withConditionInfo returns p with the severity and runbook that the condition table lists for its code.
func (p Problem) withConditionInfo() Problem {
	row := condition.Lookup(p.Code)
	p.Severity = row.Severity
	p.Runbook = row.Runbook()
	return p
}

// Verdict is the health of a cluster. `status`, `cluster check` and the web UI show it, and have no rules of their own.
type Verdict struct {
	State    ClusterState  `json:"state" doc:"The state of the whole cluster."`
	Nodes    []NodeVerdict `json:"nodes"`
	Problems []Problem     `json:"problems"` // link problems come first, because they can explain the others

	// Advisories are the problems that do not affect State: see condition.Advisory.
	Advisories []Problem `json:"advisories,omitempty" doc:"Conditions that don't affect the state or the exit code."`

	// Outage describes what doesn't work for users even though nodes are serving. It is empty if there is no such
	// outage.
	Outage     string `json:"-"`
	loginsFail bool
}

// Assess evaluates the evidence about a cluster, and returns the state of the cluster and of each node, with a list of
// all problems. It does no I/O, and doesn't modify the evidence.
func Assess(e Evidence, now time.Time) Verdict {
	overview := mergeOverviews(e.Health)
	v := Verdict{
		Nodes: assessNodes(e, overview, now), Problems: []Problem{},
		Outage: describeOutage(e.Health), loginsFail: loginsFail(e.Health),
	}

	// List link problems first, because they can explain the others.
	for _, l := range overview.Links {
		v.Problems = append(v.Problems, linkProblem(l, e.Report))
	}
	for _, n := range v.Nodes {
		v.Problems = append(v.Problems, n.Problems...)
		v.addAdvisories(n.advisories)
	}
	v.Problems = append(v.Problems, v.streamProblems(e.Streams, e.Writes)...)
	v.Problems = append(v.Problems, limitProblems(e.Report, overview, now)...)

	for i, p := range v.Problems {
		v.Problems[i] = p.withConditionInfo()
		if row := condition.Lookup(p.Code); row.Is(condition.Outage) {
			v.Outage = cmp.Or(v.Outage, row.Summary)
		}
	}
	v.State = v.worstState()
	return v
}

// addAdvisories adds a node's advisories. One that concerns the whole cluster is listed once, however many nodes report it.
func (v *Verdict) addAdvisories(advisories []Problem) {
	for _, p := range advisories {
		if condition.Lookup(p.Code).Is(condition.ClusterWide) {
			p.Nodes = nil
		}
		if !slices.ContainsFunc(v.Advisories, func(known Problem) bool { return known.String() == p.String() }) {
			v.Advisories = append(v.Advisories, p)
		}
	}
}

// Conditions returns every current problem, including the advisories.
func (v Verdict) Conditions() []Problem { return append(slices.Clip(v.Problems), v.Advisories...) }

// Has reports whether any of the problems has the given code.
func (v Verdict) Has(code bus.FaultCode) bool { return hasCode(v.Problems, code) }

func hasCode(problems []Problem, code bus.FaultCode) bool {
	return slices.ContainsFunc(problems, func(p Problem) bool { return p.Code == code })
}

// EvaluateHealth checks only what the readiness check and `cluster wait` wait for: that the queried nodes are ready,
// and that the streams are current and accept writes. It ignores warnings, because a warning must not block the rollout
// that would fix it.
func EvaluateHealth(health []Health, streams []StreamHealth, writes map[string]error) diag.CheckResult {
	return assessReadiness(health, streams, writes).Check()
}

// DescribeWait returns a progress line that says which nodes or streams aren't ready yet. It is EvaluateHealth's status
// line without the severity or any suggested repair, because most of these problems clear within seconds. writes holds
// the errors of test writes, by stream.
func DescribeWait(health []Health, streams []StreamHealth, writes map[string]error) string {
	v := assessReadiness(health, streams, writes)

	// Remove the suggested repairs, which are in Next and after fixSeparator in the description.
	for i := range v.Problems {
		v.Problems[i].What, _, _ = strings.Cut(v.Problems[i].What, fixSeparator)
		v.Problems[i].Next = ""
	}

	result := v.Check()
	_, line, _ := strings.Cut(result.Line, ": ") // drop the "WARNING: " or similar prefix
	return line
}

// assessReadiness returns a reduced verdict that covers only the readiness of the queried nodes and the health of the
// streams.
func assessReadiness(health []Health, streams []StreamHealth, writes map[string]error) Verdict {
	var v Verdict
	for _, h := range health {
		v.Nodes = append(v.Nodes, NodeVerdict{Name: h.Name(), State: h.state(), Health: &h})
	}
	v.Problems = v.streamProblems(streams, writes)
	v.State = v.worstState()
	return v
}

// worstState returns the most serious ClusterState that applies to v's nodes and problems.
func (v Verdict) worstState() ClusterState {
	hasResponded := func(n NodeVerdict) bool { return n.Health != nil && n.Health.Reached }
	serving := v.Serving()
	switch {
	case !slices.ContainsFunc(v.Nodes, hasResponded):
		return NoAnswer
	case serving == 0 && v.LacksQuorum():
		return NoQuorum
	case serving == 0:
		return NoneReady
	case serving < quorum && len(v.Nodes) >= stream.Replicas:
		return MinorityReady
	case v.loginsFail:
		return NoLogins
	case v.Outage != "", len(v.ProblemsOf(ProblemBrokenStream)) > 0:
		return StreamsFail
	case len(v.LinkProblems()) > 0:
		return LinkFails
	case serving < len(v.Nodes):
		return NodeMissing
	case len(v.Problems) > 0:
		return HasWarnings
	}
	return Healthy
}

// NodesIn returns the nodes that have one of the states.
func (v Verdict) NodesIn(states ...NodeState) []NodeVerdict {
	return slices.DeleteFunc(slices.Clone(v.Nodes), func(n NodeVerdict) bool { return !slices.Contains(states, n.State) })
}

// Missing returns the nodes that aren't serving, or that the caller can't reach.
func (v Verdict) Missing() []NodeVerdict { return v.NodesIn(NotReady, Unreachable, Down) }

// Serving returns the number of nodes that are not missing.
func (v Verdict) Serving() int { return len(v.Nodes) - len(v.Missing()) }

func (v Verdict) running() int { return len(v.Nodes) - len(v.NodesIn(Down)) }

// LacksQuorum reports whether at least one node is running, but fewer than a quorum. Such a node may still report that
// it is ready, until its lease expires.
func (v Verdict) LacksQuorum() bool {
	return v.running() > 0 && v.running() < quorum && len(v.Nodes) >= stream.Replicas
}

// ProblemsOf returns the problems of these kinds.
func (v Verdict) ProblemsOf(kinds ...ProblemKind) []Problem {
	return slices.DeleteFunc(slices.Clone(v.Problems), func(p Problem) bool { return !slices.Contains(kinds, p.Kind) })
}

// LinkProblems returns the cut and the congested links.
func (v Verdict) LinkProblems() []Problem { return v.ProblemsOf(ProblemCut, ProblemCongested) }

// linkProblem describes a congested or cut link between two nodes. report, which may be nil, supplies the route ports
// for the advice.
func linkProblem(link bus.LinkFault, report *bus.Cluster) Problem {
	endpoints := []string{link.From, link.To}
	if link.State == bus.LinkCongested {
		delay := time.Duration(link.DelayMS) * time.Millisecond
		return Problem{
			Kind: ProblemCongested, Code: condition.LinkCongested, Nodes: endpoints,
			What: fmt.Sprintf("the link from %s to %s is congested: messages take %.0f s", link.From, link.To, delay.Seconds()),
			Next: "unibusctl conn list --busiest",
		}
	}

	ports := fmt.Sprintf("%d by default", inventory.DefaultPorts().Route)
	if from, to := routePort(report, link.From), routePort(report, link.To); from != 0 && to != 0 {
		ports = fmt.Sprintf("%d of %s and %d of %s", from, link.From, to, link.To)
	}
	return Problem{
		Kind: ProblemCut, Code: condition.LinkCut, Nodes: endpoints,
		What: fmt.Sprintf("%s and %s cannot reach each other", link.From, link.To),
		Next: "check that the network and the firewalls let them reach each other's route port, " + ports,
	}
}

// routePort returns the node's route port from report, or 0 if it isn't known.
func routePort(report *bus.Cluster, node string) int {
	if r := findNodeReport(report, node); r != nil {
		return r.RoutePort
	}
	return 0
}

// streamProblems returns the problems of streams that fail, lag or reject writes. writeErrors holds the failed test
// writes by stream name. v.Nodes must already be set: while a node is missing, every stream is short of a replica, so
// lag isn't reported separately.
func (v Verdict) streamProblems(streams []StreamHealth, writeErrors map[string]error) (problems []Problem) {
	for _, s := range streams {
		switch {
		case s.Error != "":
			what := s.Error
			if !strings.Contains(what, s.Stream) {
				what = "stream " + s.Stream + ": " + what
			}
			problems = append(problems, Problem{Kind: ProblemBrokenStream, Code: condition.InternalStreamFails, What: what})
		case !s.IsCurrent() && len(v.Missing()) == 0:
			what := fmt.Sprintf("stream %s: leader=%s followers_current=%d/%d",
				s.Stream, s.Leader, s.FollowersCurrent, stream.Replicas-1)
			problems = append(problems, Problem{Kind: ProblemLag, Code: condition.ReplicaLags, What: what})
		}
	}

	for _, name := range slices.Sorted(maps.Keys(writeErrors)) {
		problems = append(problems, Problem{
			Kind: ProblemBrokenStream,
			Code: condition.InternalStreamFails,
			What: fmt.Sprintf("stream %s accepts no writes: %v", name, writeErrors[name]),
			Next: bus.Command("unibusctl --direct cluster repair %s --dry-run", name),
		})
	}
	return problems
}

// limitProblems returns a problem for each capacity limit that the cluster will soon reach. Without the detailed
// report, which may be nil, it returns a single problem with the count from the public overview.
func limitProblems(report *bus.Cluster, overview healthz.Overview, now time.Time) (problems []Problem) {
	switch {
	case report != nil:
		for _, l := range report.Limits {
			if l.IsFullSoon(now) {
				problems = append(problems, Problem{Kind: ProblemLimit, Code: condition.LimitNear, What: l.String(), Next: l.Next})
			}
		}
	case overview.NearLimits > 0:
		what := "the cluster will soon reach " + wording.Pluralize(overview.NearLimits, "limit") + adminsCanListSuffix
		problems = append(problems, Problem{Kind: ProblemLimit, Code: condition.LimitNear, What: what, Next: StatusCommand})
	}
	return problems
}

// loginsFail reports whether all ready nodes agree that no auth service works. One node's report isn't enough, because
// it may not yet have seen an auth service that has just started.
func loginsFail(nodes []Health) bool {
	knowsAuthService := func(n Health) bool { return n.Ready && !n.NoAuthService }
	return CountReady(nodes) > 0 && !slices.ContainsFunc(nodes, knowsAuthService)
}

// describeOutage describes what doesn't work for users even though nodes may be serving, or returns "".
func describeOutage(nodes []Health) string {
	if loginsFail(nodes) {
		return "no auth service works, so nobody can connect"
	}

	unavailableStreams := 0
	for _, n := range nodes {
		unavailableStreams = max(unavailableStreams, n.UnavailableStreams)
	}
	switch unavailableStreams {
	case 0:
		return ""
	case 1:
		return "1 stream of rooms or files does not work"
	}
	return fmt.Sprintf("%d streams of rooms or files do not work", unavailableStreams)
}

// IsRefusedDisk reports whether the problem is that a node keeps its server stopped because it doesn't trust its disk.
// Starting the server doesn't help in that case.
func (p Problem) IsRefusedDisk() bool { return p.Code == condition.DiskRefused }
