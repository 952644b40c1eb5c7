package accesscmd

import (
	"context"
	"fmt"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/access/consequence"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
)

func userSuspendCommand(a *cmdutil.App) *cli.Command {
	var user string
	return &cli.Command{
		Name: "suspend", ArgsUsage: "USER", Usage: "block a user until resumed, and revoke their tokens",
		Description: "Disconnects the user and blocks their access until you run `unibusctl user resume`. Their login tokens, read " +
			"tokens and open invites stop working permanently, so in a terminal you are asked to confirm if they have any.\n\n" +
			"Many NATS client libraries stop reconnecting after two rejected logins. The user may need to restart their " +
			"applications after you resume them.\n\n" +
			"   unibusctl user suspend alice",
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&user, cmdutil.ParseUserName)),
		Action: func(c *cli.Context) error {
			if err := confirmEndedCredentials(c.Context, a, user, consequence.Suspend, fmt.Sprintf("suspend %s?", user)); err != nil {
				return err
			}
			return a.MakeChange(c.Context, func(ctx context.Context, b cmdutil.Backend) (bus.Change, error) { return b.SuspendUser(ctx, user) })
		},
	}
}

func userResumeCommand(a *cmdutil.App) *cli.Command {
	var user string
	return &cli.Command{
		Name: "resume", ArgsUsage: "USER", Usage: "unblock a suspended user; their old tokens stay revoked",
		Description: "Lets a suspended user connect again. Login tokens from before the suspension stay revoked, so replace them with " +
			"`unibusctl token create`.\n\n" +
			"   unibusctl user resume alice",
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&user, cmdutil.ParseUserName)),
		Action: func(c *cli.Context) error {
			return a.MakeChange(c.Context, func(ctx context.Context, b cmdutil.Backend) (bus.Change, error) {
				change, err := b.ResumeUser(ctx, user)
				if err == nil {
					noteLockout(ctx, a, b, user)
				}
				return change, err
			})
		},
	}
}

// noteLockout says what still keeps out a user whose suspension or expiry has just been lifted.
func noteLockout(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, user string) {
	if a.JSON {
		return
	}
	current, err := b.UserAccess(ctx, user)
	if err != nil {
		a.Infof("WARNING: the earlier login tokens of %s stay invalid, and checking whether they had any failed: %v", user, err)
		return
	}
	for _, note := range consequence.DescribeLockout(current) {
		a.Infof("%s", note)
	}
}
