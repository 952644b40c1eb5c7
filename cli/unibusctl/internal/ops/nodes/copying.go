package nodes

import (
	"fmt"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/health/healthz"
	"unibus.internal/internal/wording"
)

// overviewOf returns the named node's entry in h.Overview, which is what the responding node knows about all nodes. It
// returns false if there is no such entry.
func (h Health) overviewOf(node string) (healthz.Node, bool) {
	if h.Overview == nil {
		return healthz.Node{}, false
	}
	i := slices.IndexFunc(h.Overview.Nodes, func(n healthz.Node) bool { return n.Node == node })
	if i < 0 {
		return healthz.Node{}, false
	}
	return h.Overview.Nodes[i], true
}

// copyProgressOf returns a node's progress in copying replicas from its peers, or nil if it isn't copying. The node's
// own response takes precedence, because its peers learn of the progress later.
func copyProgressOf(health []Health, node string) (progress *bus.CopyProgress) {
	for _, h := range health {
		entry, isKnown := h.overviewOf(node)
		if isKnown && h.Node == node {
			return entry.Copying
		}
		if entry.Copying != nil {
			progress = entry.Copying
		}
	}
	return progress
}

// countProblemsExceptCopying returns how many problems a node has, not counting that it is copying replicas.
func countProblemsExceptCopying(entry healthz.Node) int {
	if entry.Copying != nil {
		return entry.Problems - 1
	}
	return entry.Problems
}

func describeCopy(node string, progress bus.CopyProgress) string {
	return fmt.Sprintf("%s is copying, %s", node, progress)
}

// DescribeAnyCopy describes the progress of the first node, other than exceptNode, that reports that it is copying
// replicas from its peers. It returns "" if there is none.
func DescribeAnyCopy(health []Health, exceptNode string) string {
	for _, h := range health {
		if self, _ := h.overviewOf(h.Node); self.Copying != nil && h.Node != exceptNode {
			return describeCopy(h.Node, *self.Copying)
		}
	}
	return ""
}

// DescribeIncomplete explains why the node may still be missing data even though it reports that it is ready. It
// returns "" if there is no such reason.
func (h Health) DescribeIncomplete() string {
	self, _ := h.overviewOf(h.Node)
	switch {
	case self.Copying != nil:
		return describeCopy(h.Node, *self.Copying)
	case h.Doubts != nil && h.Doubts.Waits: // it has suspect replicas, and other nodes shouldn't restart yet
		return h.DescribeDoubts()
	case self.Starting:
		return h.Node + " has just started, and is checking its replicas"
	case h.IsComparing:
		return h.Node + " compares its replicas with those of the other nodes"
	}
	return ""
}

// DescribeReplicaWarnings returns a line for each node, other than exceptNode, that reports problems which may concern
// its replicas. The lines give only a count, because only admins can see the details. Copying replicas doesn't count as
// a problem, because a caller that queries the servers has better information about its progress.
func DescribeReplicaWarnings(health []Health, exceptNode string) (lines []string) {
	for _, h := range health {
		self, _ := h.overviewOf(h.Node)
		if count := countProblemsExceptCopying(self) - self.Unrelated; count > 0 && h.Node != exceptNode { // Unrelated counts the problems that don't concern a replica
			lines = append(lines, fmt.Sprintf("%s reports %s that may be about its replicas; next: %s",
				h.Node, wording.Pluralize(count, "problem"), StatusCommand))
		}
	}
	return lines
}
