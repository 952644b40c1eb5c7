package nodes

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/condition"
	"unibus.internal/internal/healthz"
)

const quorum = stream.Replicas/2 + 1

// StatusCommand shows all problems.
const StatusCommand = "unibusctl cluster status"

// WaitCommand returns when the nodes have recovered by themselves.
const WaitCommand = "unibusctl cluster wait" // frozen text

// Evidence is what a caller has learned about a cluster. Health is enough for a verdict on the nodes and their links.
type Evidence struct {
	Health  []Health         // of each address
	Report  *bus.Cluster     // has the texts of the problems that Health only counts; nil without a quorum or the right to it
	Streams []StreamHealth   // from Reach.Streams
	Writes  map[string]error // from Reach.ProbeWrites

	ClosedPorts []ClosedPort // from Reach.TryClientPorts

	// IsDeep says that the caller compares the replicas itself. The warnings of the nodes' periodic measurements then do not count,
	// because they outlast the repair that such a comparison is to confirm.
	IsDeep bool
}

// NeedsReport reports whether Report could add to the verdict: something is wrong, or the nodes are of an earlier release.
func (e Evidence) NeedsReport(now time.Time) bool {
	hasOverview := slices.ContainsFunc(e.Health, func(h Health) bool { return h.Overview != nil })
	return !e.IsDeep && CountReady(e.Health) > 0 && (!hasOverview || Assess(e, now).State != Healthy)
}

// ClusterState is the worst thing that is true of a cluster.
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
func (s ClusterState) Severity() term.Severity {
	switch s {
	case NoAnswer:
		return term.Unknown
	case LinkFails, NodeMissing, HasWarnings:
		return term.Warning
	case Healthy:
		return term.OK
	default:
		return term.Critical
	}
}

// ProblemKind groups problems by their effect on the cluster.
type ProblemKind string

// The kinds of problems.
const (
	ProblemSilent       ProblemKind = "silent"    // a node does not answer, or does not report
	ProblemNoServer     ProblemKind = "no_server" // a node says that its nats-server is gone
	ProblemNotReady     ProblemKind = "not_ready"
	ProblemFault        ProblemKind = "fault" // for which a node leaves service if it can
	ProblemWarning      ProblemKind = "warning"
	ProblemCopying      ProblemKind = "copying" // a node lacks data that it is getting from the others
	ProblemCut          ProblemKind = "link_cut"
	ProblemCongested    ProblemKind = "link_congested"
	ProblemBrokenStream ProblemKind = "stream_broken"
	ProblemLag          ProblemKind = "stream_lags"
	ProblemLimit        ProblemKind = "limit"
)

// Problem is one thing that is wrong.
type Problem struct {
	Kind  ProblemKind `json:"kind"`
	Nodes []string    `json:"nodes,omitempty"` // one node, the ends of a link, or none for the whole cluster
	What  string      `json:"what"`
	Next  string      `json:"next"`

	Code     bus.FaultCode      `json:"code"`
	Severity condition.Severity `json:"severity"`
	Runbook  string             `json:"runbook"`

	IsOwnAnswer bool `json:"-"` // it repeats Health.Problem

	reworded string // if set, a terminal shows it in place of String in the line of a check
}

// String returns What, after the name of the node if the problem is that of one node and does not name it.
func (p Problem) String() string {
	if len(p.Nodes) == 1 && p.Kind != ProblemCopying {
		return p.Nodes[0] + ": " + p.What
	}
	return p.What
}

// withRow fills in what the table of conditions says about the problem.
func (p Problem) withRow() Problem {
	row := condition.Lookup(p.Code)
	p.Severity = row.Severity
	p.Runbook = row.Runbook()
	return p
}

// Verdict is the health of a cluster. `status`, `cluster check` and the web UI show it, and have no rules of their own.
type Verdict struct {
	State    ClusterState  `json:"state"`
	Nodes    []NodeVerdict `json:"nodes"`
	Problems []Problem     `json:"problems"` // those of links first, because they can explain the others

	// Advisories are the problems that do not affect State: see condition.Advisory.
	Advisories []Problem `json:"advisories,omitempty"`

	// Outage says what does not work for users although nodes serve, or is empty.
	Outage     string `json:"-"`
	loginsFail bool
}

// Assess judges a cluster. It does no I/O, and does not change the evidence.
func Assess(e Evidence, now time.Time) Verdict {
	seen := mergeOverviews(e, now)
	v := Verdict{Nodes: judgeNodes(e, seen, now), Problems: []Problem{}, Outage: outage(e.Health), loginsFail: loginsFail(e.Health)}
	for _, l := range seen.Links {
		v.Problems = append(v.Problems, linkProblem(l, e.Report))
	}
	for _, n := range v.Nodes {
		v.Problems = append(v.Problems, n.Problems...)
		v.addAdvisories(n.advisories)
	}
	v.Problems = append(v.Problems, v.streamProblems(e.Streams, e.Writes)...)
	v.Problems = append(v.Problems, limitProblems(e.Report, seen, now)...)
	for i, p := range v.Problems {
		v.Problems[i] = p.withRow()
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

// Has reports whether one of the problems has a code.
func (v Verdict) Has(code bus.FaultCode) bool { return hasCode(v.Problems, code) }

func hasCode(problems []Problem, code bus.FaultCode) bool {
	return slices.ContainsFunc(problems, func(p Problem) bool { return p.Code == code })
}

// EvaluateHealth is the part of the verdict for which the gate and `cluster wait` wait: whether the nodes that were asked are
// ready, and the streams current. A warning must not stop the rollout that would end it.
func EvaluateHealth(health []Health, streams []StreamHealth, writes map[string]error) term.CheckResult {
	return assessReadiness(health, streams, writes).Check()
}

// DescribeWait is the line of EvaluateHealth for somebody who is still waiting. Most faults that it names heal within seconds, so it
// has no severity, and suggests no repair.
func DescribeWait(health []Health, streams []StreamHealth, writes map[string]error) string {
	v := assessReadiness(health, streams, writes)
	for i := range v.Problems {
		v.Problems[i].What, _, _ = strings.Cut(v.Problems[i].What, fixSeparator)
		v.Problems[i].Next = ""
	}
	result := v.Check()
	_, line, _ := strings.Cut(result.Text().Current(), ": ")
	return line
}

func assessReadiness(health []Health, streams []StreamHealth, writes map[string]error) Verdict {
	var v Verdict
	for _, h := range health {
		v.Nodes = append(v.Nodes, NodeVerdict{Name: h.Name(), State: h.state(), Health: &h})
	}
	v.Problems = v.streamProblems(streams, writes)
	v.State = v.worstState()
	return v
}

func (v Verdict) worstState() ClusterState {
	hasAnswered := func(n NodeVerdict) bool { return n.Health != nil && n.Health.Reached }
	serving := v.Serving()
	switch {
	case !slices.ContainsFunc(v.Nodes, hasAnswered):
		return NoAnswer
	case serving == 0 && v.TooFewRun():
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

// Missing returns the nodes that do not serve the caller.
func (v Verdict) Missing() []NodeVerdict { return v.NodesIn(NotReady, Unreachable, Down) }

// Serving returns the number of nodes that are not missing.
func (v Verdict) Serving() int { return len(v.Nodes) - len(v.Missing()) }

func (v Verdict) running() int { return len(v.Nodes) - len(v.NodesIn(Down)) }

// TooFewRun reports whether a node runs, but fewer than a quorum do. It may still be ready, until its lease expires.
func (v Verdict) TooFewRun() bool {
	return v.running() > 0 && v.running() < quorum && len(v.Nodes) >= stream.Replicas
}

// ProblemsOf returns the problems of these kinds.
func (v Verdict) ProblemsOf(kinds ...ProblemKind) []Problem {
	return slices.DeleteFunc(slices.Clone(v.Problems), func(p Problem) bool { return !slices.Contains(kinds, p.Kind) })
}

// LinkProblems returns the cut and the congested links.
func (v Verdict) LinkProblems() []Problem { return v.ProblemsOf(ProblemCut, ProblemCongested) }

func linkProblem(l bus.LinkFault, report *bus.Cluster) Problem {
	ends := []string{l.From, l.To}
	if l.State == bus.LinkCongested {
		delay := time.Duration(l.DelayMS) * time.Millisecond
		return Problem{
			Kind: ProblemCongested, Code: condition.LinkCongested, Nodes: ends,
			What: fmt.Sprintf("the link from %s to %s is congested: messages take %.0f s", l.From, l.To, delay.Seconds()),
			Next: "unibusctl conn list --busiest",
		}
	}
	ports := fmt.Sprintf("%d by default", inventory.DefaultPorts().Route)
	if from, to := routePort(report, l.From), routePort(report, l.To); from != 0 && to != 0 {
		ports = fmt.Sprintf("%d of %s and %d of %s", from, l.From, to, l.To)
	}
	return Problem{
		Kind: ProblemCut, Code: condition.LinkCut, Nodes: ends,
		What: fmt.Sprintf("%s and %s cannot reach each other", l.From, l.To),
		Next: "check that the network and the firewalls let them reach each other's route port, " + ports,
	}
}

func routePort(report *bus.Cluster, node string) int {
	if r := reportOn(report, node); r != nil {
		return r.RoutePort
	}
	return 0
}

// streamProblems needs v.Nodes: while a node is missing, every stream lacks a replica, which is no problem of its own.
func (v Verdict) streamProblems(streams []StreamHealth, writes map[string]error) (problems []Problem) {
	for _, s := range streams {
		switch {
		case s.Error != "":
			what := s.Error
			if !strings.Contains(what, s.Stream) {
				what = "stream " + s.Stream + ": " + what
			}
			problems = append(problems, Problem{Kind: ProblemBrokenStream, Code: condition.InternalStreamFails, What: what})
		case !s.IsCurrent() && len(v.Missing()) == 0:
			what := fmt.Sprintf("stream %s: leader=%s followers_current=%d/%d", s.Stream, s.Leader, s.FollowersCurrent, stream.Replicas-1)
			problems = append(problems, Problem{Kind: ProblemLag, Code: condition.ReplicaLags, What: what})
		}
	}
	for _, name := range slices.Sorted(maps.Keys(writes)) {
		what := term.Reworded("stream %s accepts no writes: %v", "stream %s takes no write: %v", name, writes[name])
		problems = append(problems, Problem{
			Kind:     ProblemBrokenStream,
			Code:     condition.InternalStreamFails,
			What:     what.Released,
			reworded: what.Reworded,
			Next:     bus.Command("unibusctl --direct cluster repair %s --dry-run", name),
		})
	}
	return problems
}

func limitProblems(report *bus.Cluster, seen healthz.Overview, now time.Time) (problems []Problem) {
	switch {
	case report != nil:
		for _, l := range report.Limits {
			if l.IsFullSoon(now) {
				problems = append(problems, Problem{Kind: ProblemLimit, Code: condition.LimitNear, What: l.String(), Next: l.Next})
			}
		}
	case seen.NearLimits > 0:
		what := "the cluster will soon reach " + term.Pluralize(seen.NearLimits, "limit") + forAdmins
		problems = append(problems, Problem{Kind: ProblemLimit, Code: condition.LimitNear, What: what, Next: StatusCommand})
	}
	return problems
}

// loginsFail reports whether all ready nodes agree that no auth service works. A single node's word is not enough, because it
// may not yet have seen an auth service that has just started.
func loginsFail(nodes []Health) bool {
	knowsAuthService := func(n Health) bool { return n.Ready && !n.NoAuthService }
	return CountReady(nodes) > 0 && !slices.ContainsFunc(nodes, knowsAuthService)
}

// outage describes what does not work for users although nodes may serve, or returns "".
func outage(nodes []Health) string {
	if loginsFail(nodes) {
		return "no auth service works, so nobody can connect"
	}
	most := 0
	for _, n := range nodes {
		most = max(most, n.UnavailableStreams)
	}
	switch most {
	case 0:
		return ""
	case 1:
		return "1 stream of rooms or files does not work"
	}
	return fmt.Sprintf("%d streams of rooms or files do not work", most)
}

// IsRefusedDisk reports whether a node keeps its server stopped because of its disk, so that starting it does not help.
func (p Problem) IsRefusedDisk() bool { return p.Code == condition.DiskRefused }
