package opscmd

import (
	"os"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/local"
)

// useLocalCluster takes the inventory and the directory of the nodes from a local cluster, unless the caller has named others.
func (o *rolloutOptions) useLocalCluster(a *cmdutil.App, c *cli.Context) {
	cluster := local.Find(&a.Console, o.Access.Local)
	if o.Access.Local == "" {
		cluster = cmdutil.FindLocalCluster(a)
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

// IsAboutClusterInUse reports whether the hints of a command, such as "unibusctl cluster status", are about the cluster of the
// settings. The hints of the other commands are about the machines of an inventory, or about no machine.
func IsAboutClusterInUse(command string) bool {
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
