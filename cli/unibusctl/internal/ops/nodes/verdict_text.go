package nodes

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/wording"
)

// maxProblemsInLine is how many problems a check's status line lists, unless it needs more to show each kind of
// problem.
const maxProblemsInLine = 6

// Headline summarizes the cluster's state in a few words, without an initial capital or a final period.
func (v Verdict) Headline() string {
	var parts []string
	switch v.State {
	case NoAnswer:
		return "no node answers"
	case NoQuorum:
		return v.DescribeQuorum()
	case NoneReady:
		return "no node is ready" + v.QuorumHint()
	case MinorityReady:
		return fmt.Sprintf("only %d of %d nodes is serving. A quorum needs %d NATS servers", v.Serving(), len(v.Nodes), quorum)
	case NoLogins, StreamsFail:
		return cmp.Or(v.Outage, "a stream of the cluster does not work")
	case HasWarnings:
		if copies := v.ProblemsOf(ProblemCopying); len(copies) > 0 { // a node that is still copying replicas is the most important warning
			return copies[0].What
		}
		if i := slices.IndexFunc(v.Nodes, NodeVerdict.IsRepairing); i >= 0 {
			return fmt.Sprintf("all %d nodes are serving, and %s is repairing replicas by itself", len(v.Nodes), v.Nodes[i].Name)
		}
		return fmt.Sprintf("all %d nodes are serving, with %s", len(v.Nodes), wording.Pluralize(len(v.Problems), "problem"))
	case Healthy:
		if len(v.Nodes) == 1 {
			return "the node that was asked is healthy"
		}
		return fmt.Sprintf("all %d nodes are healthy", len(v.Nodes))
	case LinkFails, NodeMissing:
		for _, p := range v.LinkProblems() {
			parts = append(parts, p.What)
		}
		for _, n := range v.Missing() {
			state := n.State.String()
			if n.IsRepairing() {
				state = "restarting its server for an automatic repair"
			}
			parts = append(parts, n.Name+" is "+state)
		}
	}
	return strings.Join(parts, ", ")
}

// DescribeQuorum says that too few nodes are running for a quorum. Use it if LacksQuorum is true.
func (v Verdict) DescribeQuorum() string {
	return fmt.Sprintf("no quorum: only %d of %d nodes is running, and %d are needed", v.running(), len(v.Nodes), quorum)
}

// QuorumHint returns advice if two of three nodes run and neither is ready, and otherwise "". One of the two may have an empty
// store: such a server does not count toward a quorum until it has recovered its data, which itself needs a quorum.
func (v Verdict) QuorumHint() string {
	if v.State != NoneReady || v.running() != quorum || len(v.Nodes) != stream.Replicas {
		return ""
	}
	return " (if one of the two has an empty store, start the third node too, even an empty one)"
}

// DescribeReady says how many nodes are ready.
func (v Verdict) DescribeReady() string {
	return fmt.Sprintf("%d of %d nodes are ready", v.Serving(), len(v.Nodes))
}

// Check condenses the verdict into a Nagios exit code and a one-line status. The line has three sections: a headline
// about the state of the cluster, the problems that the headline doesn't cover, and the advisories.
func (v Verdict) Check() diag.CheckResult {
	brokenStreams := v.ProblemsOf(ProblemBrokenStream)

	// toList holds the problems that follow the headline. Most headlines name each missing node with its first problem,
	// so by default those problems are left out. The other headlines replace toList.
	toList := v.additionalProblems()

	// Choose the headline.
	var parts []string
	switch {
	case v.State == Healthy:
		parts = append(parts, v.DescribeReady())
	case v.State == NoAnswer:
		parts = append(parts, fmt.Sprintf("no node answers: %s", v.describeMissing()))
	case v.Serving() == 0:
		parts = append(parts, fmt.Sprintf("no node is ready%s: %s", v.QuorumHint(), v.describeMissing()))
	case len(brokenStreams) > 0:
		parts = append(parts, brokenStreams[0].withNext())

		// The first broken stream stands for all of them. Every other kind of problem follows it.
		toList = slices.DeleteFunc(slices.Clone(v.Problems), func(p Problem) bool { return p.Kind == ProblemBrokenStream })
	case v.Outage != "":
		parts = append(parts, fmt.Sprintf("%s; next: %s", v.Outage, StatusCommand))
		toList = v.Problems // this headline covers none of them
	case len(v.Missing()) > 0:
		parts = append(parts, fmt.Sprintf("%s: %s", v.DescribeReady(), v.describeMissing()))
	default: // there is no headline
		toList = v.Problems
	}

	listed := chooseForLine(toList)
	for _, p := range listed {
		parts = append(parts, p.withNext())
	}
	if omitted := len(toList) - len(listed); omitted > 0 {
		parts = append(parts, fmt.Sprintf("and %d more", omitted))
	}
	for _, p := range v.Advisories {
		parts = append(parts, fmt.Sprintf("advisory: %s", p.withNext()))
	}

	severity := v.State.Severity()
	return diag.NewCheckResult(severity, fmt.Sprintf("%s: %s", strings.ToUpper(severity.String()), strings.Join(parts, "; ")))
}

// additionalProblems returns the problems that a status line lists after its headline: those of the links between
// nodes, of the nodes, and of capacity limits. The headline names each node that is down, unreachable or not ready,
// along with its first problem, so that problem is left out here.
func (v Verdict) additionalProblems() []Problem {
	problems := v.LinkProblems()
	for _, n := range v.Nodes {
		// The headline doesn't name these nodes. Running means that the node is up, but a faulty link hides its
		// reports.
		if n.State == Serving || n.State == Running {
			problems = append(problems, n.Problems...)
		} else if len(n.Problems) > 0 {
			problems = append(problems, n.Problems[1:]...) // the headline has the first
		}
	}
	return append(problems, v.ProblemsOf(ProblemLimit)...)
}

// chooseForLine selects the problems to show in a check's status line, keeping their order. It picks up to
// maxProblemsInLine, and adds more if needed so that each kind of problem appears at least once for each node.
func chooseForLine(problems []Problem) (chosen []Problem) {
	// Pick in rounds: in each round, every node (or set of nodes) gets its next problem chosen. Otherwise, a node with
	// a warning for each of its streams would hide the other nodes' problems.
	isChosen := make([]bool, len(problems))
	for slotsLeft := min(len(problems), maxProblemsInLine); slotsLeft > 0; {
		hasHadTurn := map[string]bool{}
		for i, p := range problems {
			nodesKey := strings.Join(p.Nodes, " ")
			if slotsLeft > 0 && !isChosen[i] && !hasHadTurn[nodesKey] {
				isChosen[i] = true
				hasHadTurn[nodesKey] = true
				slotsLeft--
			}
		}
	}

	// Add the picked problems, and any other whose code hasn't appeared yet for its nodes.
	for i, p := range problems {
		isSameKind := func(c Problem) bool { return c.Code == p.Code && slices.Equal(c.Nodes, p.Nodes) }
		if isChosen[i] || !slices.ContainsFunc(chosen, isSameKind) {
			chosen = append(chosen, p)
		}
	}
	return chosen
}

// describeMissing lists the nodes that aren't serving, each with the reason.
func (v Verdict) describeMissing() string {
	var parts []string
	for _, n := range v.Missing() {
		if h := n.Health; h != nil {
			parts = append(parts, cmp.Or(h.Node, h.URL)+": "+h.Error)
		} else {
			parts = append(parts, n.Problems[0].String()) // the node wasn't queried
		}
	}
	return strings.Join(parts, "; ")
}

// withNext returns the problem's description, followed by the suggested next step if there is one.
func (p Problem) withNext() string {
	what := p.String()
	switch {
	case p.Next == "":
		return what
	case len(p.Nodes) == 1 && p.Kind != ProblemCopying: // "WHAT: NEXT", the same format as the node's /healthz
		return fmt.Sprintf("%s: %s", what, p.Next)
	}
	return fmt.Sprintf("%s; next: %s", what, p.Next)
}

// maxNamedStreams is how many streams a message lists by name.
const maxNamedStreams = 5

// NameStreams formats streams for a message, as a sorted list of ACCOUNT/STREAM names without duplicates. A long list
// is shortened.
func NameStreams(streams []bus.AppStream) string {
	var names []string
	for _, s := range streams {
		names = append(names, s.FullName())
	}
	slices.Sort(names)
	names = slices.Compact(names)
	return NameFirst(names, len(names))
}

// NameFirst formats the first few names as a list for a message, and says how many more of total there are.
func NameFirst(names []string, total int) string {
	return wording.JoinFirst(names, maxNamedStreams, total)
}
