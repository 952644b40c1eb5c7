package health

import (
	"slices"

	"unibus.internal/bus"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/health/condition"
	"unibus.internal/internal/health/healthz"
	"unibus.internal/services/membership/internal/node/suspect"
)

// Report is the body of /healthz.
type Report struct {
	Status   string `json:"status"`
	Node     string `json:"node"`
	Enforce  bool   `json:"enforce"`
	ACL      bool   `json:"acl"`
	TLS      bool   `json:"tls"`
	Cluster  bool   `json:"cluster"`
	Store    string `json:"store"`
	Replicas int    `json:"replicas"`
	Version  string `json:"version"`
	Error    string `json:"error"`
	Next     string `json:"next,omitempty"`    // a command, if only one helps
	Damaged  int    `json:"damaged,omitempty"` // replicas of this node that were found damaged, until they are repaired

	UnavailableStreams int `json:"unavailable_streams,omitempty"` // streams of rooms and files that work on too few nodes

	NoAuthService bool `json:"no_auth_service,omitempty"` // no node's auth service holds a lease, so nobody can connect

	Doubts      *suspect.Status `json:"empty_start,omitempty"` // set while replicas may be missing messages; the JSON name is that of the first known cause
	IsComparing bool            `json:"comparing,omitempty"`   // a node has been down, and this one has not compared all its replicas since

	Reason string `json:"reason,omitempty"` // the code of Error: the check of /readyz that has failed, "fault" or "warning"
	Fix    string `json:"fix,omitempty"`    // the command with which Error ends

	Code       bus.FaultCode      `json:"code,omitempty"`       // the condition that Error describes
	Conditions []condition.Active `json:"conditions,omitempty"` // every current problem of this node

	Overview *healthz.Overview `json:"overview,omitempty"` // absent while the node isn't connected to its server, and so hears from no other node
}

// report builds the body of /healthz, and reports whether the node is ready. The body lists all current problems, and
// describes the most important one in its Error and Code fields. In order of importance, that is:
//
//   - a problem that keeps the node from being ready until an operator acts (a blocker)
//   - a failed readiness check
//   - a fault despite which the node serves
//   - a notice, which is only a warning
//
// Reason follows the same order, but ignores a blocker.
func (c *Checker) report() (Report, bool) {
	r := Report{
		Node: c.cfg.Node, Version: c.cfg.Version,
		Store:              "kv", // the records are always kept in JetStream key-value buckets
		UnavailableStreams: c.unavailableStreams(),
		Damaged:            c.damagedReplicas(),
	}
	r.Doubts, r.IsComparing = c.suspectReplicas()
	r.NoAuthService = c.lacksAuthService(anyNode)

	failed := c.failedChecks()
	isReady := len(failed) == 0
	faults := c.faults(failed)
	notices := c.Notices()

	switch notice := healthz.FirstNotice(notices); {
	case !isReady:
		r.setMainProblem("unavailable", failed[0].name, faults[0])
	case len(faults) > 0:
		r.setMainProblem("faulty", "fault", faults[0])
	case notice != nil:
		r.setMainProblem("ok", "warning", *notice)
	default:
		r.Status = "ok"
	}

	// If the access records have gone back to an earlier state, suggest the command with which an operator accepts
	// that.
	if rollback, _ := c.cfg.View.DetectedRollback(); rollback != "" {
		r.Next = lease.AcceptCommand
	}

	// A blocker becomes the main problem, and goes first in the list.
	if c.cfg.Blocker != nil && !isReady {
		if blocker := c.cfg.Blocker(); blocker.What != "" {
			faults = slices.Insert(faults, 0, blocker)
			r.Code = blocker.Code
			r.Error = blocker.What
			r.Next = blocker.Next
		}
	}

	r.Fix = healthz.SplitFix(r.Error).Next
	r.Conditions = condition.ListPublic(slices.Concat(faults, notices), nil /* private problems */)
	c.addMeasurements(&r)
	return r, isReady
}

// setMainProblem fills in the fields that describe only the most important problem.
func (r *Report) setMainProblem(status, reason string, problem bus.NodeFault) {
	r.Status = status
	r.Reason = reason
	r.Code = problem.Code
	r.Error = joinFix(problem) // "PROBLEM: COMMAND"
}

// addMeasurements fills in the results of the four security checks, and the lowest replica count among the internal
// streams.
func (c *Checker) addMeasurements(r *Report) {
	c.mu.Lock()
	defer c.mu.Unlock()

	r.Enforce = c.posture.authEnforced
	r.ACL = c.posture.acl
	r.TLS = c.posture.tls
	r.Cluster = c.posture.cluster

	for i, s := range c.streamReports {
		if i == 0 || s.Replicas < r.Replicas {
			r.Replicas = s.Replicas
		}
	}
}
