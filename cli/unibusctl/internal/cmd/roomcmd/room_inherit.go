package roomcmd

import (
	"context"
	"errors"
	"fmt"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
)

func roomInheritCommand(a *cmdutil.App) *cli.Command {
	var file string
	return &cli.Command{
		Name: "inherit", ArgsUsage: "FILE", Usage: "regain your encrypted rooms with your previous key",
		Description: "Use this after your key was replaced, to transfer your access to encrypted rooms to the new key. FILE is " +
			"the seed file of your old key, which you no longer need afterwards.\n\n" +
			"You don't need this command if you replaced the key yourself with `unibusctl user rotate`. In that case, access is " +
			"transferred automatically the next time you use unibusctl.\n\n" +
			"   unibusctl room inherit old-identity.nk",
		Before: cmdutil.ParseArgs(cmdutil.StringArg(&file)),
		Action: func(c *cli.Context) error {
			oldKey, err := cmdutil.ReadSigner(file)
			if err != nil {
				return err
			}

			return cmdutil.WithKeys(c.Context, a, func(ctx context.Context, keys *client.Keys, _ *client.Client) error {
				results, err := keys.Inherit(ctx, oldKey)
				if err != nil {
					return err
				}
				return printInheritedRooms(a, results, oldKey.Key())
			})
		},
	}
}

// printInheritedRooms prints what became of each encrypted room of oldKey. It returns an error if a room needs another try.
func printInheritedRooms(a *cmdutil.App, results []client.InheritResult, oldKey bus.UserKey) error {
	if a.JSON {
		return errors.Join(a.Print(map[string]any{"rooms": results}, nil), cmdutil.FirstRetryableError(results))
	}

	if len(results) == 0 {
		return a.Printf("%s", cmdutil.FormatWhat(a, fmt.Sprintf("already_so: %s has no key of an encrypted room that you do not have", oldKey.NKey())))
	}
	for _, r := range results {
		if err := a.Printf("%s", cmdutil.DescribeInheritResult(r)); err != nil {
			return err
		}
	}
	return cmdutil.FirstRetryableError(results)
}
