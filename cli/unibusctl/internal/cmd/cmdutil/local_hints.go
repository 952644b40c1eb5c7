package cmdutil

import (
	"cmp"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/local"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/target"
)

// findLocalCluster returns the cluster of this command if that is a local one, and otherwise nil.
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

// hintRewriter makes the commands in a text about a node fit the cluster in use.
type hintRewriter func(node, text string) string

func NewHintRewriter(a *App) hintRewriter {
	if cluster := findLocalCluster(a); cluster != nil {
		return cluster.RewriteHint
	}
	return func(_, text string) string { return text }
}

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
		report.Limits[i].Next = rewrite("", l.Next)
	}
}
