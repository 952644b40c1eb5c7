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
	"unibus.internal/internal/condition"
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
	Notice   *bus.NodeFault `json:"notice,omitempty"`   // which its own /healthz tells anybody

	Conditions []condition.Active `json:"conditions,omitempty"` // its notices, faults and warnings; older releases omit it

	WrongClock bool `json:"wrong_clock,omitempty"` // it has condition.ClockWrong

	// Unrelated is how many of the Problems are about no replica. Earlier releases do not tell, so each of theirs may be.
	Unrelated int               `json:"unrelated,omitempty"`
	Copying   *bus.CopyProgress `json:"copying,omitempty"`  // one of the Problems
	Starting  bool              `json:"starting,omitempty"` // see bus.ClusterNode
}

// OverviewOf returns the public part of a cluster's report.
func OverviewOf(c bus.Cluster, now time.Time) *Overview {
	o := &Overview{Size: c.Size, Nodes: []Node{}, Links: c.Links}
	for _, n := range c.Nodes {
		counted := condition.WithoutAdvisories(slices.Concat(n.Faults, n.Warnings)) // clients derive exit codes from the counts
		o.Nodes = append(o.Nodes, Node{
			Node: n.Node, Status: n.Status, Problems: len(counted), Notice: n.Notice,
			WrongClock: slices.ContainsFunc(n.Faults, func(f bus.NodeFault) bool { return f.Code == condition.ClockWrong }),
			Unrelated:  len(slices.DeleteFunc(counted, isAboutReplica)),
			Copying:    n.Copying, Starting: n.Starting,
			Conditions: condition.ListPublic(n.Notices, slices.Concat(n.Faults, n.Warnings)),
		})
	}
	for _, l := range c.Limits {
		if l.IsFullSoon(now) {
			o.NearLimits++
		}
	}
	return o
}

func isAboutReplica(f bus.NodeFault) bool { return condition.Of(f).Is(condition.AboutReplica) }

// SplitFix separates a node's error from the command of unibusctl with which it may end.
func SplitFix(text string) bus.NodeFault {
	const program = "unibusctl "
	what, arguments, hasFix := strings.Cut(text, ": "+program)
	if !hasFix {
		return bus.NodeFault{What: text}
	}
	return bus.NodeFault{What: what, Next: program + arguments}
}

// FirstNotice returns the notice for the fields that hold only one, or nil. It skips advisory conditions, because clients derive
// their exit code from these fields.
func FirstNotice(notices []bus.NodeFault) *bus.NodeFault {
	for _, f := range notices {
		if !condition.Of(f).Is(condition.Advisory) {
			return &f
		}
	}
	return nil
}
