package roomcmd

import (
	"context"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/term"
)

func roomRequestCommand(a *cmdutil.App) *cli.Command {
	r := bus.AccessRequest{Role: bus.Writer}
	return &cli.Command{
		Name: "request", ArgsUsage: "ROOM", Usage: "request temporary access to a room",
		Description: "Its owners see it with room requests, and are paged if room pager runs for them. The response is\n" +
			"the same if there is no such room. A request waits for 12 hours, and you can make five in that time.\n" +
			"Once it is approved, you are a member at once.\n\n" +
			"   unibusctl room request ops --for 2h --why 'restore db1'",
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name: "for", Required: true,
				Usage:  "how long you need it, from the approval on: a `TIME` from 1m to 30d",
				Action: cmdutil.ParseInto(&r.Seconds, parseAge),
			},
			&cli.StringFlag{
				Name: "why", Aliases: []string{"reason"},
				Usage: "your reason, one line of `TEXT` for the approver", Action: cmdutil.ParseInto(&r.Why, bus.ParseDescription),
			},
			&cli.StringFlag{
				Name: "role", Value: string(bus.Writer), Usage: "`reader|writer`",
				Action: cmdutil.ParseInto(&r.Role, bus.ParseRoomRole),
			},
		},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&r.Room, bus.ParseRoomID)),
		Action: func(c *cli.Context) error {
			if err := r.Validate(); err != nil { // validate before connecting
				return err
			}
			return makeChangeViaAPI(c.Context, a, func(ctx context.Context, api *client.Client) (bus.Change, error) {
				return api.RequestAccess(ctx, r)
			})
		},
	}
}

// makeChangeViaAPI applies a change on the caller's own behalf. It is not available with --direct.
func makeChangeViaAPI(ctx context.Context, a *cmdutil.App, do func(context.Context, *client.Client) (bus.Change, error)) error {
	if err := cmdutil.RequireAPI(a); err != nil {
		return err
	}
	return a.MakeChange(ctx, func(ctx context.Context, b cmdutil.Backend) (bus.Change, error) { return do(ctx, b.(*client.Client)) })
}

func roomRequestsCommand(a *cmdutil.App) *cli.Command {
	var room bus.RoomID
	return &cli.Command{
		Name: "requests", ArgsUsage: "[ROOM]", Usage: "list the pending access requests for your rooms",
		Description: "   unibusctl room requests\n   unibusctl room approve ops bob",
		Before:      cmdutil.ParseArgs(cmdutil.ParseInto(&room, bus.ParseRoomID)),
		Action: func(c *cli.Context) error {
			return cmdutil.WithMemberClient(a, "requests for access are answered over the API", func(m cmdutil.MemberClient) error {
				ctx, cancel := a.WithTimeout(c.Context, term.ReadTimeout)
				defer cancel()
				all, err := m.API.AccessRequests(ctx, room)
				if err != nil {
					return err
				}
				if len(all) == 0 && !a.JSON {
					a.Infof("no access requests that you may see")
				}
				if a.IsPretty() {
					return showRequests(a, all)
				}
				return term.PrintRows(&a.Console, map[string]any{"requests": all}, all,
					table.Row{"room", "user", "role", "for", "asked", "why", "next"}, func(r bus.AccessRequestInfo) table.Row {
						next := bus.Command("unibusctl room admit %s %s", r.Room, r.Handle) // scripts rely on the former command name
						if r.Through != "" {
							next = "is in until " + term.FormatTime(&r.ExpiresAt) + ", as a member of " + string(r.Through)
						}
						return table.Row{
							r.Room, r.Handle, r.Role,
							bus.BriefDuration(time.Duration(r.Seconds) * time.Second), term.FormatTime(&r.At), r.Why, next,
						}
					})
			})
		},
	}
}

func roomApproveCommand(a *cmdutil.App) *cli.Command {
	var id bus.RoomID
	var user string
	return &cli.Command{
		Name: "approve", ArgsUsage: "ROOM USER", Usage: "approve an access request",
		Description: "For an owner of the room or an admin, but not for the requester. The user is a member at once, and for\n" +
			"as long as they have requested.\n\n   unibusctl room requests\n   unibusctl room approve ops bob",
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&id, bus.ParseRoomID), cmdutil.ParseInto(&user, cmdutil.ParseUserName)),
		Action: func(c *cli.Context) error {
			return makeChangeViaAPI(c.Context, a, func(ctx context.Context, api *client.Client) (bus.Change, error) {
				grant, err := api.RequestedGrant(ctx, id, user)
				if err != nil {
					return bus.Change{}, err
				}
				return addMember(ctx, a, api, id, user, grant)
			})
		},
	}
}

func roomDenyCommand(a *cmdutil.App) *cli.Command {
	var id bus.RoomID
	var user string
	return &cli.Command{
		Name: "deny", ArgsUsage: "ROOM USER", Usage: "deny an access request, or withdraw your own",
		Description: "The user is not notified.\n\n   unibusctl room deny ops bob",
		Before:      cmdutil.ParseArgs(cmdutil.ParseInto(&id, bus.ParseRoomID), cmdutil.ParseInto(&user, cmdutil.ParseUserName)),
		Action: func(c *cli.Context) error {
			return makeChangeViaAPI(c.Context, a, func(ctx context.Context, api *client.Client) (bus.Change, error) {
				return api.DenyAccessRequest(ctx, id, user)
			})
		},
	}
}
