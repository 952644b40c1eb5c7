package main

import (
	"context"
	"errors"
	"net/url"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v2"
	"rsc.io/qr"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/forward"
	"unibus.internal/cli/unibusctl/messaging"
	"unibus.internal/cli/unibusctl/ntfy"
	"unibus.internal/cli/unibusctl/term"
)

func roomPagerCommand(a *app) *cli.Command {
	c := messaging.PagerOptions{ForwarderOptions: messaging.ForwarderOptions{Forwarder: &forward.Forwarder{
		Console: &a.Console,
		Environ: os.Environ(),
	}}}
	var server *url.URL
	var link bus.Handle
	return &cli.Command{
		Name: "pager", ArgsUsage: "ROOM", Usage: "run the pager: page people until an alert is acknowledged",
		Description: "Alerts are what the hooks of Alertmanager, Grafana, Uptime Kuma and GitHub report, and messages under the\n" +
			"topic alert. All writers of ROOM are paged or, if some are on an on-call shift (room add --expires), only those. For failover, run the\n" +
			"same line with the same identity on two machines: one works. --exec has the text on stdin, and UNIBUS_TO,\n" +
			"UNIBUS_OPEN and UNIBUS_RINGS in the environment.\n\n" +
			"   unibusctl room pager alerts --ntfy https://ntfy.example.org --link ann\n   unibusctl room pager alerts --ntfy https://ntfy.example.org",
		Flags: append(forwarderFlags(a, &c.ForwarderOptions, "call"),
			&cli.StringFlag{
				Name: "ntfy", Usage: "page through the ntfy server at this `URL`",
				Action: skipIfEmpty(parseInto(&server, ntfy.ParseURL)),
			},
			&cli.StringFlag{
				Name: "link", Usage: "only print the link that subscribes the phone of `USER`",
				Action: skipIfEmpty(parseInto(&link, bus.ParseHandle)),
			},
			&cli.StringFlag{
				Name: "exec", Usage: "page through this shell `COMMAND`, which runs for each person",
				Destination: &c.Forwarder.Command,
			},
			&cli.StringFlag{
				Name:   "first",
				Usage:  "escalation steps: page the members of these `ROOMS` first, one room after the other (a comma list)",
				Action: skipIfEmpty(parseInto(&c.Steps, parseRooms)),
			},
			&cli.DurationFlag{Name: "wait", Value: 5 * time.Minute, Usage: "`TIME` until the next escalation step", Destination: &c.Wait}),
		Before: parseArgs(parseInto(&c.Room, bus.ParseRoomID)),
		Action: func(ctx *cli.Context) error {
			switch {
			case (server == nil) == (c.Forwarder.Command == ""):
				return term.Usagef("it needs either --ntfy URL or --exec COMMAND")
			case link != "" && server == nil:
				return term.Usagef("--link needs --ntfy URL")
			case c.Wait < 10*time.Second:
				return term.Usagef("--wait is 10s or more")
			}
			c.Steps = append(c.Steps, c.Room)
			return runRoomPager(ctx.Context, a, c, server, link)
		},
	}
}

func parseRooms(s string) (rooms []bus.RoomID, err error) {
	for _, name := range strings.Split(s, ",") {
		room, err := bus.ParseRoomID(name)
		if err != nil {
			return nil, err
		}
		rooms = append(rooms, room)
	}
	return rooms, nil
}

func runRoomPager(ctx context.Context, a *app, c messaging.PagerOptions, server *url.URL, link bus.Handle) error {
	if err := initWorker(a, &c.ForwarderOptions, 20*time.Second); err != nil {
		return err
	}
	return withMemberClient(a, "the pager runs as a member", func(m memberClient) error {
		if server != nil {
			secret, err := m.id.Sign([]byte("unibus/v1/ntfy\x00")) // Ed25519 is deterministic, so every worker derives the same secret
			if err != nil {
				return err
			}
			c.Ntfy = &ntfy.Server{URL: server, Secret: secret}
		}
		if link != "" {
			return printNtfyLink(ctx, a, m, c, link)
		}
		return newMessagingSession(a, m, term.Program).RunPager(ctx, c)
	})
}

func printNtfyLink(ctx context.Context, a *app, m memberClient, c messaging.PagerOptions, who bus.Handle) error {
	ctx, cancel := a.WithTimeout(ctx, term.ReadTimeout)
	defer cancel()
	members, err := m.api.Members(ctx, c.Room, false)
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(members, func(m bus.MemberInfo) bool { return m.Handle == who && m.Role.MayPublish() }) {
		return bus.E(bus.NotFound, "%s may not write in room %s, and is not paged", who, c.Room).
			WithHint("unibusctl room add %s %s --role writer", c.Room, who)
	}
	link, page := c.Ntfy.SubscribeLinks(who)
	if a.JSON {
		return a.Print(map[string]any{"user": who, "link": link, "page": page}, nil)
	}
	picture, err := qr.Encode(link, qr.L)
	if err != nil {
		return bus.E(bus.Internal, "the picture of the link: %w", err)
	}
	a.Infof("Only %s may see this. On Android, scan it or open the link. On an iPhone, subscribe to the last part of the address, on this server:", who)
	return errors.Join(a.Printf("%s", link), a.Printf("%s", page), a.PrintText(renderQRCode(picture)))
}

// renderQRCode renders a QR code with block characters for a dark terminal, two rows per line.
func renderQRCode(picture *qr.Code) string {
	const margin = 2
	var out strings.Builder
	for y := -margin; y < picture.Size+margin; y += 2 {
		for x := -margin; x < picture.Size+margin; x++ {
			out.WriteString(map[[2]bool]string{
				{true, true}: " ", {true, false}: "▄", {false, true}: "▀",
				{false, false}: "█",
			}[[2]bool{picture.Black(x, y), picture.Black(x, y+1)}])
		}
		out.WriteByte('\n')
	}
	return out.String()
}

func roomAckCommand(a *app) *cli.Command {
	var room bus.RoomID
	var which string
	return &cli.Command{
		Name: "ack", ArgsUsage: "ROOM [NUMBER]", Usage: "acknowledge an alert, which stops the paging",
		Description: "NUMBER is the sequence number of its message. Without it, all unacknowledged alerts are acknowledged.\n\n   unibusctl room ack alerts 4711",
		Before: parseArgs(parseInto(&room, bus.ParseRoomID), parseInto(&which, func(s string) (string, error) {
			if _, err := strconv.ParseUint(s, 10, 62); err != nil {
				return "", term.Usagef("NUMBER is the sequence of the message with the alert")
			}
			return s, nil
		})),
		Action: func(c *cli.Context) error {
			return withMessagingSession(a, func(t *messaging.Session) error { return t.Ack(c.Context, room, which) })
		},
	}
}
