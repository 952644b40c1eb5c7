package main

import (
	"fmt"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/local"
	"unibus.internal/cli/unibusctl/nodes"
)

func localAccountCommand(a *app) *cli.Command {
	return &cli.Command{
		Name: "account", Usage: "add, import or remove application accounts",
		Description: "An application account is for NATS programs that choose their own subjects and streams. These commands\n" +
			"edit the cluster's nodes.env, and make the servers reload it.\n\n" +
			"   unibusctl local account add shop\n   unibusctl local account remove shop",
		Subcommands: []*cli.Command{localAccountAddCommand(a), localAccountImportCommand(a), localAccountRemoveCommand(a)},
	}
}

func localAccountAddCommand(a *app) *cli.Command {
	var name bus.AppAccount
	defaults := nodes.NewAccountLimits()
	limit := func(name, usage string, value any) cli.Flag {
		return &cli.StringFlag{Name: name, Usage: fmt.Sprintf("%s; default: %v", usage, value)}
	}
	flags := []cli.Flag{
		limit("disk", "`SIZE` of its file streams, with all replicas", nodes.FormatAccountSize(defaults.Disk)),
		limit("memory", "`SIZE` of its memory streams, with all replicas", nodes.FormatAccountSize(defaults.Memory)),
		limit("streams", "`N` streams and buckets", defaults.Streams),
		limit("consumers", "`N` consumers for each stream", defaults.Consumers),
		limit("connections", "`N` connections", defaults.Connections),
	}
	return withLocalCluster(a, cli.Command{
		Name: "add", ArgsUsage: "ACCOUNT", Usage: "add an account, or change its limits",
		Description: "Nobody is disconnected. For an account that exists, only the given limits change.\n\n" +
			"   unibusctl local account add shop\n   unibusctl local account add shop --disk 5GB --streams 100",
		Flags:  flags,
		Before: parseArgs(parseInto(&name, bus.ParseAppAccount)),
	}, func(c *cli.Context, cluster *local.Cluster) error {
		limits := map[string]string{}
		for _, f := range flags {
			if key := f.Names()[0]; c.IsSet(key) {
				limits[key] = c.String(key)
			}
		}
		account, isNew, err := cluster.AddAccount(c.Context, name, limits)
		if err != nil {
			return err
		}
		result := map[string]any{"name": name, "limits": account.Limits, "added": isNew}
		if !isNew {
			return a.PrintResult(result, "account %s", account.Row())
		}
		defer a.Infof("Next: %s", bus.Command("unibusctl account grant %s USER", name))
		return a.PrintResult(result, "added %s", account.Row())
	})
}

func localAccountRemoveCommand(a *app) *cli.Command {
	var name bus.AppAccount
	return withLocalCluster(a, cli.Command{
		Name: "remove", ArgsUsage: "ACCOUNT", Usage: "remove an account without streams and shares",
		Description: "Its connections are closed. Its grants, tokens, invites and groups stay, and work again for a new\n" +
			"account with this name. The command lists them.\n\n" +
			"   unibusctl local account remove shop --yes",
		Before: parseArgs(parseInto(&name, bus.ParseAppAccount)),
	}, func(c *cli.Context, cluster *local.Cluster) error {
		if err := cluster.RemoveAccount(c.Context, name); err != nil {
			return err
		}
		return a.PrintResult(map[string]any{"name": name, "removed": true}, "removed account %s", name)
	})
}
