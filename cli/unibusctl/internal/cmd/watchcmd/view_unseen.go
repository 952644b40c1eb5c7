package watchcmd

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
)

// This file says on stderr what the verdicts of status and doctor do not cover.

func noteClosedPorts(a *cmdutil.App, closed []nodes.ClosedPort) {
	for _, port := range closed {
		a.Infof("WARNING: this machine reaches the API of %s, but not its client port %s: %s",
			cmp.Or(port.Node, "the cluster"), port.Address, port.Error)
	}
	if len(closed) > 0 {
		a.Infof("NATS clients on this machine cannot connect to that port. Unless that is intended, check the firewalls.")
	}
}

// noteUnchecked says what `status` couldn't check about the application accounts. attention may be nil.
func noteUnchecked(a *cmdutil.App, v nodes.Verdict, attention *bus.Attention) {
	if !a.HasIdentity() && v.Serving() > 0 {
		a.Infof("Not checked: application accounts, backups and expiries. To include them, log in with a profile.")
	}
	if attention == nil {
		return
	}

	// Mention only serving nodes, because the verdict already reports the others.
	var nodesWithoutStats []string
	for _, n := range v.NodesIn(nodes.Serving) {
		if slices.Contains(attention.Missing, n.Name) {
			nodesWithoutStats = append(nodesWithoutStats, n.Name)
		}
	}
	if hasAccounts := !attention.MeasuredAt.IsZero(); hasAccounts && len(nodesWithoutStats) > 0 { // nothing is measured in a cluster without application accounts
		a.Infof("Not checked: some streams and consumers, because there are no current statistics from %s.", strings.Join(nodesWithoutStats, ", "))
	}
	noteIncomplete(a, attention.AppCoverage)
}

// noteLateReports explains why the two tables of `status` differ about a node. The first shows each node's own
// response, and the second shows the report of the node called reporter.
func noteLateReports(a *cmdutil.App, v nodes.Verdict, reporter string) {
	for _, n := range v.Nodes {
		if isReportOutdated(n) {
			age := (time.Duration(n.Report.HeardMS) * time.Millisecond).Round(100 * time.Millisecond)
			a.Infof("Note: %s is %s now. The second table shows its state as %s saw it %s ago.", n.Name, n.State, reporter, age)
		}
	}
}

// noteConditions prints every problem of the cluster with its code, which doctor's own checks don't show. report may be nil.
func noteConditions(a *cmdutil.App, conditions []nodes.Problem, report *bus.Cluster) {
	cmdutil.WarnOfProblems(a, conditions)
	if report == nil {
		a.Infof("Not checked: full backups, and the details of node warnings. To include them, log in as an admin or auditor while at least " +
			"one node is ready.")
	}
}
