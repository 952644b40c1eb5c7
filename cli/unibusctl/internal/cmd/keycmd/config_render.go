package keycmd

import (
	"context"
	"path/filepath"
	"strconv"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/clustercmd"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/leftovers"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/target"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/wording"
)

// renderOptions are the options of `config render` that don't describe the node.
type renderOptions struct {
	outDir        string
	dryRun        bool
	level         stream.Level // 0 if it wasn't given
	keepsAccessOf []bus.AppAccount
}

func parseRenderLevel(text string) (stream.Level, error) {
	n, err := strconv.Atoi(text)
	if level := stream.Level(n); err == nil && stream.OldestRunnableLevel <= level && level <= stream.NewestLevel {
		return level, nil
	}
	return 0, clierr.Usagef("--level must be from %d to %d, not %s", stream.OldestRunnableLevel, stream.NewestLevel, wording.Quote(text))
}

// followEarlierFiles returns node adjusted to the files that an earlier run has left in the output directory, which
// stand for what the node runs now. It returns an error if old credentials would open an account that they lack. An
// empty directory lacks all accounts, because nothing in it shows that the cluster is new.
func (o renderOptions) followEarlierFiles(ctx context.Context, a *cmdutil.App, node nodeconf.Node, files target.Files) (nodeconf.Node, error) {
	readEarlier := func(name string) []byte {
		text, _ := userfile.ReadFile(filepath.Join(o.outDir, name), userfile.MaxFileSize) // missing in the first run
		return text
	}

	node.Inventory = nodeconf.KeepSpace(node.Inventory, readEarlier(nodeconf.JetStreamConf)) // a reload can't lower the limits
	node.ShowsLists = nodeconf.MustShowLists(o.level, readEarlier(nodeconf.NodeConf))
	node.HasOwnRoute = nodeconf.NeedsOwnRoute(o.level, node.Inventory.Path, map[string][]byte{
		nodeconf.NodeConf: readEarlier(nodeconf.NodeConf), nodeconf.SecretsConf: readEarlier(nodeconf.SecretsConf),
	})

	earlierAccounts := readEarlier(nodeconf.AccountsConf)
	added := leftovers.Added(nodeconf.DeclaredAccounts(earlierAccounts), node.Inventory.AccountNames())
	check := leftovers.Check{
		Open: a.OpenPatiently, Reach: files.Reach(node.Inventory), Kept: o.keepsAccessOf, KeepAdvice: "add --" + clustercmd.KeepAccessFlag + " %s",
	}
	err := check.Run(ctx, added)
	if len(earlierAccounts) > 0 || bus.CodeOf(err) != bus.Unavailable {
		return node, err
	}

	var flags []string
	for _, name := range check.Unchecked(added) {
		flags = append(flags, "--"+clustercmd.KeepAccessFlag, string(name))
	}
	return node, bus.E(bus.Unavailable, "%w", err).
		WithHint("run this where it can reach the cluster, or set --out to the node's earlier files. If you are installing or "+
			"restoring the cluster, add %s", flags)
}
