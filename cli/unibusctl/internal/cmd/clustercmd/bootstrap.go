package clustercmd

import (
	"context"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/internal/natsd/stream"
)

type bootstrapOptions struct {
	handle              bus.Handle
	publicKey, seedFile string
}

func BootstrapCommand(a *cmdutil.App) *cli.Command {
	var o bootstrapOptions
	return &cli.Command{
		Name: "bootstrap", Usage: "register the first admin of a new cluster",
		Description: "Creates the first admin on a cluster that you installed manually. You must use --direct, which logs in\n" +
			"with the operator key (ops.nk).\n\n" +
			"To generate a key for the admin, use --out. To register an existing public key, use --sign-pub.\n\n" +
			"The command fails if the cluster has ever had a user. If several people run it at the same time, exactly\n" +
			"one succeeds.\n\n" +
			"   unibusctl --direct bootstrap --handle admin --out admin.nk\n" +
			"   unibusctl --direct bootstrap --handle admin --sign-pub UA...",
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name: "handle", Required: true, Usage: "`NAME` to use as the admin's username",
				Action: cmdutil.ParseInto(&o.handle, bus.ParseHandle),
			},
			&cli.StringFlag{Name: "sign-pub", Usage: "public `KEY`, 64 hex digits or U...", Destination: &o.publicKey},
			&cli.StringFlag{
				Name: "out", TakesFile: true,
				Usage: "generate a key and write its seed to `FILE`; if the file exists, use its key", Destination: &o.seedFile,
			},
		},
		Action: func(c *cli.Context) error {
			if (o.publicKey == "") == (o.seedFile == "") {
				return clierr.Usagef("set either --sign-pub KEY for an existing identity, or --out FILE for a new one")
			}
			if !a.Settings.Direct {
				return &clierr.UsageError{
					Problem: "bootstrap needs --direct and the ops seed (the operator key, ops.nk)",
					Next:    a.Command + " --direct ..., with --ops-seed FILE",
				}
			}

			key, err := LoadOrCreateAdminKey(a, o.publicKey, o.seedFile)
			if err != nil {
				return err
			}
			return a.MakeChange(c.Context, func(ctx context.Context, b cmdutil.Backend) (bus.Change, error) {
				direct := b.(*cmdutil.DirectBackend)
				if direct.View.Level() >= stream.Level13 {
					recordFormed(a)
				}
				return direct.Bootstrap(ctx, key, o.handle)
			})
		},
	}
}

// LoadOrCreateAdminKey returns the first admin's public key. If seedFile is empty, it parses publicKey. Otherwise it
// uses the key in seedFile, which a failed attempt may have left, or generates one there. The seed is saved before
// anything is registered, because an admin whose seed is lost is useless.
func LoadOrCreateAdminKey(a *cmdutil.App, publicKey, seedFile string) (bus.UserKey, error) {
	if seedFile == "" {
		return bus.ParseUserKey(publicKey)
	}
	if !localfile.Exists(seedFile) {
		return cmdutil.MakeIdentity(a, seedFile, false /* force */)
	}
	return cmdutil.ReadKey(seedFile)
}
