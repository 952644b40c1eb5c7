package main

import (
	"cmp"
	"os"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/local"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
)

// findLocalCluster returns the local cluster whose addresses are in use, or nil. It looks in the profile's directory, and then
// in UNIBUS_LOCAL, which the file env of a local cluster sets.
func findLocalCluster(a *app) *local.Cluster {
	if p := a.settings.profile; slices.Equal(nodes.SplitURLs(a.settings.apiURL), p.APIURLs) {
		if cluster := local.Find(&a.Console, p.Dir); cluster != nil {
			return cluster
		}
	}
	if a.settings.apiURL != a.Getenv("UNIBUS_API_URL") {
		return nil
	}
	return local.Find(&a.Console, a.Getenv("UNIBUS_LOCAL"))
}

// localStartCommand returns the command that starts stopped nodes if the cluster in use is a local one, and otherwise "".
func localStartCommand(a *app) string {
	if cluster := findLocalCluster(a); cluster != nil {
		return cluster.StartCommand()
	}
	return ""
}

// applyHint returns the command that makes the nodes of the cluster in use match its files.
func applyHint(a *app) string { return cmp.Or(localStartCommand(a), "unibusctl cluster apply") }

// useLocalCluster takes the inventory and the directory of the nodes from a local cluster, unless the caller has named others.
func (o *rolloutOptions) useLocalCluster(a *app, c *cli.Context) {
	cluster := local.Find(&a.Console, o.Access.Local)
	if o.Access.Local == "" {
		cluster = findLocalCluster(a)
	}
	if cluster == nil {
		return
	}
	if !c.IsSet("inventory") {
		o.Inventory = cluster.InventoryFile()
	}
	if o.Access.Local == "" && isSameFile(o.Inventory, cluster.InventoryFile()) {
		o.Access.Local = cluster.Dir
	}
}

func isSameFile(a, b string) bool {
	x, errX := os.Stat(a)
	y, errY := os.Stat(b)
	return errX == nil && errY == nil && os.SameFile(x, y)
}

// hintRewriter makes the commands in a text about a node fit the cluster in use.
type hintRewriter func(node, text string) string

func newHintRewriter(a *app) hintRewriter {
	if cluster := findLocalCluster(a); cluster != nil {
		return cluster.RewriteHint
	}
	return func(_, text string) string { return text }
}

func (rewrite hintRewriter) applyToHealth(health []nodes.Health) {
	for i, h := range health {
		health[i].Error = rewrite(h.Node, h.Error)
		health[i].Hint = rewrite(h.Node, h.Hint)
		health[i].Fix = rewrite(h.Node, h.Fix)
	}
}

func (rewrite hintRewriter) applyToReport(report *bus.Cluster) {
	for i, n := range report.Nodes {
		report.Nodes[i].Why = rewrite(n.Node, n.Why)
		for _, problems := range [][]bus.NodeFault{n.Faults, n.Warnings} {
			for j, p := range problems {
				problems[j].Next = rewrite(n.Node, p.Next)
			}
		}
	}
	for i, l := range report.Limits {
		report.Limits[i].Next = rewrite("", l.Next)
	}
}

// isAboutClusterInUse reports whether the hints of a command, such as "unibusctl cluster status", are about the cluster of the
// settings. The hints of the other commands are about the machines of an inventory, or about no machine.
func isAboutClusterInUse(command string) bool {
	noun, verb, _ := strings.Cut(strings.TrimPrefix(command, "unibusctl "), " ")
	switch noun {
	case "deploy", "pki", "config", "local", "recovery", "monitoring":
		return false
	case "cluster":
		isRollout := strings.HasPrefix(verb, "rollout ") && verb != "rollout finish"
		return !isRollout && !slices.Contains([]string{"init", "apply", "fetch", "replace"}, verb)
	case "account", "share", "backup":
		return !slices.Contains([]string{"add", "set", "import", "remove", "declare", "now"}, verb)
	}
	return true
}
