package watchcmd

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/term"
)

// ConsumerCommand returns `unibusctl consumer` and its subcommands.
func ConsumerCommand(a *cmdutil.App) *cli.Command {
	return &cli.Command{
		Name: "consumer", Usage: "inspect JetStream consumers in accounts and rooms",
		Description: "A JetStream consumer tracks how far an application has read in a stream. Rooms that store messages have\n" +
			"consumers too, for their queues and for members' applications.\n\n" +
			"Applications create their own consumers. See `unibusctl help clients`.\n\n" +
			"   unibusctl consumer list\n" +
			"   unibusctl consumer show shop/ORDERS billing\n" +
			"   unibusctl consumer list orders",
		Subcommands: []*cli.Command{consumerListCommand(a), consumerShowCommand(a), consumerSkipCommand(a), consumerDeleteCommand(a)},
	}
}

func consumerListCommand(a *cmdutil.App) *cli.Command {
	var room bus.RoomID
	var q bus.AppFiguresQuery
	return &cli.Command{
		Name: "list", ArgsUsage: "[ROOM|ACCOUNT/STREAM]", Usage: "list consumers with their lag",
		Description: "Lists the consumers in application accounts, with the most serious problems first. To narrow the list,\n" +
			"specify ACCOUNT/STREAM or --account. To see the consumers of a room that you own, specify ROOM.\n\n" +
			"PENDING and LAG count messages that haven't been delivered yet. UNACKED counts those awaiting\n" +
			"acknowledgement. DELIVERED and IDLE show the time since the last delivery.\n\n" +
			"The figures for accounts are cached, and it takes about a minute for a consumer to be marked as stalled. If one\n" +
			"seems stuck, `unibusctl consumer show ACCOUNT/STREAM CONSUMER` shows its current state and the reason.\n\n" +
			"   unibusctl consumer list --account shop\n" +
			"   unibusctl consumer list shop/ORDERS\n" +
			"   unibusctl consumer list orders --watch",
		Flags: statsFlags(a, &q),
		Before: cmdutil.ParseArgs(func(c *cli.Context, name string) (err error) {
			// The argument is a room if it is a valid room ID and --account isn't set. Otherwise it is a stream.
			if room, err = bus.ParseRoomID(name); err == nil && !c.IsSet("account") {
				return nil
			}
			room = ""
			return parseStreamName(name, &q)
		}),
		Action: func(c *cli.Context) error {
			if room == "" {
				return watchStats(c.Context, a, func(ctx context.Context, api *client.Client) error { return runAppConsumerList(ctx, a, api, q) })
			}

			return cmdutil.WatchAPI(c.Context, a, func(ctx context.Context, api *client.Client) error {
				all, err := api.Consumers(ctx, room)
				if err != nil {
					return handleRoomConsumersError(ctx, a, api, q, room, err)
				}
				return printConsumers(a, room, all)
			})
		},
	}
}

// printConsumers prints a table of a room's consumers.
func printConsumers(a *cmdutil.App, room bus.RoomID, consumers []bus.ConsumerInfo) error {
	if len(consumers) == 0 && !a.JSON {
		a.Infof("Room %s has no consumers.", room)
		return nil
	}

	header := table.Row{"name", "kind", "user", "lag", "unacked", "idle"}
	return term.PrintRows(&a.Console, map[string]any{"room": room, "consumers": consumers}, consumers, header, func(c bus.ConsumerInfo) table.Row {
		user := cmp.Or(string(c.Handle), c.NKey, "-")
		if c.Silent {
			return table.Row{c.Name, "no response", user, "?", "?", "?"}
		}
		return table.Row{c.Name, c.Kind, user, c.Lag, c.Unacked, cmdutil.AgeOrDash(a, c.LastAt)}
	})
}

func consumerDeleteCommand(a *cmdutil.App) *cli.Command {
	var room bus.RoomID
	var name, user string
	return &cli.Command{
		Name: "delete", ArgsUsage: "ROOM NAME", Usage: "delete a consumer of a room that you own",
		Description: "Deletes the consumer NAME and its read position. The room's messages aren't deleted, and the member who\n" +
			"created the consumer can create it again.\n\n" +
			"   unibusctl consumer delete orders billing --user alice",
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name:   "user",
				Usage:  "`USER` who owns the consumer, if several users have one with this name",
				Action: cmdutil.ParseInto(&user, cmdutil.ParseUserName),
			},
		},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&room, bus.ParseRoomID), cmdutil.ParseInto(&name, bus.ParseConsumerName)),
		Action: func(c *cli.Context) error {
			return cmdutil.WithQueueAPI(a, func(api *client.Client) error { return runConsumerDelete(c.Context, a, api, room, name, user) })
		},
	}
}

// runConsumerDelete asks for confirmation, and then deletes a consumer of a room. user is the consumer's owner, and is
// looked up if it is empty.
func runConsumerDelete(ctx context.Context, a *cmdutil.App, api *client.Client, room bus.RoomID, name, user string) (err error) {
	if user == "" && !strings.HasPrefix(name, protocol.SharedConsumerPrefix) { // a shared consumer has no owner
		if user, err = findConsumerUser(ctx, a, api, room, name); err != nil {
			return err
		}
	}

	label := name
	if user != "" {
		label += " of " + user
	}
	if err := a.Confirm(fmt.Sprintf("delete consumer %s in room %s? Its read position will be lost", label, room)); err != nil {
		return err
	}

	ctx, cancel := a.WithTimeout(ctx, dialog.ChangeTimeout)
	defer cancel()
	if err := api.DeleteConsumer(ctx, room, user, name); err != nil {
		return err
	}
	return a.PrintResult(map[string]any{"room": room, "name": name, "user": user, "deleted": true}, "Deleted consumer %s in room %s", label, room)
}

// findConsumerUser returns the user who has a consumer with this name. It fails unless there is exactly one.
func findConsumerUser(ctx context.Context, a *cmdutil.App, api *client.Client, room bus.RoomID, name string) (string, error) {
	ctx, cancel := a.WithTimeout(ctx, dialog.ChangeTimeout)
	defer cancel()
	consumers, err := api.Consumers(ctx, room)
	if err != nil {
		return "", err
	}

	var users []string
	for _, c := range consumers {
		if c.Name == name {
			users = append(users, cmp.Or(string(c.Handle), c.NKey))
		}
	}

	switch len(users) {
	case 0:
		return "", bus.E(bus.NotFound, "room %s has no consumer %s", room, name).WithHint("unibusctl consumer list %s", room)
	case 1:
		return users[0], nil
	}
	return "", clierr.Usagef("the consumer name is ambiguous, because %d users have a consumer %s: name one with --user", len(users), name)
}
