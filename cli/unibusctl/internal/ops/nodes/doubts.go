package nodes

import "strings"

// Doubts says why replicas of a node may lack messages: they are short, or the node has begun with an empty store.
type Doubts struct {
	What  string `json:"what"`
	Next  string `json:"next"`
	Waits bool   `json:"waits,omitempty"` // no other node should restart yet; the node limits how long programs can cause that
}

// DescribeDoubts returns the node's Doubts as one line, or "".
func (h Health) DescribeDoubts() string {
	if h.Doubts == nil {
		return ""
	}
	return h.Node + ": " + h.Doubts.What + "; next: " + h.Doubts.Next
}

// restartForRepairText is in the error of a node that has left service for a repair. Nodes of different releases know each other's
// requests by these words, so they never change.
const restartForRepairText = "its nats-server must restart to "

// IsRepairing reports whether the node is at a repair that needs no operator. Only its own response counts, because its last report
// to the others would outlive it.
func (n NodeVerdict) IsRepairing() bool {
	own := n.Health
	switch {
	case own == nil, own.Hint != "":
		return false
	case !own.Ready:
		return strings.Contains(own.Error, restartForRepairText)
	}
	return len(n.Problems) > 0 && own.Doubts != nil && own.Doubts.Waits && own.Doubts.Next == WaitCommand
}
