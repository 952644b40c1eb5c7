package cmdutil

import (
	"cmp"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/local"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/target"
)

// findLocalCluster returns the cluster that this command acts on if it is a local one (`unibusctl local up`), and
// otherwise nil.
func findLocalCluster(a *App) *local.Cluster {
	if a.Cluster != nil {
		return a.Cluster.Local
	}
	return target.LocalInUse(&a.Console, a.TargetSettings())
}

// LocalStartCommand returns the command that starts stopped nodes if the cluster in use is a local one, and otherwise "".
func LocalStartCommand(a *App) string {
	if cluster := findLocalCluster(a); cluster != nil {
		return cluster.StartCommand()
	}
	return ""
}

// ApplyHint returns the command that makes the nodes of the cluster in use match its files.
func ApplyHint(a *App) string { return cmp.Or(LocalStartCommand(a), "unibusctl cluster apply") }

// hintRewriter adapts the commands that text suggests for a node, so that they work on the cluster in use.
type hintRewriter func(node, text string) string

// NewHintRewriter returns the hintRewriter for the cluster in use. Only a local cluster needs different commands.
func NewHintRewriter(a *App) hintRewriter {
	if cluster := findLocalCluster(a); cluster != nil {
		return cluster.RewriteHint
	}
	return func(_, text string) string { return text }
}

// ApplyToHealth rewrites the suggested commands in the nodes' health responses, in place.
func (rewrite hintRewriter) ApplyToHealth(health []nodes.Health) {
	for i, h := range health {
		health[i].Error = rewrite(h.Node, h.Error)
		health[i].Hint = rewrite(h.Node, h.Hint)
		health[i].Fix = rewrite(h.Node, h.Fix)
		for j, c := range h.Conditions {
			h.Conditions[j].Next = rewrite(h.Node, c.Next)
		}
	}
}

// ApplyToReport rewrites the suggested commands in a cluster report, in place.
func (rewrite hintRewriter) ApplyToReport(report *bus.Cluster) {
	for i, n := range report.Nodes {
		report.Nodes[i].Why = rewrite(n.Node, n.Why)
		for _, problems := range [][]bus.NodeFault{n.Faults, n.Warnings, n.Notices} {
			for j, p := range problems {
				problems[j].Next = rewrite(n.Node, p.Next)
			}
		}
	}

	for i, l := range report.Limits {
		report.Limits[i].Next = rewrite("" /* no particular node */, l.Next)
	}
}
