package nodes

import "unibus.internal/internal/health/condition"

// Doubts explains why a node's replicas are suspect: either they are known to be missing messages, or the node started
// with an empty store.
type Doubts struct {
	What string `json:"what"`
	Next string `json:"next"` // what the operator should do

	// Waits means that no other node should restart yet. The node limits how long applications can keep it set.
	Waits bool `json:"waits,omitempty" doc:"While this is true, don't restart another node."`
}

// DescribeDoubts explains in one line why the node's replicas may be missing messages, or returns "" if they aren't
// suspect.
func (h Health) DescribeDoubts() string {
	if h.Doubts == nil {
		return ""
	}
	return h.Node + ": " + h.Doubts.What + "; next: " + h.Doubts.Next
}

// IsRepairing reports whether the node is repairing its stream replicas by itself, so that the operator only has to
// wait. It goes by the node's own /healthz response, because peers keep a node's last report even after it has died.
func (n NodeVerdict) IsRepairing() bool {
	health := n.Health
	switch {
	case health == nil, health.Hint != "":
		return false // no response, or the operator has something to fix
	case !health.Ready:
		// The node is out of service. That counts as a repair if the code of its error says that it is restarting
		// nats-server for one.
		return condition.IsRepairRestart(condition.Of(health.fault()).Code)
	}

	// The node is in service. It is repairing if all of the following are true.
	return len(n.Problems) > 0 && // the verdict lists a problem for it
		health.Doubts != nil && // some of its replicas may be missing messages
		health.Doubts.Waits && // it asks the other nodes not to restart yet
		health.Doubts.Next == WaitCommand // the next step that it suggests is just to wait
}
