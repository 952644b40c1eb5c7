package nodes

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/term"
)

// maxProblemsInLine is the number of problems that the line of a check names, unless it needs more to show each condition.
const maxProblemsInLine = 6

// Headline says the state in a few words, without a capital or a full stop.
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
		if copies := v.ProblemsOf(ProblemCopying); len(copies) > 0 {
			return copies[0].What
		}
		if i := slices.IndexFunc(v.Nodes, NodeVerdict.IsRepairing); i >= 0 {
			return fmt.Sprintf("all %d nodes are serving, and %s is repairing replicas by itself", len(v.Nodes), v.Nodes[i].Name)
		}
		return fmt.Sprintf("all %d nodes are serving, with %s", len(v.Nodes), term.Pluralize(len(v.Problems), "problem"))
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

// DescribeQuorum puts TooFewRun into words.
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
func (v Verdict) DescribeReady() term.Text {
	return term.Reworded("%d of %d nodes are ready", "%d of %d nodes may serve", v.Serving(), len(v.Nodes))
}

// Check returns the verdict as a Nagios exit code and one line. Programs read that line, so its released forms must stay.
func (v Verdict) Check() term.CheckResult {
	broken := v.ProblemsOf(ProblemBrokenStream)
	further := v.problemsBesideState()
	var parts []term.Text
	switch {
	case v.State == Healthy:
		parts = append(parts, v.DescribeReady())
	case v.State == NoAnswer:
		parts = append(parts, term.Textf("no node answers: %s", v.describeMissing()))
	case v.Serving() == 0:
		parts = append(parts, term.Reworded("no node is ready%s: %s", "no node may serve%s: %s", v.QuorumHint(), v.describeMissing()))
	case len(broken) > 0:
		parts = append(parts, broken[0].withNext())
		further = slices.DeleteFunc(slices.Clone(v.Problems), func(p Problem) bool { return p.Kind == ProblemBrokenStream })
	case v.Outage != "":
		parts = append(parts, term.Textf("%s; next: %s", v.Outage, StatusCommand))
		further = v.Problems
	case len(v.Missing()) > 0:
		parts = append(parts, term.Textf("%s: %s", v.DescribeReady(), v.describeMissing()))
	default:
		further = v.Problems
	}
	chosen := chooseForLine(further)
	for _, p := range chosen {
		parts = append(parts, p.withNext())
	}
	if more := len(further) - len(chosen); more > 0 {
		parts = append(parts, term.Textf("and %d more", more))
	}
	for _, p := range v.Advisories {
		parts = append(parts, term.Textf("advisory: %s", p.withNext()))
	}
	severity := v.State.Severity()
	return term.NewCheckResult(severity, term.Textf("%s: %s", strings.ToUpper(severity.String()), term.JoinTexts(parts, "; ")))
}

// problemsBesideState returns the problems that describeMissing does not cover.
func (v Verdict) problemsBesideState() []Problem {
	problems := v.LinkProblems()
	for _, n := range v.Nodes {
		if n.State == Serving || n.State == Running {
			problems = append(problems, n.Problems...)
		} else if len(n.Problems) > 0 {
			problems = append(problems, n.Problems[1:]...)
		}
	}
	return append(problems, v.ProblemsOf(ProblemLimit)...)
}

// chooseForLine returns the problems that fit into the line of a check, in their order. The nodes take turns, because one with a
// warning for each of its streams would hide what the others need. Each condition of a node appears at least once.
func chooseForLine(problems []Problem) (chosen []Problem) {
	isChosen := make([]bool, len(problems))
	for room := min(len(problems), maxProblemsInLine); room > 0; {
		hasHadTurn := map[string]bool{}
		for i, p := range problems {
			nodes := strings.Join(p.Nodes, " ")
			if room > 0 && !isChosen[i] && !hasHadTurn[nodes] {
				isChosen[i] = true
				hasHadTurn[nodes] = true
				room--
			}
		}
	}
	for i, p := range problems {
		isSame := func(c Problem) bool { return c.Code == p.Code && slices.Equal(c.Nodes, p.Nodes) }
		if isChosen[i] || !slices.ContainsFunc(chosen, isSame) {
			chosen = append(chosen, p)
		}
	}
	return chosen
}

func (v Verdict) describeMissing() string {
	var parts []string
	for _, n := range v.Missing() {
		if h := n.Health; h != nil {
			parts = append(parts, cmp.Or(h.Node, h.URL)+": "+h.Error)
		} else {
			parts = append(parts, n.Problems[0].String())
		}
	}
	return strings.Join(parts, "; ")
}

func (p Problem) withNext() term.Text {
	what := term.Text{Released: p.String(), Reworded: p.reworded}
	switch {
	case p.Next == "":
		return what
	case len(p.Nodes) == 1 && p.Kind != ProblemCopying: // as in the node's /healthz
		return term.Textf("%s: %s", what, p.Next)
	}
	return term.Textf("%s; next: %s", what, p.Next)
}

// maxNamedStreams is how many streams a message names.
const maxNamedStreams = 5

// NameStreams lists the full names of streams for a message, each once.
func NameStreams(streams []bus.AppStream) string {
	var names []string
	for _, s := range streams {
		names = append(names, s.FullName())
	}
	slices.Sort(names)
	names = slices.Compact(names)
	return NameFirst(names, len(names))
}

// NameFirst lists the first of total names, and says how many more there are.
func NameFirst(names []string, total int) string {
	return term.JoinFirst(names, maxNamedStreams, total)
}
