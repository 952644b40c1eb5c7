package nodes

import "unibus.internal/internal/condition"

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

// IsRepairing reports whether the node is at a repair that needs no operator. Only its own response counts, because its last report
// to the others would outlive it.
func (n NodeVerdict) IsRepairing() bool {
	own := n.Health
	switch {
	case own == nil, own.Hint != "":
		return false
	case !own.Ready:
		return condition.IsRepairRestart(condition.Of(own.fault()).Code)
	}
	return len(n.Problems) > 0 && own.Doubts != nil && own.Doubts.Waits && own.Doubts.Next == WaitCommand
}
