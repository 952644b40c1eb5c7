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

// noteUnseen says what status does not know about the accounts. The verdict names the nodes that do not serve. attention may be nil.
func noteUnseen(a *cmdutil.App, v nodes.Verdict, attention *bus.Attention) {
	if !a.HasIdentity() && v.Serving() > 0 {
		a.Infof("Not checked: application accounts, backups and expiries. To include them, log in with a profile.")
	}
	if attention == nil {
		return
	}
	var unread []string
	for _, n := range v.NodesIn(nodes.Serving) {
		if slices.Contains(attention.Missing, n.Name) {
			unread = append(unread, n.Name)
		}
	}
	if hasAccounts := !attention.MeasuredAt.IsZero(); hasAccounts && len(unread) > 0 {
		a.Infof("Not checked: some streams and consumers, because there are no current statistics from %s.", strings.Join(unread, ", "))
	}
	noteIncomplete(a, attention.AppCoverage)
}

// noteLateReports explains why the two tables of status differ about a node. The second is that of the node called witness.
func noteLateReports(a *cmdutil.App, v nodes.Verdict, witness string) {
	for _, n := range v.Nodes {
		if isReportOutdated(n) {
			age := (time.Duration(n.Report.HeardMS) * time.Millisecond).Round(100 * time.Millisecond)
			a.Infof("Note: %s is %s now. The second table shows its state as %s saw it %s ago.", n.Name, n.State, witness, age)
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
