package nodes

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/condition"
	"unibus.internal/internal/healthz"
)

const (
	// unnamedNode stands for a member that has been silent since before the responding nodes started.
	unnamedNode = "another node"
	// forAdmins ends a problem of which only the count is known.
	forAdmins = ", which admins can list"
)

// NodeState is what a node does.
type NodeState string

// The states of a node.
const (
	Serving     NodeState = "serving"
	Running     NodeState = "running" // it was not asked, and a faulty link keeps its reports from the nodes that were
	NotReady    NodeState = "not_ready"
	Unreachable NodeState = "unreachable" // it runs, but does not answer this machine
	Down        NodeState = "down"
)

// String returns the state in words.
func (s NodeState) String() string { return strings.ReplaceAll(string(s), "_", " ") }

// NodeVerdict is the health of one node.
type NodeVerdict struct {
	Name  string    `json:"node"`
	State NodeState `json:"state"`

	Copying *bus.CopyProgress `json:"copying,omitempty"`

	Problems []Problem        `json:"-"`
	Health   *Health          `json:"-"` // its own response; nil if it was not asked
	Report   *bus.ClusterNode `json:"-"` // may be nil

	advisories []Problem
}

// mergeOverviews combines what the responding nodes know about all nodes. A node is silent only if none of them hears it.
func mergeOverviews(e Evidence, now time.Time) (all healthz.Overview) {
	var overviews []*healthz.Overview
	for _, h := range e.Health {
		if h.Overview != nil {
			overviews = append(overviews, h.Overview)
		}
	}
	if len(overviews) == 0 && e.Report != nil { // nodes of an earlier release
		overviews = append(overviews, healthz.OverviewOf(*e.Report, now))
	}
	for _, o := range overviews {
		all.Size = max(all.Size, o.Size)
		all.NearLimits = max(all.NearLimits, o.NearLimits)
		for _, n := range o.Nodes {
			switch i := slices.IndexFunc(all.Nodes, func(known healthz.Node) bool { return known.Node == n.Node }); {
			case i < 0:
				all.Nodes = append(all.Nodes, n)
			case all.Nodes[i].Status == bus.NodeUnresponsive:
				all.Nodes[i] = n
			case all.Nodes[i].Problems > 0 && len(all.Nodes[i].Conditions) == 0: // from an older release
				all.Nodes[i].Conditions = n.Conditions
			}
		}
		for _, l := range o.Links {
			switch i := slices.IndexFunc(all.Links, func(known bus.LinkFault) bool { return hasEnd(known, l.From) && hasEnd(known, l.To) }); {
			case i < 0:
				all.Links = append(all.Links, l)
			case l.DelayMS > all.Links[i].DelayMS: // a link on which any node measures a delay is not cut
				all.Links[i] = l
			}
		}
	}
	return all
}

func hasEnd(l bus.LinkFault, node string) bool { return l.From == node || l.To == node }

func reportOn(report *bus.Cluster, node string) *bus.ClusterNode {
	if report == nil {
		return nil
	}
	if i := slices.IndexFunc(report.Nodes, func(n bus.ClusterNode) bool { return n.Node == node }); i >= 0 {
		return &report.Nodes[i]
	}
	return nil
}

// listNodes returns the nodes that were asked, and those that they know of. Several addresses may lead to one node.
func listNodes(health []Health, seen healthz.Overview) (all []NodeVerdict) {
	health = slices.Clone(health)
	var known []bus.ClusterNode
	for _, n := range seen.Nodes {
		known = append(known, bus.ClusterNode{Node: n.Node})
	}
	NameSilent(health, known)
	for _, h := range health {
		if !slices.ContainsFunc(all, func(n NodeVerdict) bool { return n.Name == h.Name() && n.Health.Ready == h.Ready }) {
			all = append(all, NodeVerdict{Name: h.Name(), Health: &h})
		}
	}
	if slices.ContainsFunc(health, func(h Health) bool { return h.Node == "" }) {
		return all // any other node might be counted twice
	}
	for _, k := range known {
		if !slices.ContainsFunc(all, func(n NodeVerdict) bool { return n.Name == k.Node }) {
			all = append(all, NodeVerdict{Name: k.Node})
		}
	}
	slices.SortStableFunc(all, func(a, b NodeVerdict) int { return cmp.Compare(a.Name, b.Name) })
	for range min(seen.Size-len(all), quorum) { // the size is foreign input
		all = append(all, NodeVerdict{Name: unnamedNode})
	}
	return all
}

func judgeNodes(e Evidence, seen healthz.Overview, now time.Time) []NodeVerdict {
	all := listNodes(e.Health, seen)
	for i := range all {
		n := &all[i]
		heard := healthz.Node{Status: bus.NodeUnresponsive}
		if j := slices.IndexFunc(seen.Nodes, func(s healthz.Node) bool { return s.Node == n.Name }); j >= 0 {
			heard = seen.Nodes[j]
		}
		if e.IsDeep {
			heard = healthz.Node{Status: heard.Status}
		}
		hasFaultyLink := slices.ContainsFunc(seen.Links, func(l bus.LinkFault) bool { return hasEnd(l, n.Name) })
		n.Report = reportOn(e.Report, n.Name)
		n.State = nodeState(n.Health, heard.Status, hasFaultyLink)
		if n.State != Down {
			n.Copying = copyOf(e.Health, n.Name)
		}
		for _, p := range n.findProblems(heard, e.IsDeep, now) {
			if condition.Lookup(p.Code).Is(condition.Advisory) {
				n.advisories = append(n.advisories, p)
			} else {
				n.Problems = append(n.Problems, p)
			}
		}
	}
	return all
}

// nodeState prefers a node's own response, because the others take seconds to miss it. Only a link between two running nodes is
// ever called faulty.
func nodeState(own *Health, heard bus.NodeStatus, hasFaultyLink bool) NodeState {
	isHeard := heard != bus.NodeUnresponsive
	if own != nil {
		isMerelyLate := own.HasTimedOut && isHeard
		if own.isSilent() && (hasFaultyLink || isMerelyLate) {
			return Unreachable
		}
		return own.state()
	}
	switch {
	case heard == bus.NodeServing:
		return Serving
	case isHeard:
		return NotReady
	case hasFaultyLink:
		return Running
	}
	return Down
}

// isSilent reports whether nothing came from the address, not even a wrong certificate.
func (h Health) isSilent() bool { return !h.Reached && h.Hint == "" }

// IsDown reports whether the node does not answer, or says that its server does not.
func (h Health) IsDown() bool { return h.state() == Down }

func (h Health) state() NodeState {
	switch {
	case h.Ready:
		return Serving
	case h.isSilent(), h.lacksServer():
		return Down
	}
	return NotReady
}

func (n NodeVerdict) findProblems(heard healthz.Node, isDeep bool, now time.Time) (problems []Problem) {
	add := func(kind ProblemKind, faults ...bus.NodeFault) {
		for _, f := range faults {
			p := Problem{Kind: kind, Nodes: []string{n.Name}, What: f.What, Next: f.Next, Code: condition.Of(f).Code}
			problems = append(problems, p.withRow())
		}
	}
	report := cmp.Or(n.Report, &bus.ClusterNode{})
	kind, first := n.firstProblem(report.Why, heard, now)
	isRepeated := func(f bus.NodeFault) bool { return strings.Contains(first.What, f.What) }
	if first.What != "" && !slices.ContainsFunc(slices.Concat(report.Faults, report.Warnings), isRepeated) {
		add(kind, first)
		problems[0].IsOwnAnswer = n.Health != nil
	}
	add(ProblemFault, report.Faults...)
	isCopy := func(f bus.NodeFault) bool { return f.Code == bus.FaultCopying }
	add(ProblemWarning, slices.DeleteFunc(slices.Clone(report.Warnings), isCopy)...)
	detailed := slices.Clip(problems)
	isListed := map[bus.FaultCode]bool{}
	for _, f := range n.publicConditions(heard, isDeep) {
		// A serving node can list a code several times, such as once per full bucket. firstProblem covers only the first.
		isAdditional := n.State == Serving && isListed[f.Code]
		if isAdditional || !hasCode(detailed, f.Code) {
			add(ProblemWarning, f)
		}
		isListed[f.Code] = true
	}
	if count := otherProblems(heard); n.Report == nil && len(problems) == 0 && count > 0 { // older releases send only a count
		what := "it reports " + term.Pluralize(count, "problem") + forAdmins
		add(ProblemWarning, bus.NodeFault{Code: condition.Unclassified, What: what, Next: StatusCommand})
	}
	if n.Copying != nil {
		add(ProblemCopying, bus.NodeFault{Code: condition.Copying, What: describeCopy(n.Name, *n.Copying), Next: n.Copying.Warning().Next})
	}
	return problems
}

// publicConditions returns what /healthz lists for the node. Its own response is preferred, because the others hear of a change
// up to ten seconds later.
func (n NodeVerdict) publicConditions(heard healthz.Node, isDeep bool) (faults []bus.NodeFault) {
	listed := heard.Conditions
	if own := n.Health; own != nil && own.Reached {
		// Keep what others have measured: an older node lists nothing itself, and no node sees its own clock skew.
		isOutdated := func(c condition.Active) bool { return !c.IsSummary || condition.Has(own.Conditions, c.Code) }
		listed = slices.Concat(own.Conditions, slices.DeleteFunc(slices.Clone(listed), isOutdated))
	}
	for _, c := range listed {
		switch {
		case c.Code == condition.Copying, c.Code == condition.NotReady: // the node's state shows these
		case c.IsSummary && (isDeep || n.Report != nil): // the caller has a better source
		default:
			faults = append(faults, c.NodeFault)
		}
	}
	return faults
}

// firstProblem returns what the node's /healthz says or would say, which may be nothing. why is from the report.
func (n NodeVerdict) firstProblem(why string, heard healthz.Node, now time.Time) (ProblemKind, bus.NodeFault) {
	switch own := n.Health; {
	case own == nil && n.State == Down:
		return ProblemSilent, bus.NodeFault{Code: condition.NodeDown, What: "it does not report"}
	case own == nil && n.State == NotReady:
		return ProblemNotReady, bus.NodeFault{Code: condition.NotReady, What: cmp.Or(why, "it reports that it is not ready")}
	case own == nil:
		return ProblemWarning, *cmp.Or(heard.Notice, &bus.NodeFault{})
	case own.HasTimedOut:
		return ProblemSilent, bus.NodeFault{Code: condition.NodeDown, What: own.Error}
	case own.isSilent():
		cause := own.Error[strings.LastIndex(own.Error, ": ")+1:] // of an error of package net
		return ProblemSilent, bus.NodeFault{Code: condition.NodeDown, What: "no answer: " + strings.TrimSpace(cause)}
	case !own.Reached: // the node is there, but its certificate is not acceptable
		return ProblemNotReady, bus.NodeFault{Code: condition.NotReady, What: own.Error, Next: own.Hint}
	case own.lacksServer():
		return ProblemNoServer, own.fault()
	case !own.Ready:
		return ProblemNotReady, own.fault()
	case own.Error != "":
		return ProblemWarning, own.fault()
	}
	return ProblemWarning, n.Health.certificateWarning(now)
}
