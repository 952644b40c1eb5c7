package accesscmd

import (
	"context"
	"fmt"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
)

type userVerifyOptions struct {
	user                 string
	accept, trustAsAdmin bool
}

// userVerifyCommand returns the command by which two users compare their keys.
func userVerifyCommand(a *cmdutil.App) *cli.Command {
	var o userVerifyOptions
	return &cli.Command{
		Name: "verify", ArgsUsage: "USER", Usage: "compare key fingerprints with another user",
		Description: "Both of you run it, each with the other's name, and compare the fingerprint by voice or in person.\n" +
			"--yes records that you have. A name that meant another key before is refused everywhere until\n" +
			"--accept says that the new one is right.\n\n   unibusctl user verify alice",
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "accept", Usage: "the name means this key from now on", Destination: &o.accept},
			&cli.BoolFlag{Name: "admin", Usage: "trust them to appoint owners of rooms, too", Destination: &o.trustAsAdmin},
		},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&o.user, cmdutil.ParseUserName)),
		Action: func(c *cli.Context) error {
			return cmdutil.WithKeys(c.Context, a, func(ctx context.Context, k *client.Keys, _ *client.Client) error {
				return verifyUser(ctx, a, k, o)
			})
		},
	}
}

func verifyUser(ctx context.Context, a *cmdutil.App, k *client.Keys, o userVerifyOptions) error {
	n, err := k.Fingerprint(ctx, o.user)
	if err != nil {
		return err
	}
	if err := a.Print(n, func(t table.Writer) {
		t.AppendRows([]table.Row{
			{"user", o.user},
			{"key", n.NKey},
			{cmdutil.LabelForOutput(a, "number", "fingerprint"), n.Number},
			{"compared", cmdutil.FormatVerifiedAt(n.Verified)},
			{"trusted admin", n.Admin},
		})
		if n.Was != nil {
			t.AppendRow(table.Row{"was", n.Was.NKey()})
		}
	}); err != nil {
		return err
	}
	switch {
	case n.Was != nil && !o.accept:
		return bus.E(bus.Forbidden, "%s had another key before: it is a new one, or somebody impersonates them", o.user).
			WithHint("compare the fingerprint, then: unibusctl user verify %s --accept --yes", o.user)
	case !a.Yes && !o.accept && !o.trustAsAdmin:
		a.Infof("the same fingerprint at their end means that each has the other's true key; --yes records that you have compared")
		return nil
	}
	if err := a.Confirm(fmt.Sprintf("is the fingerprint at %s's end %s?", o.user, n.Number)); err != nil {
		return err
	}
	return k.Confirm(o.user, n.User, o.trustAsAdmin)
}
