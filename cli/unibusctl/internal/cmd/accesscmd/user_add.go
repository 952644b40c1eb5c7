package accesscmd

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/internal/tick"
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
				Name: "if-not-exists", Usage: "succeed without changing anything if an active user matches all the other flags",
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

// acceptExistingUser implements --if-not-exists, after adding a user has failed with conflict. If the command would
// have added the user who exists, it returns a result that says so. Otherwise it returns an error with the differences.
func acceptExistingUser(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, o userAddOptions, conflict error) (bus.Change, error) {
	u, err := readSettledUser(ctx, a, b, o)
	if bus.CodeOf(err) == bus.NotFound { // another key has the name
		return bus.Change{}, conflict
	}
	if err != nil {
		return bus.Change{}, err
	}

	if differences := o.differencesOf(u, effectiveStatus(a, u)); len(differences) > 0 {
		return bus.Change{}, bus.E(bus.Conflict, "user %s exists already, but %s", u.Handle, strings.Join(differences, ", and ")).
			WithHint("correct the flags or the user: unibusctl user show %s", u.Handle)
	}
	return cmdutil.ExistingRecord("user "+string(u.Handle), u.Revision), nil
}

// readSettledUser returns the user with the key o.key. Adding a machine user takes two changes, so if the same command
// on another host may be between them, it waits for the second.
func readSettledUser(ctx context.Context, a *cmdutil.App, b cmdutil.Backend, o userAddOptions) (bus.UserInfo, error) {
	const markTimeout, pollInterval = 10 * time.Second, 200 * time.Millisecond
	for {
		u, err := b.User(ctx, o.key.NKey())
		if err != nil || !o.isMachine || u.Machine || cmdutil.ClusterNow(a).Sub(u.CreatedAt).Abs() > markTimeout {
			return u.UserInfo, err
		}
		if err := tick.Pause(ctx, pollInterval); err != nil {
			return u.UserInfo, err
		}
	}
}

// differencesOf describes how u, whose status is given, differs from the user that o asks for.
func (o userAddOptions) differencesOf(u bus.UserInfo, status string) (differences []string) {
	if u.Handle != o.handle {
		differences = append(differences, "isn't called "+string(o.handle))
	}
	if status != string(bus.Active) {
		differences = append(differences, "is "+status)
	}
	if u.Role != o.role {
		differences = append(differences, fmt.Sprintf("has the role %s instead of %s", u.Role, o.role))
	}
	if u.Machine && !o.isMachine {
		differences = append(differences, "is a machine user")
	}
	if !u.Machine && o.isMachine {
		differences = append(differences, "isn't a machine user")
	}
	if u.KeyDisabled {
		differences = append(differences, "its key is disabled")
	}
	return differences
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
