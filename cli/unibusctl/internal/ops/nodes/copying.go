package nodes

import (
	"fmt"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/healthz"
)

// heardOf returns what a node's response says about the named node, if anything.
func (h Health) heardOf(node string) (healthz.Node, bool) {
	if h.Overview == nil {
		return healthz.Node{}, false
	}
	i := slices.IndexFunc(h.Overview.Nodes, func(n healthz.Node) bool { return n.Node == node })
	if i < 0 {
		return healthz.Node{}, false
	}
	return h.Overview.Nodes[i], true
}

// copyOf returns how far a node is with copying replicas, or nil. The node's own word counts, because the others hear it later, and
// those of an earlier release not at all.
func copyOf(health []Health, node string) (progress *bus.CopyProgress) {
	for _, h := range health {
		heard, isKnown := h.heardOf(node)
		if isKnown && h.Node == node {
			return heard.Copying
		}
		if heard.Copying != nil {
			progress = heard.Copying
		}
	}
	return progress
}

// otherProblems returns how many problems a node has beside its copy.
func otherProblems(heard healthz.Node) int {
	if heard.Copying != nil {
		return heard.Problems - 1
	}
	return heard.Problems
}

func describeCopy(node string, progress bus.CopyProgress) string {
	return fmt.Sprintf("%s is copying, %s", node, progress)
}

// DescribeAnyCopy says how far the first node is, other than except, that reports a copy. It returns "" if none does.
func DescribeAnyCopy(health []Health, except string) string {
	for _, h := range health {
		if own, _ := h.heardOf(h.Node); own.Copying != nil && h.Node != except {
			return describeCopy(h.Node, *own.Copying)
		}
	}
	return ""
}

// DescribeIncomplete says why a node may still lack data although it is ready, or returns "".
func (h Health) DescribeIncomplete() string {
	own, _ := h.heardOf(h.Node)
	switch {
	case own.Copying != nil:
		return describeCopy(h.Node, *own.Copying)
	case h.Doubts != nil && h.Doubts.Waits:
		return h.DescribeDoubts()
	case own.Starting:
		return h.Node + " has just started, and is checking its replicas"
	case h.IsComparing:
		return h.Node + " compares its replicas with those of the other nodes"
	}
	return ""
}

// DescribeReplicaWarnings returns a line for each node, other than except, that may be warning of a replica. Only admins learn what a
// node warns of. A copy does not count, because who asks the servers knows better how far it is.
func DescribeReplicaWarnings(health []Health, except string) (lines []string) {
	for _, h := range health {
		own, _ := h.heardOf(h.Node)
		if count := otherProblems(own) - own.Unrelated; count > 0 && h.Node != except {
			lines = append(lines, fmt.Sprintf("%s reports %s that may be about its replicas; next: %s",
				h.Node, term.Pluralize(count, "problem"), StatusCommand))
		}
	}
	return lines
}
