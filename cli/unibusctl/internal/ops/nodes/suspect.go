package nodes

import "unibus.internal/internal/condition"

// Doubts explains why a node's replicas are suspect: either they are known to be missing messages, or the node started
// with an empty store.
type Doubts struct {
	What string `json:"what"`
	Next string `json:"next"` // what the operator should do

	// Waits means that no other node should restart yet. The node limits how long applications can keep it set.
	Waits bool `json:"waits,omitempty"`
}

// DescribeDoubts explains in one line why the node's replicas may be missing messages, or returns "" if they aren't
// suspect.
func (h Health) DescribeDoubts() string {
	if h.Doubts == nil {
		return ""
	}
	return h.Node + ": " + h.Doubts.What + "; next: " + h.Doubts.Next
}

// IsRepairing reports whether the node is carrying out an automatic repair that needs no operator. Only the node's own
// response counts, because its peers keep its last report even after it has died.
func (n NodeVerdict) IsRepairing() bool {
	health := n.Health
	switch {
	case health == nil, health.Hint != "":
		return false // no response, or the operator has something to fix
	case !health.Ready:
		return condition.IsRepairRestart(condition.Of(health.fault()).Code)
	}

	// The node is serving, but has suspect replicas (Doubts). It asks other nodes not to restart yet, and its advice is
	// simply to wait.
	return len(n.Problems) > 0 && health.Doubts != nil && health.Doubts.Waits && health.Doubts.Next == WaitCommand
}
