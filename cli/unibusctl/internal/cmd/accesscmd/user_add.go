package accesscmd

import (
	"context"
	"fmt"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
)

type userAddOptions struct {
	handle      bus.Handle
	key         bus.UserKey
	role        bus.Role
	isMachine   bool
	ifNotExists bool
}

func userAddCommand(a *cmdutil.App) *cli.Command {
	var o userAddOptions
	return &cli.Command{
		Name: "add", Usage: "add a user who already has a key",
		Description: "Registers an existing public key as a new user. If the key is already registered, the command fails without " +
			"changing anything. In a script that may run more than once, add --if-not-exists.\n\n" +
			"To let a person register their own key, use `unibusctl invite create`. To add an application that logs in with " +
			"a token, use `unibusctl token create`.\n\n" +
			"   unibusctl user add --handle alice --sign-pub UA... --role member",
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name: "handle", Required: true, Usage: "`NAME` of the user: a-z, 0-9, _ and -, starting with a letter",
				Action: cmdutil.ParseInto(&o.handle, bus.ParseHandle),
			},
			&cli.StringFlag{
				Name: "sign-pub", Required: true, Usage: "public `KEY`, 64 hex digits or U...",
				Action: cmdutil.ParseInto(&o.key, cmdutil.ParsePastedKey),
			},
			&cli.StringFlag{
				Name: "role", Value: string(bus.Member), Usage: "`member|auditor|admin`: the user's role",
				Action: cmdutil.ParseInto(&o.role, bus.ParseRole),
			},
			&cli.BoolFlag{
				Name: "machine", Usage: "mark the user as a host or application, which is listed separately and never paged",
				Destination: &o.isMachine,
			},
			&cli.BoolFlag{
				Name: "if-not-exists", Usage: "succeed without changing anything if a user has this name and key already",
				Destination: &o.ifNotExists,
			},
		},
		Action: func(c *cli.Context) error {
			return a.MakeChange(c.Context, func(ctx context.Context, b cmdutil.Backend) (bus.Change, error) {
				added, err := b.AddUser(ctx, o.key, o.handle, o.role)
				switch {
				case o.ifNotExists && bus.CodeOf(err) == bus.Conflict:
					return acceptExistingUser(ctx, a, b, o, err)
				case err != nil || !o.isMachine:
					return added, err
				}
				return markAddedMachine(ctx, b, added, o.key, o.handle)
			})
		},
	}
}

// acceptExistingUser implements --if-not-exists, after adding a user has failed with conflict. If a user who isn't
// revoked has the name and the key, it returns a result that says so, and warns of any differences. Otherwise it
// returns an error.
func acceptExistingUser(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, o userAddOptions, conflict error) (bus.Change, error) {
	u, err := b.User(ctx, o.key.NKey())
	switch {
	case bus.CodeOf(err) == bus.NotFound: // another key has the name
		return bus.Change{}, conflict
	case err != nil:
		return bus.Change{}, err
	case u.Handle != o.handle || u.Status == bus.Revoked:
		return bus.Change{}, conflict
	}

	warn := func(difference string) {
		a.WarnAlways("user %s %s, and wasn't changed. See: %s", u.Handle, difference, bus.Command("unibusctl user show %s", u.Handle))
	}
	if status := effectiveStatus(a, u.UserInfo); status != string(bus.Active) {
		warn("is " + status)
	}
	if u.Role != o.role {
		warn(fmt.Sprintf("has the role %s instead of %s", u.Role, o.role))
	}
	if o.isMachine && !u.Machine {
		warn("isn't marked as a machine user")
	}

	return cmdutil.ExistingRecord("user "+string(u.Handle), u.Revision), nil
}

// markAddedMachine marks a user who was just added as a machine, and returns the result of both changes.
func markAddedMachine(ctx context.Context, b cmdutil.Backend, added bus.Change, key bus.UserKey, handle bus.Handle) (bus.Change, error) {
	isMachine := true
	marked, err := b.PatchUser(ctx, key.NKey(), bus.UserPatch{Machine: &isMachine})
	if err != nil {
		return marked, bus.E(bus.CodeOf(err), "user %s was added, but could not be marked as a machine user: %w", handle, err).
			WithHint("unibusctl user set %s --machine", handle)
	}
	marked.What = added.What + ", a machine"
	return marked, nil
}
