package watchcmd

import (
	"context"
	"errors"
	"time"

	"github.com/urfave/cli/v2"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/rooms/messaging"
)

// CheckCommand returns `unibusctl check`, which tests message delivery on every node.
func CheckCommand(a *cmdutil.App) *cli.Command {
	var o messaging.CheckOptions
	var room string
	return &cli.Command{
		Name: "check", Usage: "test message delivery on every node, as a client",
		Description: "Sends numbered test messages, subscribes on every node in --nats-url, and reports any that are lost,\n" +
			"duplicated or out of order. To test failover, stop one node at a time while it runs.\n\n" +
			"By default, it creates an encrypted room (a message channel) that stores the messages, then archives and\n" +
			"empties that room. Room IDs can't be reused, so pass the same --room each time if you run this regularly.\n\n" +
			"Exit codes follow Nagios: 0 OK, 1 slow delivery or a node is down, 2 messages were lost, duplicated or\n" +
			"out of order, 3 unknown.\n\n" +
			"   unibusctl check\n" +
			"   unibusctl check --duration 10m --rate 200 --json",
		Flags: []cli.Flag{
			&cli.DurationFlag{Name: "duration", Value: 10 * time.Second, Usage: "send for this `DURATION`", Destination: &o.Duration},
			&cli.IntFlag{Name: "rate", Value: 20, Usage: "number of `MESSAGES` to send per second", Destination: &o.Rate},
			&cli.IntFlag{Name: "size", Value: 256, Usage: "size of each message in `BYTES`", Destination: &o.Size},
			&cli.DurationFlag{
				Name: "max-gap", Value: 15 * time.Second,
				Usage: "warn if a subscriber receives nothing for this `TIME`", Destination: &o.MaxGap,
			},
			&cli.BoolFlag{Name: "plain", Usage: "don't encrypt the test room", Destination: &o.Plain},
			&cli.StringFlag{Name: "room", Usage: "use an existing durable `ROOM` that you can write to; default: create one", Destination: &room},
		},
		Action: func(c *cli.Context) error {
			if err := messaging.ValidateCheckOptions(o); err != nil {
				return err
			}
			return runCheck(c.Context, a, o, room)
		},
	}
}

// runCheck runs the delivery check, in room if one is given. It always returns a *diag.CheckResult.
func runCheck(ctx context.Context, a *cmdutil.App, o messaging.CheckOptions, room string) error {
	err := checkDelivery(ctx, a, o, room)
	if !errors.As(err, new(*diag.CheckResult)) { // monitoring systems understand only check results
		return &diag.CheckResult{Code: int(diag.Unknown), Line: "UNKNOWN: " + err.Error()}
	}
	return err
}

// checkDelivery returns the check's *diag.CheckResult, or the error that kept the check from running.
func checkDelivery(ctx context.Context, a *cmdutil.App, o messaging.CheckOptions, room string) (err error) {
	if room != "" {
		if o.Room, err = bus.ParseRoomID(room); err != nil {
			return err
		}
	}

	o.Reach = a.Endpoints()
	o.Rand = a.Rand
	return cmdutil.WithMemberClient(a, "this check connects as an ordinary client", func(m cmdutil.MemberClient) error {
		return cmdutil.NewMessagingSession(a, m, "unibusctl check").Check(ctx, o)
	})
}
