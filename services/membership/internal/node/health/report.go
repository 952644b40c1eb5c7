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
	unavailable := c.unavailableStreams()
	damaged := c.damagedReplicas()
	suspects, isComparing := c.suspectReplicas()
	noAuthService := c.lacksAuthService(anyNode)
	failed := c.failedChecks()
	isReady := len(failed) == 0
	faults := c.faults(failed)
	notices := c.Notices()

	// Choose among the last three. A blocker overrides the choice further down.
	status, reason := "ok", ""
	var mainProblem bus.NodeFault // for the fields that hold only one problem
	switch notice := healthz.FirstNotice(notices); {
	case !isReady:
		status, reason = "unavailable", failed[0].name
		mainProblem = faults[0]
	case len(faults) > 0:
		status, reason = "faulty", "fault"
		mainProblem = faults[0]
	case notice != nil:
		reason = "warning"
		mainProblem = *notice
	}

	message := joinFix(mainProblem) // "PROBLEM: COMMAND"
	nextCommand := ""               // set only for the two situations below, in which just one command helps

	// If the access records have gone back to an earlier state, suggest the command with which an operator accepts
	// that.
	if rollback, _ := c.cfg.View.DetectedRollback(); rollback != "" {
		nextCommand = lease.AcceptCommand
	}

	// A blocker becomes the main problem, and goes first in the list.
	if c.cfg.Blocker != nil && !isReady {
		if blocker := c.cfg.Blocker(); blocker.What != "" {
			mainProblem = blocker
			faults = slices.Insert(faults, 0, blocker)
			message = blocker.What
			nextCommand = blocker.Next
		}
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	r := Report{
		Status: status, Node: c.cfg.Node,

		// The results of the four security checks. Enforce means that logins are authenticated.
		Enforce: c.posture.authEnforced, ACL: c.posture.acl, TLS: c.posture.tls,
		Cluster: c.posture.cluster,

		Store:   "kv", // the records are always kept in JetStream key-value buckets
		Version: c.cfg.Version, Error: message, Next: nextCommand, Damaged: damaged,
		UnavailableStreams: unavailable, NoAuthService: noAuthService,
		Doubts: suspects, IsComparing: isComparing, // about replicas that may be missing messages
		Reason: reason,
		Fix:    healthz.SplitFix(message).Next, // the command with which the message ends, if any
		Code:   mainProblem.Code, Conditions: condition.ListPublic(slices.Concat(faults, notices), nil /* private problems */),
	}

	// Report the lowest replica count among the internal streams.
	for i, s := range c.streamReports {
		if i == 0 || s.Replicas < r.Replicas {
			r.Replicas = s.Replicas
		}
	}
	return r, isReady
}
