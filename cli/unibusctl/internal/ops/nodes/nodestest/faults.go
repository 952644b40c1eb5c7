// Package nodestest simulates unhealthy nodes for tests. It provides a table of failures and serves the responses that
// affected nodes would give, so tests can check that "status", "cluster check" and the web UI agree.
package nodestest

import (
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/health/condition"
)

// Fault is a simulated failure, with the verdict that is expected for it.
type Fault struct {
	Name       string
	State      nodes.ClusterState
	CheckCode  int    // the exit code of cluster check
	StatusCode int    // the exit code of status
	Words      string // text that each front end must show to an admin

	cause func(c *cluster)
}

// faults returns the table of simulated failures. The columns are:
//  1. the name of the case
//  2. the expected state of the cluster
//  3. the exit code of "cluster check": 0 OK, 1 warning, 2 critical, 3 unknown
//  4. the exit code of "status": 0 OK, 3 unavailable
//  5. text that an admin must see in the output, or "" if the case doesn't check the text
//  6. a function that breaks a healthy cluster of the nodes n1 to n3
//
// c.kill(3) makes n3 stop responding. c.fail(3, code, text) makes it respond "not ready", with that reason code and
// error text. The text "in any words" is a placeholder, for cases in which the code alone must decide the verdict.
func faults() []Fault {
	const congested = "link from n1 to n2 is congested: messages take 8 s"
	congestion := []bus.LinkFault{{From: "n1", To: "n2", State: bus.LinkCongested, DelayMS: 8200}}
	return []Fault{
		{"none", nodes.Healthy, 0, 0, "3 nodes", func(*cluster) {}},
		{"a dead node", nodes.NodeMissing, 1, 3, "n3", func(c *cluster) { c.kill(3) }},
		{"a node that was dead before the others started", nodes.NodeMissing, 1, 3, "", func(c *cluster) {
			c.kill(3)
			c.report.Nodes = c.report.Nodes[:2]
		}},
		{"a dead server", nodes.NodeMissing, 1, 3, "n3", func(c *cluster) {
			c.fail(3, "nats", "in any words")
			c.node(3).Status = bus.NodeUnresponsive
		}},
		{"a node that has left service", nodes.NodeMissing, 1, 3, "its store takes no writes", func(c *cluster) {
			c.fail(2, "node", "this node has left service: its store takes no writes")
			c.node(2).Faults = []bus.NodeFault{{What: "its store takes no writes", Next: "dmesg, on n2"}}
		}},
		{"two dead nodes", nodes.NoQuorum, 2, 3, "", func(c *cluster) {
			c.fail(1, "lease", "no lease")
			c.kill(2, 3)
		}},
		{"two dead nodes before the lease ends", nodes.MinorityReady, 2, 3, "", func(c *cluster) { c.kill(2, 3) }},
		{"three dead nodes", nodes.NoAnswer, 3, 3, "node answers", func(c *cluster) { c.kill(1, 2, 3) }},
		{"no auth service", nodes.NoLogins, 2, 3, "auth service works", func(c *cluster) {
			for _, h := range c.health {
				h.NoAuthService = true
			}
		}},
		{"one auth service less", nodes.HasWarnings, 1, 0, "n2: its auth service holds no lease", func(c *cluster) {
			c.health[2].Error = "its auth service holds no lease"
			c.node(2).Notice = &bus.NodeFault{What: c.health[2].Error}
		}},
		{"a dead room", nodes.StreamsFail, 2, 3, "1 stream of rooms or files does not work", func(c *cluster) {
			c.health[1].UnavailableStreams = 1
		}},
		{"a lost room behind another warning", nodes.StreamsFail, 2, 3, "in any words", func(c *cluster) {
			c.notify(2, bus.NodeFault{Code: condition.AuthServiceDown, What: "first"}, bus.NodeFault{Code: condition.RoomLost, What: "in any words"})
		}},
		{"a warning beside a dead node", nodes.NodeMissing, 1, 3, "n2: little space", func(c *cluster) {
			c.kill(3)
			c.node(2).Warnings = []bus.NodeFault{{Code: condition.DiskLow, What: "little space"}}
		}},
		{"an advisory", nodes.Healthy, 0, 0, "n2: no audit", func(c *cluster) {
			c.notify(2, bus.NodeFault{Code: condition.AuditIncomplete, What: "no audit"})
		}},
		{"a cut link", nodes.LinkFails, 1, 0, "n2 and n3 cannot reach each other", func(c *cluster) {
			c.report.Links = []bus.LinkFault{{From: "n2", To: "n3", State: bus.LinkCut}}
		}},
		{"a cut link of the node that is asked", nodes.LinkFails, 1, 0, "route port, 6251 of n1 and 6253 of n3", func(c *cluster) {
			c.report.Links = []bus.LinkFault{{From: "n1", To: "n3", State: bus.LinkCut}}
			c.node(3).Status = bus.NodeUnresponsive
		}},
		{"a congested link", nodes.LinkFails, 1, 0, "unibusctl conn list --busiest", func(c *cluster) { c.report.Links = congestion }},
		{"a congestion that costs a lease", nodes.LinkFails, 1, 3, congested, func(c *cluster) {
			c.report.Links = congestion
			c.fail(1, "lease", "no lease")
		}},
		{"a congestion that costs all leases", nodes.NoneReady, 2, 3, congested, func(c *cluster) {
			c.report.Links = congestion
			for i := range c.health {
				c.fail(i, "lease", "no lease")
			}
		}},
		{"a node that differs", nodes.HasWarnings, 1, 0, "n2: it lacks account shop", func(c *cluster) {
			c.node(2).Warnings = []bus.NodeFault{{Code: bus.FaultConfigDiffers, What: "it lacks account shop"}}
		}},
		{"a node that copies", nodes.HasWarnings, 1, 0, "n3 is copying, 12.0 of 100.0 GiB", func(c *cluster) {
			c.node(3).Copying = &bus.CopyProgress{Bytes: 12 << 30, TotalBytes: 100 << 30}
			c.node(3).Warnings = []bus.NodeFault{c.node(3).Copying.Warning()}
		}},
		{"a limit that is near", nodes.HasWarnings, 1, 0, "space for rooms: full", func(c *cluster) {
			c.report.Limits = []bus.Limit{{What: "the space for rooms", Used: 9, Limit: 9, Full: new(time.Now())}}
		}},
	}
}
