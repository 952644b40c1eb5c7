package watchcmd

import (
	"context"
	"errors"
	"time"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/rooms/messaging"
	"unibus.internal/cli/unibusctl/internal/term"
)

func CheckCommand(a *cmdutil.App) *cli.Command {
	var o messaging.CheckOptions
	var room string
	return &cli.Command{
		Name: "check", Usage: "test message delivery on every node, as a client",
		Description: "Makes an encrypted durable room, sends numbered messages to it at --rate, subscribes on each node of\n" +
			"--nats-url, and reports lost, doubled and reordered messages. You can stop nodes meanwhile, one at a\n" +
			"time. At the end it archives and empties the room. The id of the room stays taken, so a regular job\n" +
			"should always use the same --room.\n" +
			"Exits as Nagios wants: 0 all well, 1 slow or a node down, 2 messages lost, doubled or out of order, 3 cannot tell.\n\n" +
			"   unibusctl check\n   unibusctl check --duration 10m --rate 200 --json",
		Flags: []cli.Flag{
			&cli.DurationFlag{Name: "duration", Value: 10 * time.Second, Usage: "send for this `DURATION`", Destination: &o.Duration},
			&cli.IntFlag{Name: "rate", Value: 20, Usage: "`MESSAGES` a second", Destination: &o.Rate},
			&cli.IntFlag{Name: "size", Value: 256, Usage: "`BYTES` of a message", Destination: &o.Size},
			&cli.DurationFlag{
				Name: "max-gap", Value: 15 * time.Second,
				Usage: "warn if a subscriber receives nothing for this `TIME`", Destination: &o.MaxGap,
			},
			&cli.BoolFlag{Name: "plain", Usage: "make a room that is not encrypted", Destination: &o.Plain},
			&cli.StringFlag{Name: "room", Usage: "`ROOM` to use, durable, in which you may write; default: a new one", Destination: &room},
		},
		Action: func(c *cli.Context) error {
			if err := messaging.ValidateCheckOptions(o); err != nil {
				return err
			}
			return runCheck(c.Context, a, o, room)
		},
	}
}

func runCheck(ctx context.Context, a *cmdutil.App, o messaging.CheckOptions, room string) (err error) {
	if room != "" {
		o.Room, err = bus.ParseRoomID(room)
	}
	if err == nil {
		o.Reach = a.Endpoints()
		o.Rand = a.Rand
		err = cmdutil.WithMemberClient(a, "check connects as a client",
			func(m cmdutil.MemberClient) error {
				return cmdutil.NewMessagingSession(a, m, "unibusctl check").Check(ctx, o)
			})
	}
	if !errors.As(err, new(*term.CheckResult)) { // monitoring systems understand only check results
		err = &term.CheckResult{Code: int(term.Unknown), Line: "UNKNOWN: " + err.Error()}
	}
	return err
}
