// Package healthz defines the parts of the /healthz response that unibusctl uses to assess the whole cluster.
//
// /healthz needs neither authentication nor a quorum, so it keeps working during an outage. Because anyone can read it, it
// contains only states, codes and counts, and never the name of a room or an account.
package healthz

import (
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
)

// ReasonNoServer is the check that fails while a node is not connected to its nats-server.
const ReasonNoServer = "nats"

// Overview is the public part of what one node knows about all nodes.
type Overview struct {
	Size       int             `json:"size,omitempty"` // see bus.Cluster
	Nodes      []Node          `json:"nodes"`
	Links      []bus.LinkFault `json:"links,omitempty"`
	NearLimits int             `json:"near_limits,omitempty"` // how many capacity limits will soon be reached
}

// Node is the public part of a bus.ClusterNode.
type Node struct {
	Node     string         `json:"node"`
	Status   bus.NodeStatus `json:"status"`
	Problems int            `json:"problems,omitempty"` // the number of its faults and warnings
	Notice   *bus.NodeFault `json:"notice,omitempty"`   // also shown to anyone by the node's own /healthz

	Conditions []condition.Active `json:"conditions,omitempty"` // its notices, faults and warnings

	WrongClock bool `json:"wrong_clock,omitempty"` // it has condition.ClockWrong

	// Unrelated is how many of the Problems don't concern a replica.
	Unrelated int               `json:"unrelated,omitempty"`
	Copying   *bus.CopyProgress `json:"copying,omitempty"`  // counted as one of the Problems
	Starting  bool              `json:"starting,omitempty"` // see bus.ClusterNode
}

// OverviewOf reduces a cluster report to the part that anyone may read without authentication: states, codes and
// counts.
func OverviewOf(c bus.Cluster, now time.Time) *Overview {
	overview := &Overview{Size: c.Size, Nodes: []Node{}, Links: c.Links}
	for _, n := range c.Nodes {
		// Clients derive their exit codes from the counts, so leave out advisory conditions, which must not affect
		// them.
		problems := condition.WithoutAdvisories(slices.Concat(n.Faults, n.Warnings))
		overview.Nodes = append(overview.Nodes, Node{
			Node: n.Node, Status: n.Status, Problems: len(problems), Notice: n.Notice,
			WrongClock: slices.ContainsFunc(n.Faults, func(f bus.NodeFault) bool { return f.Code == condition.ClockWrong }),
			Unrelated:  len(slices.DeleteFunc(problems, isAboutReplica)), // the problems that don't concern a replica
			Copying:    n.Copying, Starting: n.Starting,
			Conditions: condition.ListPublic(n.Notices, slices.Concat(n.Faults, n.Warnings)),
		})
	}

	for _, limit := range c.Limits {
		if limit.IsFullSoon(now) {
			overview.NearLimits++
		}
	}
	return overview
}

func isAboutReplica(f bus.NodeFault) bool { return condition.Of(f).Is(condition.AboutReplica) }

// SplitFix splits a node's error message of the form "PROBLEM: unibusctl ARGS" into the problem (What) and the
// suggested command (Next). If the message suggests no command, all of it is the problem.
func SplitFix(text string) bus.NodeFault {
	const program = "unibusctl "
	what, arguments, hasFix := strings.Cut(text, ": "+program)
	if !hasFix {
		return bus.NodeFault{What: text}
	}
	return bus.NodeFault{What: what, Next: program + arguments}
}

// FirstNotice returns the first of notices that isn't merely advisory, or nil. It is used for response fields that hold
// a single notice. Clients derive their exit code from those fields, and an advisory must not affect it.
func FirstNotice(notices []bus.NodeFault) *bus.NodeFault {
	for _, f := range notices {
		if !condition.Of(f).Is(condition.Advisory) {
			return &f
		}
	}
	return nil
}
