package watchcmd

import (
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdtest"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/health/condition"
)

// A repair by the nodes is called that, and its next step is to wait. One that needs an operator, or whose node has died, is not.
func TestStatusDuringARepair(t *testing.T) {
	const restart = "its nats-server must restart to copy streams again"
	for _, c := range []struct {
		own      nodes.Health
		headline string
		next     string
	}{
		{
			nodes.Health{Reached: true, Code: condition.RestartToCopy, Error: "this node has left service: " + restart},
			"n3 is restarting its server for an automatic repair", nodes.WaitCommand,
		},
		{
			nodes.Health{Reached: true, Ready: true, Doubts: &nodes.Doubts{Waits: true, Next: nodes.WaitCommand}},
			"n3 is repairing replicas by itself", nodes.WaitCommand,
		},
		{
			nodes.Health{Reached: true, Ready: true, Doubts: &nodes.Doubts{Waits: true, Next: "unibusctl cluster refill n3"}},
			"with 1 problem", troubleshootingCommand,
		},
		{nodes.Health{Error: "connection refused"}, "n3 is down", "start n3"},
	} {
		health, report := cmdtest.Cluster(0)
		health[2] = c.own
		health[2].Node = "n3"
		report.Nodes[2].Faults = []bus.NodeFault{{Code: condition.RestartToCopy, What: restart, Next: nodes.StatusCommand}}
		v := nodes.Assess(nodes.Evidence{Health: health, Report: report}, cmdtest.Now)
		a, out, _ := cmdtest.NewApp()
		if next := suggestCommands(a, v, health)[0]; !strings.Contains(v.Headline(), c.headline) || !strings.HasPrefix(next, c.next) {
			t.Errorf("%q and %q, want %q and %q", v.Headline(), next, c.headline, c.next)
		}
		if err := printClusterProblems(a, v); err != nil || strings.Contains(out.String(), nodes.StatusCommand) {
			t.Errorf("status suggests itself: %v\n%s", err, out)
		}
	}
}

// status names a serving node without figures, and a row of its second table that is out of date. A dead node is neither.
func TestStatusSaysWhatItHasNotSeen(t *testing.T) {
	health, report := cmdtest.Cluster(1)
	report.Nodes[1].Status = bus.NodeUnresponsive
	report.Nodes[1].HeardMS = 14_000
	v := nodes.Assess(nodes.Evidence{Health: health, Report: report}, cmdtest.Now)
	a, _, notes := cmdtest.NewApp()
	noteUnchecked(a, v, &bus.Attention{MeasuredAt: cmdtest.Now, Missing: []string{"n2", "n3"}})
	noteLateReports(a, v, "n1")
	const want = `Not checked: application accounts, backups and expiries. To include them, log in with a profile.
Not checked: some streams and consumers, because there are no current statistics from n2.
Note: n2 is serving now. The second table shows its state as n1 saw it 14s ago.
`
	if notes.String() != want {
		t.Error(notes)
	}
}
