package roomcmd

import (
	"context"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/wording"
)

func roomRequestCommand(a *cmdutil.App) *cli.Command {
	request := bus.AccessRequest{Role: bus.Writer}
	return &cli.Command{
		Name: "request", ArgsUsage: "ROOM", Usage: "request temporary access to a room",
		Description: "Asks the room's owners for access. They see your request in `unibusctl room requests`, and are paged if\n" +
			"a pager is set up for them. You become a member as soon as your request is approved.\n\n" +
			"A request expires after 12 hours, and you can make at most five requests in 12 hours. Check the room's name carefully:\n" +
			"the command doesn't reveal whether the room exists.\n\n" +
			"   unibusctl room request ops --for 2h --why 'restore db1'",
		Flags: []cli.Flag{
			&cli.StringFlag{
				Name: "for", Required: true,
				Usage:  "how long you need access after approval: a `TIME` from 1m to 30d",
				Action: cmdutil.ParseInto(&request.Seconds, parseAge),
			},
			&cli.StringFlag{
				Name: "why", Aliases: []string{"reason"},
				Usage: "your reason, one line of `TEXT` for the approver", Action: cmdutil.ParseInto(&request.Why, bus.ParseDescription),
			},
			&cli.StringFlag{
				Name: "role", Value: string(bus.Writer), Usage: "`reader|writer`",
				Action: cmdutil.ParseInto(&request.Role, bus.ParseRoomRole),
			},
		},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&request.Room, bus.ParseRoomID)),
		Action: func(c *cli.Context) error {
			if err := request.Validate(); err != nil { // validate before connecting
				return err
			}
			return makeChangeViaAPI(c.Context, a, func(ctx context.Context, api *client.Client) (bus.Change, error) {
				return api.RequestAccess(ctx, request)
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
		Description: "Shows who has asked for temporary access. Answer with `unibusctl room approve` or `unibusctl room deny`.\n\n" +
			"   unibusctl room requests\n" +
			"   unibusctl room approve ops bob",
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&room, bus.ParseRoomID)),
		Action: func(c *cli.Context) error {
			return cmdutil.WithMemberClient(a, "requests for access are answered over the API", func(m cmdutil.MemberClient) error {
				ctx, cancel := a.WithTimeout(c.Context, dialog.ReadTimeout)
				defer cancel()
				requests, err := m.API.AccessRequests(ctx, room)
				if err != nil {
					return err
				}

				if len(requests) == 0 && !a.JSON {
					a.Infof("no access requests are visible to you")
				}
				if a.IsPretty() {
					return showRequests(a, requests)
				}

				return term.PrintRows(&a.Console, map[string]any{"requests": requests}, requests,
					table.Row{"room", "user", "role", "for", "asked", "why", "next"}, accessRequestRow)
			})
		},
	}
}

// accessRequestRow returns an access request's row in the full table.
func accessRequestRow(r bus.AccessRequestInfo) table.Row {
	nextStep := bus.Command("unibusctl room approve %s %s", r.Room, r.Handle)
	if r.Through != "" { // approved automatically
		nextStep = "is in until " + wording.FormatTime(&r.ExpiresAt) + ", as a member of " + string(r.Through)
	}
	return table.Row{
		r.Room, r.Handle, r.Role,
		bus.BriefDuration(time.Duration(r.Seconds) * time.Second), wording.FormatTime(&r.At), r.Why, nextStep,
	}
}

func roomApproveCommand(a *cmdutil.App) *cli.Command {
	var id bus.RoomID
	var user string
	var dryRun bool
	return &cli.Command{
		Name: "approve", ArgsUsage: "ROOM USER", Usage: "approve an access request",
		Description: "Makes the user a member immediately, for the duration they requested. You must be a room owner or an\n" +
			"admin, and can't approve your own request.\n\n" +
			"   unibusctl room requests\n" +
			"   unibusctl room approve ops bob",
		Flags:  []cli.Flag{term.DryRunFlag(&dryRun)},
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&id, bus.ParseRoomID), cmdutil.ParseInto(&user, cmdutil.ParseUserName)),
		Action: func(c *cli.Context) error {
			if dryRun {
				return printApprovalPlan(c.Context, a, id, user)
			}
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
		Description: "Rejects USER's request for access to the room, without notifying them. To withdraw your own request,\n" +
			"give your own username.\n\n" +
			"   unibusctl room deny ops bob",
		Before: cmdutil.ParseArgs(cmdutil.ParseInto(&id, bus.ParseRoomID), cmdutil.ParseInto(&user, cmdutil.ParseUserName)),
		Action: func(c *cli.Context) error {
			return makeChangeViaAPI(c.Context, a, func(ctx context.Context, api *client.Client) (bus.Change, error) {
				return api.DenyAccessRequest(ctx, id, user)
			})
		},
	}
}
